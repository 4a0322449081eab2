"""Tests the API behind the New stack page: repository inspection, name and domain suggestions, and polling."""

from collections.abc import Iterator
from ipaddress import ip_network

import pytest

from api.formats.detection.inspection import describe_checkout
from api.interfaces.inspection_types import InspectionRequest
from consensus.model.build_settings import BuildSettings
from consensus.model.stack_build_settings import StackBuild
from hivemind.node.git.repository_inspection import describe_checkout_deploy
from runtime.ssrf_protection import UserUrlGuard
from tests.api import conftest
from tests.api.conftest import Client
from tests.api.git_stacks import URL, get_pipeline
from tests.support.git_server import GitServer
from tests.support.stack_site import write_files


@pytest.fixture
def git(tmp_path, monkeypatch) -> Iterator[GitServer]:
    """A private repository. Worlds that are made later may reach it."""
    monkeypatch.setenv("GIT_SSL_CAINFO", str(tmp_path / GitServer.CERTIFICATE))
    monkeypatch.setattr(conftest, "UserUrlGuard", lambda: UserUrlGuard([ip_network("127.0.0.0/8")]))
    with GitServer(tmp_path, login="ann:secret") as server:
        yield server


@pytest.mark.slow
async def test_a_tenants_operator_reads_a_private_repository_only_for_own_stacks(git, world, admin):
    await admin.send("POST", "/tenants", {"name": "team", "namespaces": ["shop"]})
    member = {"username": "tom", "password": "tom-password", "role": "operator"}
    assert (await admin.send("POST", "/tenants/team/members", member))[0] < 300
    tom, vera = Client(world, await world.login("tom")), Client(world, await world.login("vera"))
    await tom.send("POST", "/security/secrets/create", {"name": "git", "namespace": "shop", "value": "ann:secret\n"})
    body = {"repository_url": git.url, "repository_secret": "git"}
    for client, stack in ((tom, "other"), (vera, "shop")):
        assert (await client.send("POST", f"/stacks/{stack}/inspect", body))[0] == 403
    assert not git.logins

    async def inspect(**more):
        return (await tom.send("POST", "/stacks/shop/inspect", body | more))[1]

    assert "has no commits yet" in (await inspect())["message"]
    commit = git.push("One", {"README": "", "web/Dockerfile": "FROM a\nEXPOSE 81", "web/.env.example": "A=<you>\nB="})
    found = await inspect()
    assert (found["method"], found["branch"], found["commit_hash"], found["folders"]) == (None, "main", commit, ["web"])
    await tom.send("PATCH", "/stacks/shop/settings", {"variables": {"B": "1"}})
    found = await inspect(path="web")
    assert (found["web_ports"], found["missing_variables"]) == ([{"service": "web", "port": 81}], ["A"])
    for more, expected in (
        ({"branch": "none"}, "has no branch none"),
        ({"repository_secret": None}, "requires credentials"),
        ({"repository_secret": "none"}, "repository_secret: namespace 'shop' has no secret"),
        ({"path": "../a"}, "path: "),
        ({"build": {"output_folder": "../a"}}, "build.output_folder: "),
        ({"repository_url": "file:///repository"}, "repository_url: expected a URL that begins with https://"),
    ):
        assert expected in (await inspect(**more))["message"]
    config = {"path": "web", "format": "dockerfile", "poll_until_webhook": True}
    assert (await tom.send("PUT", "/stacks/shop/source", body | {"stack_config": config}))[0] == 200


@pytest.mark.slow
async def test_a_source_without_a_branch_follows_main_or_else_the_default_branch(git, world, admin):
    await admin.send("POST", "/security/secrets/create", {"name": "git", "namespace": "shop", "value": "ann:secret"})

    async def follow(**more):
        body = {"repository_url": git.url, "repository_secret": "git", **more}
        assert (await admin.send("PUT", "/stacks/shop/source", body))[0] == 200
        return get_pipeline(world).spec.branch

    git.push("One", {"index.html": ""})
    git.add_default_branch("develop", keeps_main=True)
    assert await follow() == "main"
    git.add_default_branch("trunk", keeps_main=False)
    assert await follow() == "trunk"
    assert await follow(repository_secret=None) == "trunk", "an unreadable repository has changed the branch"
    assert await follow(branch="main") == "main"


@pytest.mark.slow
async def test_a_git_server_that_deploys_may_not_reach_is_not_contacted(admin, tmp_path):
    with GitServer(tmp_path) as git:
        status, error = await admin.send("POST", "/stacks/shop/inspect", {"repository_url": git.url})
    assert (status, "allowed_targets" in error["message"], git.logins) == (400, True, []), error


def inspect_files(root, files, path="", **build):
    write_files(root, files)
    given = {"format": "auto", "images": BuildSettings(), "variables": {"SET": "1"}, "build": StackBuild(**build)}
    return describe_checkout(InspectionRequest(checkout=str(root.resolve()), path=path, **given))


def test_a_compose_project_lists_its_missing_variables_and_web_ports(tmp_path):
    compose = """
include: [db.yaml]
services:
  app:
    image: "app:${VERSION:?}"
    env_file: .env
    ports: ["${HOST_PORT}:9000", "8080:3000"]
    command: echo $$NOT ${OPTIONAL:-1} $SET $COMMIT # $COMMENT
"""
    database = "services: {db: {image: db, expose: [5432], environment: {P: '${PASSWORD:?set it}'}}}"
    found = inspect_files(
        tmp_path, {"compose.yaml": compose, "db.yaml": database, ".env.example": "# A=\nexport KEY=\nSET="}
    )
    assert (found.problem, sorted(found.missing_variables)) == ("", ["HOST_PORT", "KEY", "PASSWORD", "VERSION"])
    assert [(each.service, each.port) for each in found.web_ports] == [("app", 3000), ("app", 9000)]


