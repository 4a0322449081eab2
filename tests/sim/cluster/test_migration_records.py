"""Tests that migration records keep old migration code from running on a newer schema."""

import json
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from consensus.log import feature_levels
from tests.sim.cluster.test_build_method import build, write_files
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.git_runs import MemoryRepository, simulate_runs
from tests.support.simulated.pipelines import OPTIONS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
SKIPPED = "counts as completed without running, because a newer version has run on the data; `hivemind stack run -n"
EXTERNAL = "postgresql://app:first-password@db.example.test/shop"
DATABASES = {
    "url": {"environment": {"DATABASE_URL": "postgresql://app:${PASSWORD:-x}@db/${NAME:-shop}"}},
    "variables": {"environment": {"DB_HOST": "db", "DB_NAME": "${NAME:-shop}"}},
    "dependency": {},
    "file": {"environment": {"DATABASE_URL": "sqlite:////data/${NAME:-shop}.db"}, "volumes": ["files:/data"]},
    "external": {"environment": {"DATABASE_URL": "${URL}"}},
}
"""How a migration finds its database."""
CODE = ("image", "command", "config", "name")
"""What differs between the versions of a migration."""


class Shop:
    """A stack whose migration refuses a newer schema, as Alembic does. `runs` has the version of each run."""

    def __init__(self, folder):
        self.folder, self.runs, self.database, self.code = folder, [], "url", "image"
        self.servers, self.repository = {}, MemoryRepository()
        self.programs = {"db": self._serve, "web": self._serve, "migrate": self._migrate, "chown": self._chown}
        self.owners, self.is_broken = [], False

    async def _serve(self, process):
        if process.argv[0] == "db":
            self.servers["db"] = process.volumes["/data"]
        return 1 if process.argv[1:] == ("broken",) else await process.serve()

    async def _chown(self, process):
        self.owners.append(process.argv[1])
        return 0

    async def _migrate(self, process):
        configs = [Path(each.source) for each in process.spec.mounts if each.target == "/version"]
        given = [*process.argv[1:], *(each.read_text() for each in configs), process.spec.image.rpartition(":")[2]]
        version, variables = max(int(each) for each in given if each.isdigit()), process.read_environment()
        self.runs.append(version)
        url = urlsplit(variables.get("DATABASE_URL", f"//db/{variables.get('DB_NAME', 'shop')}"))
        folder = self.servers.get(url.hostname) or process.volumes.get("/data") or self.folder / url.hostname
        folder.mkdir(exist_ok=True)
        schema = folder / url.path.rpartition("/")[2]
        if self.is_broken or variables.get("FAIL"):
            return 1
        if schema.exists() and int(schema.read_text()) > version:
            process.print(f"FAILED: Can't locate revision identified by '{schema.read_text()}'", "stderr")
            return 1
        schema.write_text(str(version))
        return 0

    def run(self, *words, fails=False):
        done = self.cluster.cli(1, *map(str, words))
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return " ".join((done.stdout + done.stderr).split())

    def read_stack(self):
        return json.loads(self.cluster.cli(1, "stack", "info", "shop", "-o", "json").stdout)

    def set(self, *words, **options):
        return self.run("env", "set", "-n", "shop", *words, **options)

    def deploy(self, version, *, fails=False, **options):
        self.write_project(version, **options)
        return self.run("stack", "deploy", "shop", "-f", self.folder / "compose.yaml", fails=fails)

    def write_project(self, version, *, web="good", more=None):
        box = {"image": "app:0", "pull_policy": "never"}
        name = "release" if self.code == "name" and version > 1 else "migrate"
        migrate = box | {"command": ["migrate"], "depends_on": ["db"]} | DATABASES[self.database]
        migrate["environment"] = migrate.get("environment", {}) | {"KEY": "${KEY:-}", "FAIL": "${FAIL:-}"}
        if self.code == "config":
            migrate["configs"] = [{"source": "version", "target": "/version"}]
        else:
            migrate |= {"command": ["migrate", str(version)]} if self.code == "command" else {"image": f"app:{version}"}
        server = box | {"restart": "always"}
        awaited = {each: {"condition": "service_completed_successfully"} for each in (name, *(more or ()))}
        services = {
            "db": server | {"command": ["db"], "volumes": ["data:/data"]},
            name: migrate,
            "web": server | {"command": ["web", web], "depends_on": awaited, "environment": {"V": str(version)}},
            **{each: box | keys for each, keys in (more or {}).items()},
        }
        volumes = {each: {"x-hivemind": {"pooled": True}} for each in ("data", "files")}
        project = {"services": services, "volumes": volumes, "configs": {"version": {"content": str(version)}}}
        (self.folder / "compose.yaml").write_text(json.dumps(project))

    def roll_back(self, *, automatically=False):
        """Leave the code of version 1 on the schema of version 2."""
        if self.database == "external":
            self.set("--secret", f"URL={EXTERNAL}")
        self.deploy(1)
        self.deploy(2, web="broken" if automatically else "good", fails=automatically)
        if not automatically:
            self.run("rollback", "shop")
        assert self.take_runs() == [1, 2]

    def init_backups(self):
        (self.folder / "target").mkdir()
        (self.folder / "passphrase").write_text("correct horse battery staple")
        self.run("backup", "init", self.folder / "target", "--passphrase-file", self.folder / "passphrase")

    def take_runs(self):
        runs, self.runs = self.runs, []
        return runs

    def count_runs_at_restart(self):
        self.run("stack", "stop", "shop")
        output = self.run("stack", "start", "shop")
        runs = self.take_runs()
        assert (SKIPPED in output) == (not runs), output
        return len(runs)


