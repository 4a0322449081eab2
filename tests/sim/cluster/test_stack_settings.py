"""Tests that stack settings survive every deploy and can be changed without the files, as a tenant's operator."""

import itertools
import json
import shlex
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from api.formats.compose.loader.built_images import GENERATED_MARKER
from api.formats.compose.loader.loading import load
from consensus.model.secret_references import expand_references
from hivemind.cli.main import cli
from hivemind.deploying.older_node_fallbacks import put_stack_with_fallbacks
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.parsing import of_blocks
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.pipelines import OPTIONS, serve_runs
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
PASSWORD = "correct horse battery"
BOX = {"image": "busybox:local", "pull_policy": "never", "restart": "always"}
STARTS: list[tuple[str, dict[str, str]]] = []
"""The name and the environment of each container that has started."""
_numbers = itertools.count()


def read_environment(process):
    """A real container's entry program adds the secret variables, and expands the references to them."""
    secrets = json.loads(Path(process.spec.env_file).read_text()) if process.spec.env_file else {}
    return {name: expand_references(text, secrets) for name, text in process.env.items()} | secrets


async def serve(process):
    STARTS.append((process.argv[1], read_environment(process)))
    return 1 if process.env.get("CRASH") else await process.serve()


async def migrate(process):
    STARTS.append(("migrate", dict(process.env)))
    await trio.sleep(1)
    return 0


@pytest.fixture(scope="module")
def git(tmp_path_factory):
    with serve_runs(tmp_path_factory.mktemp("git")) as (server, _):
        yield server


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, git):
    folder, programs = tmp_path_factory.mktemp("cluster"), {"serve": serve, "migrate": migrate}
    with SimulatedCluster(data_dir=folder, nodes=1, programs=programs, options=OPTIONS) as running:
        with running.client(1) as admin:
            admin.post(
                "/api/users", json={"username": "olga", "password": PASSWORD, "role": "viewer"}
            ).raise_for_status()
        for words in (("create", "team"), ("add-member", "team", "olga", "--role", "operator")):
            assert (done := running.cli(1, "tenant", *words)).returncode == 0, done.stderr
        assert running.cli(1, "node", "label", running.node(1).name, "hivemind.unguarded=*").returncode == 0
        yield running


