"""Tests major PostgreSQL upgrades of a compose project with custom configuration and dependent services."""

import json
import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site
from tests.e2e.managed_postgres import STAY_CONNECTED, open_postgres_site
from tests.hivemind.manual.outside import serve_s3
from tests.support.postgres_images import name_image, why_missing
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(why_missing(15, 18) is not None, reason=why_missing(15, 18) or ""),
]
UPGRADE = ("database", "upgrade", "db", "--image", name_image(18))
REMOVED = "vacuum_defer_cleanup_age"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with open_postgres_site(tmp_path_factory.mktemp("upgrades") / "cluster", 15, 18) as opened:
        yield opened


class Project:
    """A database, a finished migration, and a connected application that restarts after the database."""

    def __init__(self, site: Site, folder: Path) -> None:
        self.site, self.folder, self.name = site, folder, re.sub("[^a-z0-9]", "", folder.name)[-20:]

    def run(self, *arguments: str, status: int = 0) -> str:
        cut = arguments.index("--") if "--" in arguments else len(arguments)
        done = self.site.cluster.cli(1, *arguments[:cut], "-n", self.name, *arguments[cut:], timeout_s=5 * WAIT_S)
        print(f"$ hivemind {' '.join(arguments)}\n{done.stderr}{done.stdout}", flush=True)
        assert done.returncode == status
        return done.stderr + done.stdout

    def deploy(self, *mounts: str, **fields: object) -> None:
        client = {"image": name_image(15), "environment": {"PGHOST": "db", "PGUSER": "postgres", "PGPASSWORD": "x"}}
        services = {
            "db": {
                "image": name_image(15),
                "environment": {"POSTGRES_PASSWORD_FILE": "/run/secrets/password"},
                "secrets": ["password"],
                "volumes": ["data:/var/lib/postgresql/data", *mounts],
                "healthcheck": {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "retries": 60},
                "restart": "always",
                "x-hivemind": {"database": "postgres"},
                **fields,
            },
            "migrate": {
                **client,
                "command": ["psql", "-c", "CREATE TABLE IF NOT EXISTS orders AS SELECT generate_series(1, 40) AS n"],
                "depends_on": {"db": {"condition": "service_healthy"}},
            },
            "web": {
                **client,
                "entrypoint": ["sh", "-c", f"export PGAPPNAME=web; {STAY_CONNECTED}"],
                "depends_on": {
                    "db": {"condition": "service_healthy", "restart": True},
                    "migrate": {"condition": "service_completed_successfully"},
                },
            },
        }
        (self.folder / "password.txt").write_text("x")
        project = {"services": services, "volumes": {"data": {}}, "secrets": {"password": {"file": "password.txt"}}}
        (file := self.folder / "compose.yaml").write_text(json.dumps({"name": self.name, **project}))
        self.run("stack", "deploy", "--file", str(file))
        wait_until(lambda: self.get("/databases/db")["version"], WAIT_S, "the version", poll_s=0.5, errors=NOT_YET)

    def get(self, path: str):
        return self.site.call("GET", f"{path}?namespace={self.name}")

    def ask(self, statement: str) -> str:
        return self.run("exec", "db", "--", "psql", "-U", "postgres", "-Atqc", statement).strip()

    def find_container(self, app: str = "db") -> str:
        containers = self.get("/containers")["containers"]
        running = (each for each in containers if (each["app"], each["status"]) == (app, "running"))
        return next((f"{each['id']} {each['restart_count']}" for each in running), "")

    def wait_for_upgrade(self) -> dict:
        def read() -> dict:
            return self.get("/databases/db")["upgrade"]

        wait_until(lambda: read()["finished_at"], 3 * WAIT_S, lambda: str(read()), poll_s=1)
        print(read())
        return read()

    def wait_served(self, major: int, rows: int = 40) -> None:
        """Wait until the application is connected to that version, with these rows."""
        query = (
            "SELECT DISTINCT current_setting('server_version_num')::int / 10000, (SELECT count(*) FROM orders)"
            " FROM pg_stat_activity WHERE application_name = 'web'"
        )
        wait_until(lambda: self.ask(query) == f"{major}|{rows}", WAIT_S, "web", poll_s=2, errors=(AssertionError,))


@pytest.fixture
def project(site: Site, tmp_path: Path) -> Iterator[Project]:
    yield (made := Project(site, tmp_path))
    made.run("stack", "rm", made.name)