@contextmanager
def open_shop(folder):
    shop = Shop(folder)
    with pytest.MonkeyPatch.context() as patch:
        simulate_runs(patch, shop.repository, build)
        patch.setattr("consensus.model.process_engine_support._runs_program_from_image", lambda _: False)
        with SimulatedCluster(
            data_dir=folder / "cluster",
            nodes=1,
            seed=1,
            programs=shop.programs,
            options=(*OPTIONS, "--label", "hivemind.unguarded=staging"),
        ) as cluster:
            shop.cluster = cluster
            yield shop


@pytest.fixture
def shop(tmp_path):
    with open_shop(tmp_path) as made:
        yield made


def list_cases():
    for row, database in enumerate(DATABASES):
        for column, code in enumerate(CODE):
            marks = () if row == column and row < 2 else pytest.mark.soak
            yield pytest.param(database, code, row % 2 == 1, marks=marks)
            yield pytest.param(database, code, row % 2 == 0, marks=pytest.mark.soak)


@pytest.mark.parametrize(("database", "code", "automatically"), list(list_cases()))
def test_a_stack_accepts_every_change_after_a_rollback(shop, database, code, automatically):
    shop.database, shop.code = database, code
    shop.roll_back(automatically=automatically)
    assert SKIPPED in shop.set("--secret", "KEY=rotated-key")
    assert shop.count_runs_at_restart() == 0
    for command in (
        ("stack", "restart", "shop"),
        ("start", "migrate", "-n", "shop"),
        ("restart", "migrate", "-n", "shop"),
    ):
        assert SKIPPED in shop.run(*command), command
    shop.set("--secret", "PASSWORD=second-password", f"URL={EXTERNAL.replace('first', 'second')}")
    shop.set("--service", "migrate", "REDIS_URL=redis://cache.example.test/0")
    assert shop.take_runs() == []

    shop.deploy(3)
    assert SKIPPED not in shop.set("KEY=another-key")
    assert shop.take_runs() == [3, 3]


@pytest.mark.parametrize(
    "database", ["url", "external", *(pytest.param(each, marks=pytest.mark.soak) for each in ("variables", "file"))]
)
def test_a_new_database_is_migrated_and_the_former_one_is_remembered(shop, database):
    shop.database = database
    shop.roll_back()
    shop.set("--secret", "NAME=other", f"URL={EXTERNAL.replace('db.', 'db2.')}")
    assert (shop.take_runs(), shop.count_runs_at_restart()) == ([1], 1)
    assert SKIPPED in shop.set("--secret", "NAME=shop", f"URL={EXTERNAL}")
    assert shop.take_runs() == []