class Shop:
    def __init__(self, cluster, folder):
        self.cluster, self.folder, self.name = cluster, folder, f"shop{next(_numbers)}"
        self.domain, self.file = f"{self.name}.example.com", folder / "compose.yaml"
        for name in (self.name, f"{self.name}-copy"):
            self.admin("tenant", "add-namespace", "team", name)

    def admin(self, *words):
        done = self.cluster.cli(1, *map(str, words))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def run(self, *words, fails=False, stdin=None):
        login = self.cluster.login_variables(1) | {"HIVEMIND_USERNAME": "olga", "HIVEMIND_PASSWORD": PASSWORD}
        done = CliRunner().invoke(cli, list(map(str, words)), env=login, input=stdin, catch_exceptions=False)
        assert bool(done.exit_code) == fails, done.output
        return done.stdout if "json" in words else done.output

    def env(self, *words, **options):
        return self.run("env", *words, "-n", self.name, **options)

    def save_domain(self, *flags, route="", service="web"):
        return self.run("domain", "add", route or f"{self.domain}=80", service, "-n", self.name, "--save", *flags)

    def request(self, method, path, body=None, status=200):
        with self.cluster.client(1) as client:
            response = client.request(method, f"/api{path}", json=body, auth=("olga", PASSWORD))
        assert response.status_code == status, response.text
        return response.json()["data"] if status == 200 else response.json()["error"]["message"]

    def patch(self, status=200, **services):
        done = self.request("PATCH", f"/stacks/{self.name}/settings", {"services": services}, status)
        return self.run("stack", "wait", self.name) if status == 200 else done

    def write(self, version=1, name="web", **web):
        environment = {"VERSION": str(version), "GREETING": "${GREETING:-hello}", "KEY": "${KEY:-none}", "MODE": "a"}
        after = {"migrate": {"condition": "service_completed_successfully"}}
        server = BOX | {"command": ["serve", name], "expose": ["80"], "depends_on": after, "environment": environment}
        migration = BOX | {"restart": "no", "command": ["migrate", str(version)]}
        self.file.write_text(json.dumps({"services": {"migrate": migration, name: server | web}}))

    def deploy(self, version=1, *, fails=False, **options):
        self.write(version, **options)
        return self.run("stack", "deploy", self.name, "-f", self.file, fails=fails)

    def app(self, name="web", stack=""):
        return self.request("GET", f"/apps/{name}?namespace={stack or self.name}")

    def list_domains(self, name="web", stack=""):
        return [each["domain"] for each in self.app(name, stack).get("routes", ())]

    def read(self, *names, service="web"):
        """Return variables of the newest container."""
        environment = next(each for name, each in reversed(STARTS) if name == service)
        return [environment.get(name) for name in names]

    def list_variables(self):
        return {(each["service"], each["name"]): each for each in json.loads(self.env("ls", "-o", "json"))}

    def set_everything(self):
        self.save_domain()
        self.env("set", "GREETING=hi")
        self.env("set", "--secret", "KEY=stack-secret")
        self.env("set", "--service", "web", "--secret", "TOKEN", stdin="pw\n")
        cache = {
            "spec": {"name": "cache", "image": BOX["image"], "pull_policy": "never", "command": ["serve", "cache"]}
        }
        cache["spec"]["volumes"] = [{"name": "rows", "mount_path": "/data"}]
        self.patch(web={"variables": {"MODE": "b"}, "replicas": 2, "resources": {"memory_limit": "64M"}}, cache=cache)

    def check_everything(self, version, stack=""):
        app = self.app(stack=stack)
        assert self.read("VERSION", "GREETING", "KEY", "TOKEN", "MODE") == [version, "hi", "stack-secret", "pw", "b"]
        assert (app["running_replicas"], app["resources"]["memory_limit"]) == (2, "64M")
        assert self.list_domains(stack=stack) == ([] if stack else [self.domain])
        assert self.app("cache", stack)["running_replicas"] == 1
        assert "stack-secret" not in json.dumps([app, self.request("GET", f"/stacks/{stack or self.name}/settings")])

    def push(self, git, *flags, files=None):
        files = files or {"compose.yaml": self.file.read_text()}
        git.push("A release", {f"{self.name}/{name}": text for name, text in files.items()})
        self.run("stack", "deploy", self.name, "--repository", git.url, "--path", self.name, "-d", *flags)

        def find_ended_run():
            run = self.request("GET", f"/cicd/pipelines/{self.name}/runs?namespace={self.name}")["runs"][0]
            return run["end_time"] and run

        # The child process starts in real time, while simulated minutes pass.
        run = wait_until(find_ended_run, 3000, "the end of the run", poll_s=5)
        assert run["status"] == "success", run["message"]

    def get_git_variables(self):
        return self.request("GET", f"/cicd/pipelines/{self.name}?namespace={self.name}")["stack_config"].get(
            "variables"
        )


@pytest.fixture
def shop(cluster, tmp_path):
    STARTS.clear()
    made = Shop(cluster, tmp_path)
    yield made
    for name in (made.name, f"{made.name}-copy"):
        cluster.cli(1, "stack", "rm", name)


def test_diff_and_deploy_requests_include_the_stack_variables(shop, monkeypatch):
    sent = []

    def record(client, path, body, report):
        sent.append(body.get("variables"))
        return put_stack_with_fallbacks(client, path, body, report)

    monkeypatch.setattr("hivemind.deploying.project_deploy.put_stack_with_fallbacks", record)
    shop.env("set", "GREETING=hi")
    shop.write()
    output = shop.run("stack", "diff", shop.name, "-f", shop.file) + shop.deploy()
    assert (sent, "stack variables" in output) == ([{"GREETING": "hi"}] * 2, False), output

    read = shop.request("POST", f"/stacks/{shop.name}/compose", {"file": shop.file.read_text()})
    body = {"compose": read["compose"], "variables": read["variables"], "dry_run": True}
    assert "stack variables" not in str(shop.request("PUT", f"/stacks/{shop.name}", body)["warnings"])


