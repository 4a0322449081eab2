"""Tests that databases added to a stack stay connected, and that their passwords are kept with their data."""

import json
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trio

from api.formats.compose.loader.loading import load
from tests.sim.cluster.test_stack_settings import BOX, PASSWORD, STARTS, Shop, read_environment, serve
from tests.sim.cluster.test_stack_status_advice import Site
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.pipelines import OPTIONS, serve_runs

pytestmark = pytest.mark.slow
SERVERS: dict[tuple[str, str], Path] = {}
"""The file with the password that each running server accepts, by stack and name."""


def read_server_password(stack, name):
    return SERVERS[stack, name].read_text() if (stack, name) in SERVERS else None


def get_namespace_and_app(process):
    return tuple(process.spec.labels["hivemind.app"].split("/"))


async def run_database(process):
    """As in the official images, the password of the first start stays in the data. Redis stores none."""
    environment = read_environment(process)
    (folder,) = process.volumes.values()
    if not (file := folder / "password").exists() or "REDISCLI_AUTH" in environment:
        file.write_text(next(text for name, text in environment.items() if name.endswith(("PASSWORD", "AUTH"))))
    await trio.sleep(3)
    SERVERS[get_namespace_and_app(process)] = file
    try:
        return await process.serve()
    finally:
        SERVERS.pop(get_namespace_and_app(process), None)


def can_connect(process):
    urls = [urlsplit(text) for name, text in read_environment(process).items() if name.endswith("_URL")]
    is_valid = all(
        read_server_password(get_namespace_and_app(process)[0], url.hostname) == url.password for url in urls
    )
    return is_valid and bool(urls or not process.env.get("NEEDS"))


async def run_web(process):
    return await serve(process) if can_connect(process) else 1


async def migrate(process):
    STARTS.append(("migrate", read_environment(process)))
    await trio.sleep(1)
    return int(not can_connect(process))


@pytest.fixture(scope="module")
def git(tmp_path_factory):
    with serve_runs(tmp_path_factory.mktemp("git")) as (server, _):
        yield server


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, git):
    programs = {"serve": run_web, "migrate": migrate}
    programs |= dict.fromkeys(("postgres", "mariadb", "redis-server"), run_database)
    simulated = SimulatedCluster(data_dir=tmp_path_factory.mktemp("c"), nodes=1, programs=programs, options=OPTIONS)
    with pytest.MonkeyPatch.context() as patch, simulated as made:
        # The simulated engine runs the program that has the image's name.
        patch.setattr("consensus.model.process_engine_support._runs_program_from_image", lambda _: False)
        with made.client(1) as admin:
            user = {"username": "olga", "password": PASSWORD, "role": "viewer"}
            admin.post("/api/users", json=user).raise_for_status()
        for words in (
            ("tenant", "create", "team"),
            ("tenant", "add-member", "team", "olga", "--role", "operator"),
            ("node", "label", made.node(1).name, "hivemind.unguarded=*"),
            ("admin", "config", "set", "databases.mariadb_image", "mariadb:local"),
        ):
            assert (done := made.cli(1, *words)).returncode == 0, done.stderr
        yield made


class Store(Shop):
    def database(self, *words, **options):
        return self.run("database", *words, "-n", self.name, **options)

    def read_url(self, service="web", variable="DATABASE_URL"):
        return self.read(variable, service=service)[0]

    def count_starts(self, name):
        return [each for each, _ in STARTS].count(name)

    def list_databases(self):
        return {each["name"]: each for each in self.request("GET", f"/stacks/{self.name}/settings")["databases"]}


@pytest.fixture
def shop(cluster, tmp_path):
    STARTS.clear()
    made = Store(cluster, tmp_path)
    yield made
    for name in (made.name, f"{made.name}-copy"):
        cluster.cli(1, "stack", "rm", name)