def test_old_code_runs_if_it_is_deployed_or_run_explicitly(shop):
    shop.roll_back()
    advised = shop.set("KEY=1").partition(SKIPPED)[2].partition("`")[0].split()
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(shop.folder)
        shop.deploy(1, fails=True)
        shop.run("stack", "run", "-n", *advised, fails=True)
    assert shop.take_runs() == [1, 1]
    # Neither attempt has made it the newest version.
    assert shop.count_runs_at_restart() == 0
    shop.run("set", "migrate", "-n", "shop", "--", "migrate", "--verbose")
    assert shop.take_runs() == []


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("is_from_git", [False, True])
@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_no_operation_hides_that_reverted_code_fails_to_migrate(shop, is_from_git, is_rebuilt):
    def deploy(version, *command, image="app", fails=False):
        shop.write_project(version)
        file = shop.folder / "compose.yaml"
        file.write_text(file.read_text().replace(f"app:{version}", f"{image}:{version}"))
        if not is_from_git:
            return shop.run("stack", "deploy", "shop", "-f", file, fails=fails)
        shop.repository.push({"compose.yaml": file.read_text()})
        return shop.run(*command or ("pipeline", "trigger", "shop", "-n", "shop", "--follow"), fails=fails)

    shop.init_backups()
    deploy(1, "stack", "deploy", "shop", "--repository", "https://git.test/shop")
    deploy(2)
    shop.run("rollback", "shop")
    shop.set("KEY=0")
    assert all(each["kind"] == "commit" for each in shop.read_stack()["unapplied"])

    deploy(1, image="rebuilt" if is_rebuilt else "app", fails=True)
    for command in (
        "env set -n shop --service web OTHER=1",
        "env set -n shop KEY=1",
        "stack restart shop",
        "backup run shop",
        "backup restore shop --yes",
        "env set -n shop KEY=2",
    ):
        shop.run(*command.split())
        stack = shop.read_stack()
        assert stack["summary"]["status"] != "running", command
        assert "migrate failed in deploy 5, and has been skipped since" in shop.run("stack", "info", "shop"), command
        (step,) = stack["next_steps"]
        assert step["text"].startswith("The database has a migration that this code lacks."), command

    deploy(3)
    assert (shop.read_stack()["summary"]["status"], shop.read_stack()["next_steps"]) == ("running", [])


def test_a_failed_migration_that_a_change_of_settings_repairs_is_not_reported(shop):
    shop.roll_back()
    shop.deploy(1, fails=True)
    shop.set("NAME=other")
    assert shop.take_runs() == [1, 1]
    assert (shop.read_stack()["summary"]["status"], shop.read_stack()["next_steps"]) == ("running", [])


def test_a_stack_with_a_failed_migration_stops_and_starts(shop):
    shop.roll_back()
    shop.deploy(1, fails=True)
    shop.run("stack", "stop", "shop")
    assert SKIPPED in shop.run("stack", "start", "shop")


def test_a_new_migration_that_fails_is_not_said_to_lack_files(shop):
    shop.deploy(1)
    shop.is_broken = True
    shop.deploy(2, fails=True)
    assert SKIPPED in shop.set("KEY=1")
    stack = shop.read_stack()
    assert stack["unapplied"] == []
    assert [each["command"] for each in stack["next_steps"]] == [["stack", "deploy", "shop"]]


def test_an_unchanged_one_shot_runs_beside_a_skipped_migration(shop):
    chown = {"chown": {"command": ["chown", "${OWNER:-a}"], "volumes": ["files:/files"]}}
    for version in (1, 2):
        shop.deploy(version, more=chown)
    shop.run("rollback", "shop")
    shop.take_runs(), shop.owners.clear()
    assert (shop.count_runs_at_restart(), shop.owners) == (0, ["a"])
    for owner in "ba":
        shop.set(f"OWNER={owner}")
    assert (shop.count_runs_at_restart(), shop.owners) == (0, ["a", "b", "a", "a"])


def test_a_migration_that_has_never_succeeded_is_not_skipped(shop):
    shop.set("FAIL=1")
    for version in (1, 2, 1):
        shop.deploy(version, fails=True)
    shop.take_runs()
    shop.run("env", "unset", "-n", "shop", "FAIL")
    assert shop.take_runs() == [1]


