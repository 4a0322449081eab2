"""Tests the catalog routes: sources, search, installation, updates and permissions."""

import json
import subprocess
import sys
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest
import trio

from consensus.commands import AdvanceDeployment, CreateClone
from consensus.model.clone import Clone
from consensus.model.deployment import DeploymentAction
from consensus.replica.snapshot import KEYED_TABLES
from runtime.ssrf_protection import UserUrlGuard
from scripts.plan_templates import plan_template
from tests.api import conftest
from tests.api.catalog_cluster import start_world
from tests.api.conftest import Client
from tests.api.test_scopes import scoped
from tests.support.git_server import GitServer
from tests.support.templates import LOGO, make_coolify, make_dokploy

FORMATS = pytest.mark.parametrize("make", [make_coolify, make_dokploy])
BOOK = {"template": "book", "domain": "book.test"}
S3 = {"type": "s3", "bucket": "backups", "access_key_id": "id", "secret_access_key": "key"}


class Shop:
    """A cluster with the source `team`."""

    async def start(self, files: dict[str, str], nodes: int = 3, **settings: Any) -> Shop:
        self.world = await start_world(nodes, **settings)
        self.admin = Client(self.world, await self.world.login())
        if files:
            await self.offer(files)
        return self

    async def send(self, method: str, path: str, body: Any = None) -> Any:
        status, answer = await self.admin.send(method, path, body)
        assert status < 300, answer
        # As the leader does when the new replicas are healthy.
        for move in (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE):
            for id_ in [app.rollout for app in self.world.fsm.state.apps.values() if app.rollout]:
                await self.world.propose(AdvanceDeployment(id_, self.world.fsm.state.deployments[id_].version, move))
        return answer

    async def offer(self, files: dict[str, str], source: str = "team") -> Any:
        return await self.send("PUT", f"/catalog/sources/{source}", {"template_files": files})

    async def install(self, **body: Any) -> Any:
        return await self.send("POST", "/catalog/install", {"template": "book"} | body)

    async def refuse(self, client: Client | None = None, **body: Any) -> tuple[int, str]:
        """Return the status and the message of a refusal, which must have changed nothing."""
        before = self.world.fsm.state
        status, answer = await (client or self.admin).send("POST", "/catalog/install", BOOK | body)
        assert status >= 400
        assert all(getattr(self.world.fsm.state, each) is getattr(before, each) for each in ("apps", "secrets"))
        return status, answer["message"]

    async def edit(self, old: str, new: str) -> None:
        """Change the stack's compose file as the dashboard does."""
        files = await self.send("GET", "/stacks/book/file")
        assert old in files["file"]
        read = await self.send("POST", "/stacks/book/compose", files | {"file": files["file"].replace(old, new, 1)})
        await self.send("PUT", "/stacks/book", {"compose": read["compose"], "source": read["source"]})

    async def search(self, query: str = "") -> list[str]:
        return [each["id"] for each in (await self.send("GET", f"/catalog/templates?{query}"))["templates"]]

    async def is_outdated(self) -> bool | None:
        [stack] = (await self.send("GET", "/catalog/installed"))["stacks"]
        return stack["is_outdated"]

    def read_secrets(self) -> dict[str, bytes]:
        state, values = self.world.fsm.state, self.world.deps.secret_values
        return {key: values.open(state, key, row.version) for key, row in state.secrets.items() if "/variable." in key}


def list_changes(answer: Any) -> dict[str, str]:
    return {each["name"]: each["change"] for each in answer["objects"] if each["change"] != "none"}


@FORMATS
async def test_an_install_has_data_protection_and_stores_passwords_only_in_secrets(make: Any) -> None:
    shop = await Shop().start(make())
    plan = await shop.install(**BOOK, dry_run=True)
    assert not shop.world.fsm.state.apps
    assert plan["logins"] == [{"service": "web", "name": "ADMIN_PASSWORD", "value": None}]
    assert "space twice" in plan["protection"][0]
    answer, state = await shop.install(**BOOK, revision=plan["revision"]), shop.world.fsm.state
    assert (answer["addresses"], answer["wants"]) == (["https://book.test/"], [])
    assert state.apps["book/web"].spec.env["PUBLIC_URL"] == "https://book.test"
    assert state.apps["book/db"].spec.database == "postgres"
    assert [state.volume_policies[f"book/{name}"].copies for name in ("data", "uploads")] == [2, 2]
    passwords = set(shop.read_secrets().values())
    assert len(passwords) == 2
    assert answer["logins"][0]["value"].encode() in passwords
    stored = repr([dict(getattr(state, table)) for table in KEYED_TABLES])
    exported = json.dumps(await shop.send("GET", "/stacks/book/file"))
    assert not [each for each in passwords if each.decode() in stored + exported]