def test_settings_survive_the_deploys_of_every_client(shop, git):
    shop.deploy(1)
    shop.set_everything()
    shop.check_everything("1")
    assert [name for name, _ in STARTS].count("migrate") == 1

    started = len(STARTS)
    assert "the setting of MODE overrides" in shop.deploy(1)
    assert [name for name, _ in STARTS[started:]] == ["migrate"]
    shop.deploy(2)
    shop.check_everything("2")

    # As version 0.6.0 does: without the stack's variables.
    shop.write(3)
    source = {"file": shop.file.read_text()}
    body = {"compose": load([shop.file], name=shop.name).document, "source": source, "atomic": True}
    shop.request("PUT", f"/stacks/{shop.name}", body)
    shop.run("stack", "wait", shop.name)
    shop.check_everything("3")
    plan = shop.request("PUT", f"/stacks/{shop.name}", body | {"source": None, "dry_run": True})
    assert "read without the stack variables GREETING, KEY" in plan["warnings"][0]

    shop.write(4)
    shop.push(git)
    shop.check_everything("4")

    shop.env("unset", "--service", "web", "MODE", "TOKEN")
    shop.env("unset", "GREETING", "KEY")
    shop.patch(web={"replicas": None, "resources": {"memory_limit": None}}, cache={"spec": None})
    assert shop.read("VERSION", "GREETING", "KEY", "TOKEN", "MODE") == ["4", "hello", "none", None, "a"]
    assert (shop.app()["replicas"], shop.app()["resources"].get("memory_limit")) == (1, None)
    shop.request("GET", f"/apps/cache?namespace={shop.name}", status=404)
    shop.request("GET", f"/volumes/rows?namespace={shop.name}")


def test_domain_changes_keep_access_restrictions_and_restart_no_containers(shop):
    private = {"domain": shop.domain, "allow_from": ["10.0.0.0/8"]}
    shop.deploy(1, **{"x-hivemind": {"routes": [private]}})
    started = len(STARTS)
    assert "keeps its guards: allow_from" in shop.save_domain(route=f"{shop.domain}/api")
    assert [each["allow_from"] for each in shop.app()["routes"]] == [["10.0.0.0/8"]] * 2
    shop.run("domain", "rm", f"{shop.domain}/api")
    assert shop.list_domains() == [shop.domain]
    assert "--save" in shop.run("domain", "add", f"www.{shop.domain}", "web", "-n", shop.name)
    assert len(STARTS) == started

    output = shop.deploy(1, **{"x-hivemind": {"routes": [shop.domain]}})
    assert f"removes the domain www.{shop.domain}" in output
    assert f"removes guards from {shop.domain}: allow_from" in output
    assert "reverts manual changes of routes" in output

    shop.patch(web={"routes": [private]})
    assert "settings are unused" in shop.deploy(2, name="front", **{"x-hivemind": {"routes": [shop.domain]}})
    assert shop.app("front")["routes"][0]["allow_from"] == ["10.0.0.0/8"]
    shop.run("domain", "rm", shop.domain, "web", "-n", shop.name)
    assert "allow_from" not in shop.app("front")["routes"][0]
    assert "next deploy serves it again" in shop.run("domain", "rm", shop.domain)
    assert shop.list_domains("front") == []


def test_a_failed_settings_deploy_also_rolls_back_the_setting(shop):
    shop.deploy(1)
    shop.env("set", "--service", "web", "MODE=b")
    shop.env("set", "--service", "web", "CRASH=1", "MODE=c", fails=True)
    assert ("web", "CRASH") not in shop.list_variables()
    shop.deploy(2)
    assert shop.read("VERSION", "MODE") == ["2", "b"]