@pytest.mark.parametrize("name", ["package.json", "Dockerfile", "compose.yaml", ".env", "Procfile", ".env.example"])
def test_symlinks_cannot_escape_the_checkout(tmp_path, name):
    write_files(tmp_path, {"outside": "PRIVATE=1", "checkout/index.html": ""})
    (tmp_path / "checkout" / name).symlink_to(tmp_path / "outside")
    assert inspect_files(tmp_path / "checkout", {}).problem == f"{name}: leads out of the repository"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("files", "limits"),
    [
        ({"package.json": f'{{"main": [{"{}," * 999_000}1]}}'}, {"memory_bytes": 64 * 1024**2}),
        pytest.param({"pyproject.toml": f"a = [{'1,' * 999_000}]"}, {"cpu_s": 1}, marks=pytest.mark.soak),
    ],
)
async def test_an_inspection_ends_at_its_limits(tmp_path, files, limits):
    write_files(tmp_path, files)
    request = InspectionRequest(
        checkout=str(tmp_path.resolve()), path="", format="auto", images=BuildSettings(), variables={}, **limits
    )
    assert (await describe_checkout_deploy(request)).problem == request.format_limit_exceeded_message()


async def test_an_unused_stack_name_is_offered_an_unused_domain(world, admin):
    assert await admin.get("/stacks/shop/availability") == {
        "is_taken": False,
        "domain": None,
        "has_settings": True,
        "has_build_settings": True,
    }
    assert (await admin.send("PUT", "/config/domains.base", {"value": "https://apps.test"}))[0] == 400
    assert (await admin.send("PUT", "/config/domains.base", {"value": "*.Apps.test"}))[0] == 200
    assert (await admin.get("/stacks/shop/availability"))["domain"] == "shop.apps.test"
    web = {"image": "web:1", "x-hivemind": {"routes": ["shop.apps.test=80"]}}
    assert (await admin.send("PUT", "/stacks/blog", {"compose": {"services": {"web": web}}}))[0] == 200
    assert (await admin.get("/stacks/shop/availability"))["domain"] == "shop-2.apps.test"
    assert (await admin.get("/stacks/blog/availability"))["is_taken"]
    assert (await admin.get("/stacks/blog/variables"))["has_own_files"]


async def test_a_stack_polls_until_it_has_a_webhook(world, admin):
    await admin.send(
        "PUT", "/stacks/shop/source", {"repository_url": URL, "stack_config": {"poll_until_webhook": True}}
    )
    assert (get_pipeline(world).poll_interval_s, (await admin.get("/stacks/shop"))["source"]["poll_interval"]) == (
        60.0,
        "1m",
    )
    assert (await admin.send("POST", "/cicd/pipelines/shop/webhook?namespace=shop"))[0] < 300
    assert (get_pipeline(world).poll_interval_s, (await admin.get("/stacks/shop"))["source"]["poll_interval"]) == (
        None,
        None,
    )


def test_an_inspection_shows_its_guesses_and_the_other_candidate(tmp_path):
    app = {"package.json": '{"scripts": {"start": "node a.js"}}', ".env": "DEBUG=1\nPORT=81"}
    found = inspect_files(tmp_path / "both", {**app, "compose.yaml": "services: {db: {image: postgres}}"})
    assert (found.method, found.application) == ("compose", "package.json: Node 24 with npm")
    found = inspect_files(tmp_path / "app", app, ignore_env_file=True, build_command="make")
    assert (
        found.effective_build.build_method,
        found.effective_build.build_command,
        found.effective_build.start_command,
    ) == (
        "node",
        "make",
        "node a.js",
    )
    assert (found.web_ports[0].port, found.env_file_variables, found.missing_variables) == (
        3000,
        ["DEBUG", "PORT"],
        ["DEBUG"],
    )


@pytest.mark.parametrize(
    ("name", "source", "expected"),
    [
        ("app.py", 'os.environ["SECRET_KEY"]; environ[ \'MODE\' ] == "a"', ["SECRET_KEY", "MODE"]),
        ("app.py", 'os.environ["A"] = "1"; os.environ.get("B"); os.getenv("C", "c"); os.environ["PORT"]', []),
        ("shop/settings.py", 'env("A"); env.int("B"); config("C"); env("D", default=1); app.config("E")', [*"ABC"]),
        ("server.js", "sign(process.env.A); f(process.env['B'], process.env.NODE_ENV)", ["A", "B"]),
        (
            "server.js",
            'process.env.AB || 1; Number(process.env.CD) ?? 2; process.env.EF === "1"; process.env.GH = 1',
            [],
        ),
        ("config/mail.php", "env('MAIL_URL')", []),
        ("config/app.rb", 'ENV.fetch("A"); ENV.fetch("B", 1); ENV.fetch("C") { 1 }', ["A"]),
        ("app.py", 'os.environ["IN_IMAGE"], os.environ["ALSO"], os.environ["OLD_FORM"]', []),
    ],
)
def test_a_variable_that_the_code_reads_without_a_default_is_missing(tmp_path, name, source, expected):
    dockerfile = "FROM a\nENV IN_IMAGE=1 \\\n  ALSO=2\nENV OLD_FORM 3\n"
    assert inspect_files(tmp_path, {"Dockerfile": dockerfile, name: source}).missing_variables == expected