@pytest.mark.slow
@FORMATS
async def test_an_update_keeps_the_passwords_and_the_changes_of_the_user(make: Any) -> None:
    shop = await Shop().start(make())
    first = await shop.install(**BOOK)
    passwords = shop.read_secrets()
    again = await shop.install()
    assert (list_changes(again), again["diff"], again["logins"]) == ({}, "", first["logins"])
    await shop.edit("    image: postgres:18\n", "    image: postgres:18\n    mem_limit: 1g # mine\n")
    assert await shop.is_outdated() is False

    await shop.offer(make(image="postgres:18.1", version="two"))
    assert await shop.is_outdated() is True
    assert (await shop.refuse(revision=first["revision"]))[0] == 409
    diff = (await shop.install(dry_run=True))["diff"]
    assert "-    image: postgres:18\n+    image: postgres:18.1\n     mem_limit: 1g # mine\n" in diff
    assert '+echo "two at' in diff
    await shop.install()
    assert "postgres:18.1\n    mem_limit: 1g # mine" in (await shop.send("GET", "/stacks/book/file"))["file"]
    assert (shop.read_secrets(), await shop.is_outdated()) == (passwords, False)

    await shop.send("POST", "/stacks/book/revert")
    assert await shop.is_outdated() is True
    assert (await shop.install(dry_run=True))["diff"] == diff


@pytest.mark.slow
async def test_an_update_does_not_restore_the_choices_that_were_rolled_back() -> None:
    shop = await Shop().start(make_coolify())
    await shop.install(**BOOK)
    await shop.install(domain="wrong.test")
    await shop.send("POST", "/stacks/book/revert")
    again = await shop.install()
    assert (list_changes(again), again["addresses"]) == ({}, ["https://book.test/"])


async def test_the_users_edit_wins_a_conflict_which_is_reported() -> None:
    shop = await Shop().start(make_coolify())
    await shop.install(**BOOK)
    await shop.edit("image: postgres:18", "image: mine")
    await shop.offer(make_coolify(image="postgres:18.1"))
    answer = await shop.install()
    assert (
        "compose.yaml: your change is kept, although the template now has 'image: postgres:18.1'" in answer["warnings"]
    )
    assert "image: mine" in (await shop.send("GET", "/stacks/book/file"))["file"]


async def test_retained_data_gets_its_passwords_back_and_cannot_be_used_by_another_template() -> None:
    shop = await Shop().start(make_coolify() | make_dokploy("other"))
    logins = (await shop.install(**BOOK))["logins"]
    await shop.send("DELETE", "/stacks/book")
    assert "is from template team/book" in (await shop.refuse(template="other", name="book"))[1]
    await shop.offer(make_dokploy(), "another")
    assert (await shop.install())["logins"] == logins


async def test_an_install_does_not_replace_an_unrelated_stack() -> None:
    shop = await Shop().start(make_coolify())
    compose = {"services": {"web": {"image": "mine"}}}
    await shop.send("PUT", "/stacks/book", {"compose": compose})
    assert "not from a template" in (await shop.refuse())[1]
    await shop.install(**BOOK, name="second")
    await shop.send("PUT", "/stacks/second", {"compose": compose})
    assert "without its files" in (await shop.refuse(name="second"))[1]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"domain": None}, "domain: required"),
        ({"domain": "https://book.test"}, "domain: expected one such as"),
        ({"domain": "*.book.test"}, "domain: expected one such as"),
        (
            {"values": {"POSTGRES_BD": "a"}},
            "values.POSTGRES_BD: the template has no such variable; similar ones are POS",
        ),
        ({"template": "boo"}, "similar ones are team/book"),
        ({"template_files": {}}, "template: expected either"),
        ({"template": None, "template_files": {"README.md": ""}}, "files: expected one template"),
        ({"backups": {"target": S3, "schedule": "often"}}, "schedule"),
        ({"backups": {"target": S3, "schedule": "often"}, "dry_run": True}, "schedule"),
    ],
)
async def test_a_validation_error_names_its_field(body: dict[str, Any], message: str) -> None:
    assert message in (await (await Shop().start(make_coolify())).refuse(**body))[1]


@pytest.mark.slow
async def test_protection_follows_the_size_of_the_cluster_unless_it_was_declined() -> None:
    shop = await Shop().start(make_coolify(), nodes=1)
    assert "With 3 nodes" in (await shop.install(**BOOK))["protection"][0]
    assert shop.world.fsm.state.apps["book/db"].spec.database == "postgres"
    large = await Shop().start(make_coolify())
    for protect in (False, None):
        await large.install(**BOOK, protect=protect)
        assert not large.world.fsm.state.volume_policies
    assert "+      database: postgres" in (await large.install(protect=True))["diff"]