def test_a_rollback_restores_the_variables_and_keeps_domains_and_added_services(shop):
    shop.deploy(1)
    shop.env("set", "--service", "web", "--secret", "TOKEN=first")
    shop.deploy(2)
    shop.set_everything()
    output = shop.run("stack", "rollback", shop.name, "--to", 2)
    assert "changes these variables: GREETING, KEY, MODE of web, TOKEN of web" in output
    for version in (1, 3):
        assert shop.read("VERSION", "GREETING", "TOKEN", "MODE") == [str(version), "hello", "first", "a"]
        assert (shop.list_domains(), shop.app()["replicas"], shop.app("cache")["replicas"]) == ([shop.domain], 1, 1)
        shop.deploy(3)


def test_build_settings_are_saved_for_the_next_deploy_and_roll_back_with_it(shop):
    def change(*words, **options):
        return shop.run(words[0], "web", "-n", shop.name, *words[1:], **options)

    def list_settings():
        return {each["field"]: each["value"] for each in json.loads(change("set", "-o", "json"))}

    (shop.folder / ".env").write_text("GREETING=development")
    change("set", "--system-package", "git", "--install-command", "")
    shop.deploy(1)
    assert "the next build gets the change of ignore_env_file" in change("set", "--ignore-env-file")
    shop.deploy(2)
    change("unset", "ignore-env-file")
    assert "is of the build settings (ignore_env_file)" in shop.run("rollback", shop.name, fails=True)
    assert shop.read("VERSION", "GREETING") == ["2", "hello"]
    change("set", "--ignore-env-file")
    shop.env("set", "--build", "--secret", "KEY=stack-secret")
    shop.env("set", "--build", "CRASH=", "--service", "web", fails=True)
    assert [shop.list_variables()[None, "KEY"]["build"], shop.read("KEY")] == [True, ["stack-secret"]]
    assert "build settings: secrets" in shop.run("rollback", shop.name)
    assert "build settings: ignore_env_file" in shop.run("rollback", shop.name, "--to", 1)
    assert shop.read("VERSION", "GREETING") == ["1", "development"]
    assert list_settings() == {"install_command": "", "system_packages": ["git"]}

    assert "build.output_folder: expected a path" in change("set", "--output-folder", "../a", fails=True)
    assert "share the build of web" in shop.run("set", "migrate", "-n", shop.name, "--start-command", "a", fails=True)
    assert "--prune" in change("set", "--build-method", "node")
    assert "do not follow the stack's present build settings" in shop.deploy(3)
    change("unset", "--all")
    assert list_settings() == {}


def test_a_generated_service_does_not_repeat_the_stack_variables(shop):
    shop.env("set", "--secret", "TOKEN=stack-secret")
    web = BOX | {"command": ["serve", "web"], "env_file": [{"path": ".env", "required": False}]}
    shop.file.write_text(
        f"{GENERATED_MARKER}\n{json.dumps({'services': {'web': web | {'environment': {'PORT': '80'}}}})}"
    )
    shop.run("stack", "deploy", shop.name, "-f", shop.file)
    assert list(shop.list_variables()) == [(None, "TOKEN"), ("web", "PORT")]
    rows = json.loads(shop.env("ls", "--service", "web", "-o", "json"))
    assert {row["name"]: row["source"] for row in rows} == {"PORT": "files", "TOKEN": "setting"}


def test_the_build_settings_in_the_manual_can_be_saved_before_the_first_deploy(shop):
    shop.env("set", "--secret", "DATABASE_URL=postgresql://elsewhere")
    (page,) = pages(["build-settings"])
    for _, command in of_blocks(page):
        shop.run(*shlex.split(command.replace("shop", shop.name), comments=True)[1:], stdin="a-token\n")
    saved = shop.request("GET", f"/stacks/{shop.name}/settings")["build"]
    assert saved == {"system_packages": ["ffmpeg"], "secrets": ["DATABASE_URL"]}