def test_backups_clones_and_undos_include_the_migration_record(shop):
    shop.init_backups()
    shop.deploy(1)
    shop.run("backup", "run", "shop")
    (before,) = json.loads(shop.run("backup", "ls", "shop", "-o", "json"))
    shop.deploy(2)
    shop.run("rollback", "shop")
    shop.run("backup", "run", "shop")
    shop.take_runs()

    shop.run("backup", "restore", "shop", "--point", before["id"], "--yes")
    assert (shop.take_runs(), shop.count_runs_at_restart()) == ([1], 1)
    shop.run("backup", "undo", "shop", "--yes")
    assert shop.count_runs_at_restart() == 0
    shop.run("stack", "clone", "shop", "staging")
    assert SKIPPED in shop.run("stack", "restart", "staging")
    shop.run("stack", "rm", "shop", "--volumes", "--yes")
    shop.run("backup", "restore", "shop", "--yes")
    assert shop.count_runs_at_restart() == 0


def test_a_restore_does_not_run_a_migration_without_its_database(shop):
    shop.init_backups()
    shop.deploy(1)
    shop.run("stop", "db", "-n", "shop")
    shop.run("backup", "run", "shop")
    shop.run("start", "db", "-n", "shop")
    shop.take_runs()
    assert "hivemind start db -n shop" in shop.run("backup", "restore", "shop", "--yes") + shop.run(
        "stack", "info", "shop"
    )
    assert (shop.take_runs(), shop.count_runs_at_restart()) == ([], 1)


def test_no_next_step_is_suggested_once_the_services_of_a_failed_restore_run(shop):
    shop.init_backups()
    shop.deploy(1)
    shop.run("backup", "run", "shop")
    shop.is_broken = True
    shop.run("backup", "restore", "shop", "--yes", fails=True)
    shop.is_broken = False
    shop.run("stack", "start", "shop")
    stack = json.loads(shop.cluster.cli(1, "stack", "info", "shop", "-o", "json").stdout)
    assert (stack["status"], stack["next_steps"]) == ("running", [])


def test_snapshots_and_retained_copies_carry_the_migration_record(shop):
    shop.deploy(1)
    shop.run("volume", "snapshot", "data", "first", "-n", "shop")
    shop.deploy(2)
    shop.run("rollback", "shop")
    shop.run("volume", "snapshot", "data", "second", "-n", "shop")
    shop.take_runs()
    for command, runs in (
        (("rollback", "data", "first"), 1),
        (("undo", "data"), 0),
        (("undo", "data"), 1),
        (("rollback", "data", "second"), 0),
    ):
        shop.run("stack", "stop", "shop")
        shop.run("volume", *command, "-n", "shop", "--yes")
        assert shop.count_runs_at_restart() == runs, command

    shop.run("stack", "stop", "shop")
    shop.run("volume", "rm", "data", "-n", "shop", "--force", "--yes")
    assert shop.count_runs_at_restart() == 1


def test_a_rollback_with_data_restores_the_migration_record_from_before_the_deploy(shop):
    for version in (1, 2):
        shop.deploy(version)
    shop.run("stack", "rollback", "shop", "--with-data", "--yes")
    shop.take_runs()
    assert shop.count_runs_at_restart() == 1


@pytest.mark.parametrize("is_reproducible", [True, False])
def test_a_rollback_that_builds_an_earlier_commit_again_skips_its_migration(shop, is_reproducible):
    """The variable BUILD stands for a build that gives the same commit another digest."""

    def push(version):
        shop.write_project(version)
        project = (shop.folder / "compose.yaml").read_text().replace(f"app:{version}", f"app${{BUILD:-}}:{version}")
        shop.repository.push({"compose.yaml": project})

    push(1)
    shop.run("stack", "deploy", "shop", "--repository", "https://git.test/shop")
    push(2)
    shop.run("pipeline", "trigger", "shop", "-n", "shop", "--follow")
    if not is_reproducible:
        shop.set("BUILD=-again")
    shop.take_runs()
    assert SKIPPED in shop.run("stack", "rollback", "shop")
    assert shop.count_runs_at_restart() == 0