@pytest.mark.parametrize("pushes", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_database_survives_deploys_rollbacks_and_its_removal(shop, git, pushes):
    shop.deploy(1)
    assert "DATABASE_URL in migrate, web" in shop.database("add", "mariadb", "--service", "web")
    url, server = shop.read_url(), shop.app("mariadb")
    password = read_server_password(shop.name, "mariadb")
    assert url == shop.read_url("migrate") == f"mysql://app:{password}@mariadb:3306/app"
    assert server["networks"] == [f"{shop.name}_default"]
    row = shop.list_variables()["web", "DATABASE_URL"]
    assert (row["source"], row["secret"]) == ("database", True)
    assert password not in json.dumps([shop.app(), server, shop.request("GET", f"/stacks/{shop.name}/settings")])

    if pushes:
        shop.write(2)
        shop.push(git)
    else:
        shop.deploy(2)
    assert shop.read("VERSION", "DATABASE_URL") == ["2", url]
    migrations = shop.count_starts("migrate")
    shop.run("stack", "rollback", shop.name, "--to", 1)
    assert (shop.read("VERSION", "DATABASE_URL"), shop.count_starts("migrate")) == (["1", url], migrations)
    assert shop.app("mariadb")["revision"] == server["revision"]

    assert "mariadb-data keeps the data" in shop.database("rm", "mariadb")
    assert (shop.read_url(), shop.list_databases()) == (None, {})
    shop.run("stack", "rollback", shop.name, "--to", 3)
    assert shop.read("VERSION", "DATABASE_URL") == ["2", None]
    assert [each["app"] for each in shop.app()["depends_on"]] == ["migrate"]
    assert "not from an added redis" in shop.database("add", "redis", "--name", "mariadb", fails=True)
    shop.database("add", "mariadb")
    assert shop.read_url() == url


def test_a_failed_addition_keeps_the_password_of_its_data(shop):
    shop.deploy(1)
    change = {"mariadb": {"database": {"engine": "mariadb"}}, "web": {"variables": {"CRASH": "1"}}}
    shop.request("PATCH", f"/stacks/{shop.name}/settings", {"services": change})
    shop.run("stack", "wait", shop.name, fails=True)
    first = shop.read_url("migrate")
    assert (first is None, shop.list_databases()) == (False, {})
    shop.database("add", "mariadb", "--image", "mariadb:10")
    assert shop.read_url() == first

    shop.database("rm", "mariadb")
    shop.database("add", "mariadb")
    assert shop.app("mariadb")["image"] == "mariadb:10"
    shop.database("rm", "mariadb")
    shop.run("secret", "delete", "mariadb.password", "-n", shop.name)
    assert "password was deleted" in shop.database("add", "mariadb", fails=True)


@pytest.mark.parametrize("removal", ["stack", pytest.param("app", marks=pytest.mark.soak)])
def test_a_database_keeps_its_last_image_after_it_is_removed_and_added_again(shop, removal):
    shop.deploy(1)
    shop.database("add", "mariadb")
    # Like `database upgrade`, this changes the app and not the settings.
    shop.run("app", "update", "mariadb", "-n", shop.name, "--image", "mariadb:12")
    shop.run(*(("stack", "rm", shop.name) if removal == "stack" else ("app", "delete", f"{shop.name}/mariadb")))
    shop.deploy(2)
    assert shop.app("mariadb")["image"] == "mariadb:12"
    shop.database("add", "mariadb", "--image", "mariadb:12.1")
    shop.deploy(3)
    assert shop.app("mariadb")["image"] == "mariadb:12.1"


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_stack_that_needs_a_database_gets_it_before_its_first_successful_deploy(shop, has_failed):
    if has_failed:
        shop.deploy(1, environment={"NEEDS": "1"}, fails=True)
    shop.database("add", "redis")
    assert ("its first deploy gets the variables" in shop.env("set", "UNUSED=1")) != has_failed
    shop.deploy(2, environment={"NEEDS": "1"}, networks=["default"])
    assert (
        shop.read_url(variable="REDIS_URL") == f"redis://default:{read_server_password(shop.name, 'redis')}@redis:6379"
    )
    shop.database("rm", "redis", fails=True)
    assert (shop.app("redis")["running_replicas"], list(shop.list_databases())) == (1, ["redis"])


def test_a_database_is_connected_only_to_the_selected_services(shop):
    shop.write(1, networks=["back"], environment={"DATABASE_URL": "", "MODE": "a"})
    project = json.loads(shop.file.read_text()) | {"networks": {"back": {}}}
    project["services"]["cache"] = BOX | {"image": "redis:7", "command": ["serve", "cache"]}
    project["services"]["report"] = BOX | {
        "restart": "no",
        "command": ["migrate"],
        "x-hivemind": {"schedule": "@yearly"},
    }
    shop.file.write_text(json.dumps(project))
    shop.run("stack", "deploy", shop.name, "-f", shop.file)
    shop.database("add", "mariadb")
    assert shop.list_databases()["mariadb"]["services"] == ["migrate", "report", "web"]
    assert shop.app("mariadb")["networks"] == [f"{shop.name}_back", f"{shop.name}_default"]
    assert (shop.app("mariadb")["image"], shop.count_starts("cache")) == ("mariadb:local", 1)

    shop.env("set", "--service", "web", "--secret", "TOKEN=first")
    starts = shop.count_starts("web")
    shop.database("add", "redis", "--service", "report")
    shop.database("add", "mariadb")
    shop.run("stack", "deploy", shop.name, "-f", shop.file)
    assert shop.count_starts("web") == starts
    shop.run("stack", "rollback", shop.name, "--to", 1)
    assert shop.request("GET", f"/jobs/report?namespace={shop.name}")["spec"]["env"].keys() == {
        "DATABASE_URL",
        "REDIS_URL",
    }

    assert "report no longer gets the URL" in shop.database("add", "mariadb", "--service", "web")
    body = {"compose": load([shop.file], name=shop.name).document, "service": "migrate"}
    assert "DATABASE_URL" in shop.request("POST", f"/stacks/{shop.name}/prepare-run", body)["spec"]["env"]
    shop.database("rm", "mariadb")
    assert shop.read_url() == ""


def test_invalid_requests_are_rejected_with_the_field_name(shop):
    shop.deploy(1)
    shop.database("add", "postgres")
    assert shop.app("postgres")["database"] == "postgres"
    before = shop.request("GET", f"/stacks/{shop.name}/settings")
    redis = {"engine": "redis"}
    for name, change, status, text in (
        ("db", {"database": {"engine": "oracle"}}, 400, "engine"),
        ("my_db", {"database": redis}, 400, "services.my_db.database: expected a name"),
        ("web", {"database": redis}, 409, "already has a service 'web'"),
        ("postgres", {"database": redis}, 409, "postgres is postgres"),
        ("postgres", {"database": {"engine": "postgres", "image": "postgres:18"}}, 409, "database upgrade"),
        ("postgres", {"replicas": 2}, 400, "replicas: expected 0 or 1"),
        ("db", {"database": {"engine": "mariadb"}}, 400, "DATABASE_URL cannot be the URL of both"),
        ("db", {"database": redis, "spec": None}, 400, "either this or `spec`"),
        ("db", {"database": redis | {"services": ["wbe"]}}, 404, "expected some of migrate, web, got 'wbe'"),
        ("db", {"database": redis | {"variable": "A B"}}, 400, "database.variable"),
        ("db", {"database": redis | {"image": "a b"}}, 400, "image"),
    ):
        assert text in shop.patch(status, **{name: change}), change
    assert "has no added database 'web'" in shop.database("rm", "web", fails=True)
    assert shop.request("GET", f"/stacks/{shop.name}/settings") == before


def test_clones_exports_and_restores_have_the_database(shop):
    shop.deploy(1)
    shop.database("add", "mariadb")
    url = shop.read_url()
    shop.run("stack", "export", shop.name, "--directory", shop.folder / "out")
    services = load([shop.folder / "out/compose.yaml"], environment={"PASSWORD_OF_MARIADB": "pw"}).document["services"]
    assert services["web"]["environment"]["DATABASE_URL"] == "mysql://app:pw@mariadb:3306/app"
    assert services["mariadb"]["environment"]["MYSQL_PASSWORD"] == "pw"
    assert services["web"]["depends_on"].keys() == {"migrate", "mariadb"}

    (shop.folder / "passphrase").write_text(PASSWORD)
    (shop.folder / "target").mkdir()
    shop.admin("backup", "init", shop.folder / "target", "--passphrase-file", shop.folder / "passphrase")
    shop.admin("backup", "run", shop.name)
    copy = f"{shop.name}-copy"
    shop.run("stack", "clone", shop.name, copy)
    shop.write(2)
    shop.run("stack", "deploy", copy, "-f", shop.file)
    assert (shop.read("VERSION", "DATABASE_URL"), shop.app("mariadb", copy)["networks"]) == (
        ["2", url],
        [f"{copy}_default"],
    )

    shop.run("stack", "rm", shop.name, "--volumes")
    shop.deploy(3)
    shop.database("add", "mariadb")
    assert shop.read_url() != url
    shop.run("backup", "restore", shop.name, "--yes")
    shop.deploy(4)
    assert shop.read("VERSION", "DATABASE_URL") == ["4", url]


@pytest.mark.soak
@pytest.mark.parametrize("has_service", [True, False])
def test_adding_a_database_to_a_failed_first_push_gives_the_right_status(shop, git, has_service):
    site = Site(shop.cluster, shop.folder, git)
    commit = site.commit(1, env={"NEEDS": "1" if has_service else "${NEEDS:?}"})
    site.run("database", "add", "mariadb", "-n", site.name)
    if not has_service:
        message = site.check("deploy_failed", ("commit", commit), sync="failed", alerts=["pipeline-failed"])
        site.env("set", "NEEDS=1")
        site.follow(message)
    site.check("running", sync="in sync")
    site.admin("stack", "rm", site.name)


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("flags", [(), ("--to", 1)], ids=["previous", "to"])
def test_a_rollback_of_a_stopped_stack_starts_everything_but_its_paused_services(shop, flags):
    shop.deploy(1)
    shop.database("add", "mariadb", "--service", "web")
    for name, *options in (("worker",), ("idle",), ("cron", "--schedule", "0 0 1 1 *")):
        shop.run("set", name, "--extends", "web", *options, "-n", shop.name)
    shop.deploy(2)
    shop.run("app", "stop", "idle", "-n", shop.name)
    shop.run("stack", "stop", shop.name)
    shop.run("stack", "rollback", shop.name, *flags)
    stack = shop.request("GET", f"/stacks/{shop.name}")
    assert {each["name"] for each in stack["services"] if each["running_replicas"]} == {"mariadb", "web", "worker"}
    assert [each["suspended"] for each in stack["jobs"]] == [False]
    assert (stack["paused"], stack["manual_changes"], stack["next_steps"]) == (["idle"], [], [])
    assert shop.read("VERSION") == ["1"]