def test_git_stack_variables_are_stored_as_stack_settings(shop, git):
    shop.write(1)
    shop.push(git, "--variable", "GREETING=good")
    assert shop.list_variables()[None, "GREETING"]["source"] == "setting"
    shop.env("set", "GREETING=bad")
    assert (shop.read("GREETING"), shop.get_git_variables()) == (["bad"], {"GREETING": "bad"})
    first, changed = shop.request("GET", f"/stacks/{shop.name}/deploys")["deploys"][::-1]
    assert (changed["source"]["commit"], changed["source"]["settings"]) == (
        first["source"]["commit"],
        ["variable GREETING"],
    )

    shop.request("POST", f"/stacks/{shop.name}/deploys/1/redeploy")
    shop.run("stack", "wait", shop.name)
    assert (shop.read("GREETING"), shop.get_git_variables()) == (["good"], {"GREETING": "good"})
    shop.env("unset", "GREETING")
    assert (shop.read("GREETING"), shop.get_git_variables()) == (["hello"], None)


@pytest.mark.soak
def test_manifests_from_git_keep_their_settings(shop, git):
    def write(version):
        container = {"name": "web", "image": BOX["image"], "imagePullPolicy": "Never", "command": ["serve", "web"]}
        container |= {"ports": [{"containerPort": 80}], "env": [{"name": "VERSION", "value": version}]}
        labels = {"app": "web"}
        pod = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
        spec = {"selector": {"matchLabels": labels}, "template": pod}
        return {
            "web.json": json.dumps(
                {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}
            )
        }

    shop.push(git, files=write("1"))
    shop.save_domain()
    shop.env("set", "--service", "web", "MODE=b")
    assert "at the next deploy" in shop.env("set", "VERSION=2")
    shop.push(git, files=write("${VERSION}"))
    assert (shop.read("VERSION", "MODE"), shop.list_domains()) == (["2", "b"], [shop.domain])


def test_variables_replace_a_missing_env_file_from_the_first_deploy(shop, git):
    lines = "# mail\r\nexport GREETING=\"hello world\"\r\nKEY='a$b # c'\r\n"
    (shop.folder / "saved.env").write_bytes(lines.encode("utf-16"))
    assert "first deploy gets" in shop.env("import", "--secret", shop.folder / "saved.env")
    shop.deploy(1, env_file=".env", environment={"NEEDED": "${KEY:?}"})
    assert shop.read("GREETING", "KEY", "NEEDED") == ["hello world", "a$b # c", "a$b # c"]
    shop.env("set", "KEY=rotated", "MORE=1")
    assert shop.read("KEY", "NEEDED", "MORE") == ["rotated", "rotated", "1"]
    assert "rotated" not in shop.env("ls")
    assert "KEY is required" in shop.env("unset", "KEY", fails=True)
    shop.write(2, env_file=".env", environment={"NEEDED": "${KEY:?}", "VERSION": "2"})
    shop.push(git)
    assert shop.read("VERSION", "NEEDED", "MORE") == ["2", "rotated", "1"]


def test_variables_show_their_source_and_manual_changes_last_until_the_next_file_deploy(shop):
    (shop.folder / ".env").write_text("GREETING=hey\n")
    shop.deploy(1)
    shop.run("app", "update", "web", "-n", shop.name, "--env", "DEBUG=1")
    assert shop.list_variables()["web", "DEBUG"]["source"] == "manual"
    assert "reverts manual changes of env.DEBUG" in shop.run("stack", "diff", shop.name, "-f", shop.file)
    assert "--service" in shop.env("set", "STRIPE=x")
    assert shop.list_variables()["web", "DEBUG"]["source"] == "manual"
    shop.env("set", "GREETING=hi")
    assert shop.read("GREETING", "DEBUG") == ["hi", "1"]
    rows = shop.list_variables()
    assert (rows[None, "GREETING"]["overrides"], rows[None, "STRIPE"]["unused"]) == (True, True)
    assert rows["web", "MODE"]["source"] == "files"
    assert "GREETING overrides the value in .env" in shop.run("stack", "diff", shop.name, "-f", shop.file)