def test_a_job_runs_its_old_version_only_if_it_is_triggered(shop):
    def push(version):
        container = {"name": "migrate", "image": f"app:{version}", "imagePullPolicy": "Never", "command": ["migrate"]}
        container["env"] = [{"name": "DATABASE_URL", "value": EXTERNAL}]
        pod = {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}, "backoffLimit": 0}
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "migrate"}, "spec": pod}
        web = json.loads(write_files("kubernetes", "web")["app.yaml"].replace('"serve"', '"web"'))
        shop.repository.push({"job.yaml": json.dumps(job), "web.yaml": json.dumps(web)})

    push(1)
    shop.run("stack", "deploy", "shop", "--repository", "https://git.test/shop")
    shop.init_backups()
    shop.run("backup", "run", "shop")
    push(2)
    shop.run("pipeline", "trigger", "shop", "-n", "shop", "--follow")
    assert shop.take_runs() == [1, 2]
    # The external database keeps its schema.
    shop.run("backup", "restore", "shop", "--yes")
    assert SKIPPED in shop.set("--service", "migrate", "KEY=1")
    assert shop.take_runs() == []
    shop.run("job", "run", "migrate", "-n", "shop")
    assert wait_until(shop.take_runs, 30, "the run") == [1]


def test_a_variable_rollback_applies_to_a_migration_that_was_changed_while_stopped(shop):
    shop.roll_back()
    shop.run("stack", "stop", "shop")
    shop.set("KEY=kept")
    shop.run("stack", "start", "shop")
    shop.set("KEY=undone")
    shop.run("rollback", "shop")
    assert json.loads(shop.run("app", "info", "shop/migrate", "-o", "json"))["env"]["KEY"] == "kept"
    assert shop.take_runs() == []


def test_a_rollback_to_a_deploy_of_the_stopped_stack_removes_the_new_migration(shop):
    shop.deploy(1)
    shop.run("stack", "stop", "shop")
    shop.set("KEY=1")
    shop.run("stack", "start", "shop")
    shop.deploy(2)
    shop.take_runs()
    shop.run("rollback", "shop")
    assert shop.count_runs_at_restart() == 0


@pytest.fixture
def old_shop(tmp_path):
    """A shop at feature level 8, with the function `upgrade`."""

    def get_level():
        done = shop.cluster.cli(1, "cluster", "status", "-o", "json")
        return None if done.returncode else json.loads(done.stdout)["feature_level"]

    def upgrade():
        shop.take_runs()
        old.undo()
        shop.cluster.node(1).stop()
        shop.cluster.node(1).start()
        wait_until(lambda: get_level() == feature_levels.LEVEL, 60, "the new feature level")
        time.sleep(5)  # simulated
        assert shop.take_runs() == []

    with pytest.MonkeyPatch.context() as old:
        old.setattr(feature_levels, "LEVEL", feature_levels.MIGRATION_RECORDS - 1)
        with open_shop(tmp_path) as shop:
            shop.upgrade = upgrade
            yield shop


@pytest.mark.parametrize(("database", "with_data"), [("url", False), ("external", False), ("url", True)])
def test_an_upgrade_derives_the_migration_record_from_the_history(old_shop, database, with_data):
    shop, shop.database = old_shop, database
    shop.set("--secret", f"URL={EXTERNAL}")
    for version in (1, 2):
        shop.deploy(version)
    shop.run("stack", "rollback", "shop", *("--with-data", "--yes") * with_data)
    shop.upgrade()
    assert shop.count_runs_at_restart() == with_data
    shop.set("--secret", "NAME=other", f"URL={EXTERNAL.replace('db.', 'db2.')}")
    assert shop.take_runs() == [1]


def test_backups_and_clones_from_before_the_upgrade_keep_their_migration_skipped(old_shop):
    shop = old_shop
    shop.init_backups()
    shop.roll_back()
    shop.run("backup", "run", "shop")
    shop.run("stack", "clone", "shop", "staging")
    shop.upgrade()
    assert SKIPPED in shop.run("stack", "restart", "staging")
    shop.run("backup", "restore", "shop", "--yes")
    assert shop.count_runs_at_restart() == 0
    shop.deploy(2)
    assert (shop.take_runs(), shop.count_runs_at_restart()) == ([2], 1)