@pytest.mark.parametrize(
    ("image", "path", "protect", "preset"),
    [
        ("postgres:17", "/var/lib/postgresql/data", False, "postgres"),
        ("postgres:17", "/var/lib/postgresql/data", True, None),
        ("postgres:13", "/var/lib/postgresql/data", True, "postgres"),
        ("mariadb:11", "/var/lib/mysql", True, "mysql"),
        ("mysql", "/etc/mysql/conf.d", True, None),
        ("valkey/valkey", "/data", True, "redis"),
        ("nginx", "/data", True, None),
    ],
)
async def test_backups_use_the_dump_command_of_the_database(
    image: str, path: str, protect: bool, preset: str | None
) -> None:
    shop = await Shop().start({"book.yaml": f"services: {{db: {{image: '{image}', volumes: ['data:{path}']}}}}"})
    for _ in range(2):
        await shop.install(protect=protect, backups={"target": S3, "passphrase": "correct horse"})
    [spec] = [each.spec for each in shop.world.fsm.state.backup_schedules.values()]
    assert (spec.volume, spec.dump and spec.dump.preset, bool(spec.passphrase_sealed)) == ("book/data", preset, True)


async def test_a_template_has_the_permissions_of_its_installer() -> None:
    web = {"image": "x", "volumes": ["/var/run/docker.sock:/d", "/:/host:ro"], "privileged": True, "ports": ["25:25"]}
    shop = await Shop().start({"root.yaml": json.dumps({"services": {"web": web}})} | make_coolify())
    wants = (await shop.send("GET", "/catalog/templates/root"))["wants"]
    assert wants == (await shop.install(template="root", dry_run=True))["wants"]
    for words in ("Docker's socket, which gives it full control", "read all files", "privileged", "25/tcp"):
        assert words in " ".join(wants)
    operator, viewer = [Client(shop.world, await shop.world.login(name)) for name in ("olga", "vera")]
    assert (await shop.refuse(operator, template="root"))[0] == (await shop.refuse(viewer))[0] == 403
    assert (await operator.send("PUT", "/catalog/sources/mine", {"template_files": make_coolify()}))[0] == 403
    assert (await operator.send("POST", "/catalog/install", BOOK))[0] == 200


async def test_a_broken_template_hides_no_other_and_texts_are_plain() -> None:
    broken = {
        "yaml.yaml": "services: [",
        "windows.yaml": "services: {web: {image: x, credential_spec: {file: a}}}",
        "meta/template.toml": "",
        "meta/meta.json": "[",
        "hidden.yaml": "# ignore: true\nservices: {}",
        "notebook.yaml": "# slogan: a\x1b[2J\n# documentation: javascript:alert(1)\nservices: {}",
    }
    shop = await Shop().start({})
    [warning] = (await shop.offer(broken | make_coolify()))["warnings"]
    assert warning.startswith("template team/meta: meta.json")
    assert await shop.search("keyword=BOOK") == ["team/book", "team/notebook"]
    assert await shop.search("category=writing") == await shop.search("keyword=guest+cms") == ["team/book"]
    assert "team/hidden" not in await shop.search()
    notebook = await shop.send("GET", "/catalog/templates/notebook")
    assert (notebook["description"], notebook["website"]) == ("a[2J", "")
    reasons = {
        "yaml": "neither YAML",
        "windows": "credential_spec: not supported",
        "meta": "meta.json",
        "hidden": "ignored",
    }
    for name, reason in reasons.items():
        assert reason in (await shop.send("GET", f"/catalog/templates/{name}"))["problem"]
        assert reason in (await plan_template(shop.admin, f"team/{name}")).refusal
    assert not (await plan_template(shop.admin, "team/book")).refusal
    await shop.offer(make_dokploy("yaml"), "yonder")
    assert (await shop.refuse(template="yaml"))[1].endswith("; try yonder/yaml")


@pytest.fixture
def trusting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets the nodes fetch from a `GitServer` in the test's folder."""
    monkeypatch.setenv("GIT_SSL_CAINFO", str(tmp_path / GitServer.CERTIFICATE))
    monkeypatch.setattr(conftest, "UserUrlGuard", lambda: UserUrlGuard([ip_network("127.0.0.0/8")]))