def test_invalid_settings_are_rejected_with_the_field_name(shop):
    shop.deploy(1)
    for status, text, change in (
        (400, "services.web.resources", {"resources": {"disk": 1}}),
        (400, "services.web.resources.memory_limit", {"resources": {"memory_limit": "lots"}}),
        (400, "services.web.routes[0].domain", {"routes": [{"domain": "a b"}]}),
        (400, "services.web.variables", {"variables": {"A=B": "c"}}),
        (400, "services.web.spec", {"spec": None}),
        (409, "services.web.spec", {"spec": {"name": "web", "image": "x"}}),
        (404, "services.web.remove_routes", {"remove_routes": ["a.example"]}),
        (404, "services.web.variables", {"variables": {"MODE": None}}),
        (400, "at least one change", {}),
    ):
        assert text in shop.patch(status, web=change)
    assert "its services are migrate, web" in shop.env("set", "--service", "wbe", "A=b", fails=True)
    assert "expected NAME=VALUE" in shop.env("set", "A", fails=True)
    shop.patch(403, root={"spec": {"name": "root", "image": BOX["image"], "privileged": True}})
    shop.request("PATCH", "/stacks/foreign/settings", {"variables": {"A": "b"}}, 403)
    assert len(shop.request("GET", f"/stacks/{shop.name}/deploys")["deploys"]) == 1
    shop.request("GET", f"/security/secrets/hivemind.settings?namespace={shop.name}", status=404)


def test_stopped_services_and_suspended_jobs_resume_only_on_a_file_deploy(shop):
    shop.deploy(1)
    shop.run("set", "cron", "-n", shop.name, "--extends", "web", "--schedule", "@yearly")
    shop.run("job", "suspend", "cron", "-n", shop.name)
    shop.run("stack", "stop", shop.name)
    shop.env("set", "GREETING=hi")
    assert shop.request("GET", f"/stacks/{shop.name}")["paused"] == ["cron"]
    assert "this deploy resumes cron, migrate, web, which were stopped" in " ".join(shop.deploy(2).split())
    shop.run("job", "suspend", "cron", "-n", shop.name)
    shop.deploy(3, fails=True, command=["missing"])
    assert shop.request("GET", f"/stacks/{shop.name}")["paused"] == ["cron"]


def test_clones_exports_and_restores_have_the_settings(shop):
    shop.deploy(1, mem_limit="32M")
    shop.run("set", "web", "-n", shop.name, "--start-command", "serve")
    shop.set_everything()
    shop.run("stack", "export", shop.name, "--directory", shop.folder / "out")
    services = load([shop.folder / "out" / "compose.yaml"], environment={"TOKEN": "pw"}).document["services"]
    web = services["web"]
    assert [web["environment"][name] for name in ("GREETING", "MODE", "TOKEN")] == ["hi", "b", "pw"]
    assert (web["deploy"]["replicas"], web["x-hivemind"]["routes"][0]["domain"]) == (2, shop.domain)
    assert ("mem_limit" in web, services["cache"]["volumes"][0]["source"]) == (False, "rows")

    (shop.folder / "passphrase").write_text(PASSWORD)
    (shop.folder / "target").mkdir()
    shop.admin("backup", "init", shop.folder / "target", "--passphrase-file", shop.folder / "passphrase")
    shop.admin("backup", "run", shop.name)
    shop.run("stack", "rm", shop.name, "--volumes")

    copy = f"{shop.name}-copy"
    shop.admin("stack", "clone", shop.name, copy)
    shop.write(2)
    shop.run("stack", "deploy", copy, "-f", shop.file)
    shop.check_everything("2", copy)

    shop.admin("backup", "restore", shop.name, "--yes")
    shop.deploy(3)
    shop.check_everything("3")
    for name in (shop.name, copy):
        assert shop.request("GET", f"/stacks/{name}/settings")["build"] == {"start_command": "serve"}


_SHOWN_FIELDS = {
    "mem_limit": "${MEMORY:-32m}",
    "ports": ["${PUBLISHED:-18070}:80"],
    "x-hivemind": {"routes": ["${DOMAIN:-first.example.com}=80"]},
    "image": "busybox:${IMAGE_TAG:-local}",
}


def describe_shown(shop):
    app = shop.app()
    ports = [each["host_port"] for each in app["ports"] if each.get("host_port")]
    return app["image"].partition("@")[0], app["resources"]["memory_limit"], ports, shop.list_domains()