def test_the_upgrade_check_uses_the_config_files_and_arguments_and_changes_no_mount(project: Project) -> None:
    settings = "listen_addresses = '*'\nwal_level = logical\nmaintenance_work_mem = 70MB\n"
    (project.folder / "pg.conf").write_text(f"{settings}{REMOVED} = 0\n")
    command = ["postgres", "-c", "config_file=/etc/pg.conf"]
    project.deploy("./pg.conf:/etc/pg.conf:ro", command=command)
    container = project.find_container()
    assert REMOVED in project.run(*UPGRADE, status=1)
    assert project.find_container() == container

    (project.folder / "pg.conf").write_text(settings)
    project.deploy("./pg.conf:/etc/pg.conf:ro", command=[*command, "-c", f"{REMOVED}=0"])
    assert REMOVED in project.run(*UPGRADE, "--check", status=1)

    (project.folder / "shared").mkdir()
    (project.folder / "shared/pg.conf").write_text(settings)
    script = "echo $$PG_MAJOR >>/shared/starts; exec docker-entrypoint.sh postgres -c config_file=/shared/pg.conf"
    project.deploy("./shared:/shared", entrypoint=["sh", "-c", script])
    project.ask("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
    project.ask("ALTER TABLE orders ADD CHECK (current_setting('maintenance_work_mem') = '70MB')")
    assert "warning: Logical replication slots are dropped: feed." in project.run(*UPGRADE, "--check")
    assert project.run("exec", "db", "--", "cat", "/shared/starts").split() == ["15"]

    # A function that works only with the session's search path fails a load at its first row.
    project.ask("CREATE FUNCTION one() RETURNS int IMMUTABLE RETURN 1")
    project.ask("CREATE FUNCTION two() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN one(); END'")
    project.ask("ALTER TABLE orders ADD CONSTRAINT fragile CHECK (two() = 1)")
    assert "function one() does not exist" in project.run(*UPGRADE, "--check", status=1)
    project.ask("ALTER TABLE orders DROP CONSTRAINT fragile")

    assert project.run(*UPGRADE).count("slots are dropped: feed") == 1
    project.wait_served(18)
    assert not [each for host in project.site.cluster.lab.hosts for each in host.docker("ps", "-aqf", "name=bench-")]


def test_a_version_that_does_not_start_is_rolled_back_without_a_client(project: Project) -> None:
    """The fault needs a network, so no rehearsal finds it."""
    fault = '[ $$PG_MAJOR = 18 ] && [ -e /sys/class/net/eth0 ] && echo "FATAL: no luck" && exit 1'
    project.deploy(entrypoint=["sh", "-c", f"{fault}; exec docker-entrypoint.sh postgres"])
    project.run(*UPGRADE, "--detach")
    upgrade = project.wait_for_upgrade()
    assert upgrade["stage"] == "failed"
    assert re.search("did not start.*FATAL: no luck.*Rolled back to version 15", upgrade["message"]), upgrade
    project.wait_served(15)
    assert project.get("/apps/db")["image"] == name_image(15)
    wait_until(lambda: project.get("/databases/db")["protection"] == "synchronous", WAIT_S, "a standby", poll_s=1)


def test_a_version_that_may_have_commits_is_not_rolled_back(project: Project) -> None:
    check = "[ $$PG_MAJOR = 15 ] && pg_isready -h 127.0.0.1"
    project.deploy(healthcheck={"test": check, "interval": "1s", "retries": 20})
    project.run(*UPGRADE, "--detach")
    upgrade = project.wait_for_upgrade()
    assert (upgrade["stage"], "hivemind database undo db" in upgrade["warnings"][0]) == ("completed", True)
    project.run("database", "undo", "db")
    project.wait_served(15)


def test_a_service_that_needs_its_network_is_upgraded_with_a_warning(project: Project) -> None:
    project.deploy(entrypoint=["sh", "-c", "ls /sys/class/net/eth0 && exec docker-entrypoint.sh postgres"])
    assert "arguments and files were not checked" in project.run(*UPGRADE)
    project.wait_served(18)


def test_every_operation_that_stops_the_database_works_with_dependents(project: Project, site: Site) -> None:
    project.deploy()
    project.wait_served(15)
    with serve_s3(site.cluster.lab.place.observer) as store:
        target = ["--s3-bucket", "backups", "--s3-endpoint", store, "--s3-access-key-id", "id"]
        target += ["--s3-secret-key-file", str(project.folder / "password.txt")]
        project.run(
            "volume", "backup-schedule", "create", "nightly", "--volume", "data", "--schedule", "@daily", *target
        )
        wait_until(lambda: project.get("/databases/db/restore-ranges")["ranges"], WAIT_S, "a base backup", poll_s=1)
        project.run("volume", "snapshot", "data", "monday")
        project.run("volume", "backup", "data", backup := str(project.folder / "data.tar.zst"))
        project.ask("CREATE DATABASE other")
        project.ask("SELECT pg_create_physical_replication_slot('standby')")
        time.sleep(1)  # The ranges begin at a whole second.
        before = datetime.now(UTC).isoformat()
        project.ask("DROP DATABASE other")
        project.ask("DELETE FROM orders")

        def restart_web(*command: str) -> str:
            web, output = project.find_container("web"), project.run(*command)
            wait_until(lambda: project.find_container("web") not in ("", web), WAIT_S, "web's restart", poll_s=1)
            return output

        assert "slots are dropped: 'standby'" in restart_web("database", "restore", "db", "--to", before, "--replace")
        project.wait_served(15)
        project.run("exec", "db", "--", "psql", "-U", "postgres", "-d", "other", "-c", "SELECT")
        restart_web("database", "undo", "db")
        project.wait_served(15, rows=0)

        for restore in (
            ("volume", "rollback", "data", "monday"),
            ("volume", "restore", "data", backup),
        ):
            project.run("stop", "db")
            project.run(*restore)
            project.run("start", "db")
            project.wait_served(15)
            project.ask("DELETE FROM orders")

        present = project.get("/databases/db")["node_id"]
        project.run("volume", "move", "data", next(each.name for each in site.cluster.nodes if each.name != present))
        project.wait_served(15, rows=0)
        restart_web(*UPGRADE)
        project.wait_served(18, rows=0)
        restart_web("database", "undo", "db")
        project.wait_served(15, rows=0)

    project.run("run", "--name", "reader", "-d", "-v", "data:/data:ro", "--", name_image(15), "sleep", "600")
    container = project.find_container()
    assert "is also mounted by reader" in project.run(*UPGRADE, status=1)
    assert project.find_container() == container