@pytest.mark.slow
@pytest.mark.parametrize("filters", [True, False])
@pytest.mark.usefixtures("trusting")
async def test_a_public_source_is_fetched_once_and_pinned(tmp_path: Path, filters: bool) -> None:
    def place(files: dict[str, str]) -> dict[str, str]:
        return {f"templates/compose/{name}": text for name, text in files.items()}

    with GitServer(tmp_path) as git:
        setting = ["git", "config", "uploadpack.allowFilter", str(filters)]
        subprocess.run(setting, cwd=tmp_path / git.url.rpartition("/")[2], check=True)  # noqa: ASYNC221
        first = git.push("One", place(make_coolify()) | {"LICENSE": "MIT License\n", "docker-compose.yml": "a"})
        shop = await Shop().start({}, public_catalogs={"public": git.url, "gone": f"{git.url}-gone"})
        assert not git.logins
        found = await shop.send("GET", "/catalog/templates")
        assert [(each["id"], each["licence"]) for each in found["templates"]] == [("public/book", "MIT")]
        assert found["warnings"][0].startswith("source gone cannot be fetched")
        second, requests = git.push("Two", place(make_coolify("new"))), len(git.logins)
        assert (await shop.send("GET", "/catalog/templates/book"))["commit"] == first
        assert (await shop.search(), len(git.logins)) == (["public/book"], requests)
        assert (await shop.send("PUT", "/catalog/sources/public", {}))["commit"] == second
    assert (await shop.admin.send("PUT", "/catalog/sources/public", {}))[0] == 400
    await shop.install(**BOOK | {"template": "new"})
    await shop.send("DELETE", "/catalog/sources/public")
    assert (await shop.search(), await shop.is_outdated()) == ([], None)


@pytest.mark.slow
@pytest.mark.usefixtures("trusting")
async def test_the_credentials_of_a_source_are_sent_only_to_its_repository(tmp_path: Path) -> None:
    with GitServer(tmp_path, login="ann:secret") as private, GitServer(tmp_path) as other:
        for git in (private, other):
            git.push("One", make_dokploy())
        shop = await Shop().start({})
        await shop.send("POST", "/security/secrets/create", {"name": "git", "value": "ann:secret"})
        await shop.send("PUT", "/catalog/sources/team", {"url": private.url, "repository_secret": "git"})
        assert (await shop.send("PUT", "/catalog/sources/team", {}))["templates"] == 1
        await shop.send("PUT", "/catalog/sources/team", {"url": other.url})
        assert set(other.logins) == {None}
    for url in (f"file://{tmp_path}", str(tmp_path), "ext::sh"):
        assert (await shop.admin.send("PUT", "/catalog/sources/team", {"url": url}))[1]["message"].startswith("url:")


@pytest.mark.slow
@pytest.mark.usefixtures("trusting")
@pytest.mark.parametrize("login", ["", "ann:secret"])
async def test_logos_come_from_the_pinned_commit_and_require_their_access_key(tmp_path: Path, login: str) -> None:
    shop = await Shop().start({})
    await shop.send("POST", "/security/secrets/create", {"name": "git", "value": "ann:secret"})
    browser = shop.world.app.test_client()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(shop.world.app.background.run)
        with GitServer(tmp_path, login=login) as git:
            git.push("One", {"templates/compose/book.yaml": "# logo: svgs/a.svg", "public/svgs/a.svg": LOGO})
            await shop.send("PUT", "/catalog/sources/team", {"url": git.url, "repository_secret": login and "git"})
            git.push("Two", {"public/svgs/a.svg": "<svg/>"})
            path = (await shop.send("GET", "/catalog/templates"))["templates"][0]["logo"]
            response = await browser.get(path)
        assert (await response.get_data(), response.content_type) == (LOGO.encode(), "image/svg+xml")
        assert response.headers["Content-Security-Policy"].startswith("sandbox; default-src 'none'")
        paths = (path, f"{path}s", "/logos/team/0/book")
        assert [(await browser.get(each)).status_code for each in paths] == [200, 404, 404]
        nursery.cancel_scope.cancel()


async def test_references_are_not_deployed_by_a_user_who_cannot_fill_them_in() -> None:
    shop = await Shop().start(make_coolify())
    await shop.install(**BOOK)
    read = await shop.send("POST", "/stacks/book/compose", await shop.send("GET", "/stacks/book/file"))
    ann = await scoped(shop.world, *((verb, "apps", "namespace/book") for verb in ("read", "create", "update")))
    status, answer = await ann.send("PUT", "/stacks/book", {"compose": read["compose"]})
    assert (status, "secret variables" in answer["message"]) == (403, True)


@pytest.mark.slow
def test_template_parsers_are_imported_lazily() -> None:
    program = (
        "import sys, api.app, api.catalog; print(*(m for m in sys.modules if m.startswith('api.stacks.catalog.')))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["api.stacks.catalog.model"]


async def test_a_clone_shows_only_a_domain_that_it_serves() -> None:
    shop = await Shop().start(make_coolify(), nodes=1)
    await shop.install(**BOOK)
    await shop.world.propose(CreateClone(Clone(namespace="copy", source="book")))
    for domain, shown in (("book.test", ""), ("copy.test", "copy.test")):
        assert bool((await shop.install(name="copy", domain=domain))["addresses"]) == bool(shown)
        stacks = (await shop.send("GET", "/catalog/installed"))["stacks"]
        assert [each["domain"] for each in stacks] == ["book.test", shown]