@pytest.mark.soak
def test_secret_variables_are_interpolated_into_plaintext_fields_with_a_warning(shop):
    shop.deploy(1, **_SHOWN_FIELDS)
    lines = f"MEMORY=128m\nPUBLISHED=18071\nDOMAIN={shop.domain}\nIMAGE_TAG=local\nKEY=stack-secret\n"
    output = " ".join(shop.env("import", "--secret", "-", stdin=lines).split())
    assert describe_shown(shop) == ("busybox:local", 128 * 1024**2, [18071], [shop.domain])
    assert "services.web.ports[0]: shows the secret variable PUBLISHED" in output
    assert (shop.read("KEY"), "stack-secret" in json.dumps(shop.app())) == (["stack-secret"], False)

    shop.env("set", "PUBLISHED=18072")
    assert describe_shown(shop)[2] == [18072]
    refusal = shop.env("set", "MEMORY=plenty", fails=True)
    assert ("mem_limit" in refusal, "plenty" in refusal) == (True, False)
    before, started = describe_shown(shop), len(STARTS)
    assert "shows the secret variable DOMAIN" in " ".join(shop.deploy(1, **_SHOWN_FIELDS).split())
    assert (describe_shown(shop), [name for name, _ in STARTS[started:]]) == (before, ["migrate"])
    shop.env("unset", "MEMORY", "PUBLISHED", "DOMAIN", "IMAGE_TAG")
    assert describe_shown(shop) == ("busybox:local", 32 * 1024**2, [18070], ["first.example.com"])


@pytest.mark.soak
def test_secrets_of_a_git_stack_are_interpolated_into_project_paths(shop, git):
    (shop.folder / "env").write_text(f"DATA=./data\nFILE=web.env\nMEMORY=128m\nDOMAIN={shop.domain}\nKEY=git-secret\n")
    shop.run("secret", "create", "env", shop.folder / "env", "-n", shop.name)
    shop.write(1, **_SHOWN_FIELDS | {"ports": ["18073:80"]}, volumes=["${DATA}:/data"], env_file="${FILE}")
    shop.push(git, "--variables-secret", "env", files={"compose.yaml": shop.file.read_text(), "web.env": "OF_FILE=1"})
    assert describe_shown(shop) == ("busybox:local", 128 * 1024**2, [18073], [shop.domain])
    shop.env("set", "GREETING=hi", "MEMORY=256m")
    assert shop.read("GREETING", "KEY", "OF_FILE") == ["hi", "git-secret", "1"]
    assert (describe_shown(shop)[1], [each["name"] for each in shop.app()["volumes"]]) == (256 * 1024**2, ["data"])
    assert "DATA takes effect at the next deploy" in " ".join(shop.env("set", "DATA=./other").split())
    shop.env("set", "GREETING=again")
    assert (shop.read("GREETING"), [each["name"] for each in shop.app()["volumes"]]) == (["again"], ["data"])
    shop.env("set", "--no-secret", "DATA=./other")
    shop.write(2, volumes=["${DATA}:/data"])
    shop.run("volume", "separate", "data", "./other", "-n", shop.name)
    shop.push(git)
    assert [each["name"] for each in shop.app()["volumes"]] == ["other"]


def test_a_new_service_gets_the_setting_that_it_failed_without(shop):
    shop.deploy()
    project = json.loads(shop.file.read_text())
    project["services"]["worker"] = BOX | {"command": ["serve", "worker"], "environment": {"CRASH": "1"}}
    shop.file.write_text(json.dumps(project))
    shop.run("stack", "deploy", shop.name, "-f", shop.file, fails=True)
    assert "has no service 'wroker'" in shop.env("set", "--service", "wroker", "CRASH=", fails=True)
    shop.env("set", "--service", "worker", "CRASH=")
    shop.run("set", "worker", "-n", shop.name, "-v", "rows:/data")
    shop.run("stack", "deploy", shop.name, "-f", shop.file)
    worker = shop.app("worker")
    assert (worker["running_replicas"], len(worker["volumes"])) == (1, 1)
