"""Tests PostgreSQL failover without lost commits, point-in-time recovery and major upgrades.

The soaks in test_postgres_faults.py have the other faults, versions and sizes.
"""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from consensus.model.volume_copies import is_pooled
from scripts.drill.database import ApiFailed
from tests.e2e.copied_databases import WAIT_S, Site
from tests.e2e.managed_postgres import Postgres, describe_s3, open_postgres_site, start_postgres
from tests.hivemind.manual.outside import serve_s3
from tests.support.cli import command_line
from tests.support.postgres_images import name_image, why_missing
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.skipif(why_missing(15, 18) is not None, reason=why_missing(15, 18) or ""),
    pytest.mark.timeout(900),
]

WITH_INIT_FOLDER = f"""
name: init
services:
  db:
    image: {name_image(18)}
    environment: {{POSTGRES_PASSWORD: change-me}}
    volumes: ["data:/var/lib/postgresql", "./init:/docker-entrypoint-initdb.d"]
    healthcheck: {{test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 10m}}
    x-hivemind: {{database: postgres}}
volumes:
  data:
"""
INIT_SCRIPT = """
psql -U postgres -c 'CREATE TABLE customers (n int)'
until [ -e /tmp/continue ]; do sleep 0.2; done
psql -U postgres -c 'CREATE TABLE orders (n int)'
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with open_postgres_site(tmp_path / "cluster", 15, 18) as opened:
        yield opened


@pytest.mark.guarantee
def test_no_commit_is_lost_and_point_in_time_recovery_works(site: Site) -> None:
    database, load = start_postgres(site, 18)
    with serve_s3(site.cluster.lab.place.observer) as store:
        database.wait_for(version=18)
        database.schedule(describe_s3(store))
        writer, confirmer = database.wait_synchronous()
        database.wait_archived(0)
        load.wait_rows(200)

        site.cut_power(writer)
        assert load.wait_rows(but=writer) == confirmer
        outcome = load.settle("power cut", died=True)
        assert outcome.failover
        assert outcome.failover["lossless_databases"] == ["db"]
        database.check_all()
        assert database.wait_for(protection="alone")["confirmed_by"] is None

        # The old writer has not archived its last seconds.
        acks = list(load.writers.acks)
        last_s = max(ack.answered_s for ack in acks if ack.node == site.cluster.node(writer).name)
        for at_s in (last_s - 0.5, acks[-20].answered_s):
            database.check_restored(at_s, acks)
        assert len(database.list_ranges()) == 1
        assert "archive-gap" not in database.list_alerts()

        database.ask("CREATE TABLE orders AS SELECT 42 AS n")
        before_s = time.time()
        database.ask("DROP TABLE orders")
        database.restore(before_s, replace=True)
        wait_until(lambda: database.ask("SELECT to_regclass('orders') IS NOT NULL") == ["t"], WAIT_S, "the table")
        database.call("POST", "/volumes/data/undo")
        wait_until(lambda: database.ask("SELECT to_regclass('orders') IS NULL") == ["t"], WAIT_S, "the undo")


def check_initialization(site: Site, folder: Path) -> None:
    """Neither the move of its folder into the pool nor a drain interrupts an init script."""
    cluster, run = site.cluster, command_line(site.cluster, 1)
    (folder / "init").mkdir()
    (folder / "init/import.sh").write_text(INIT_SCRIPT)
    (folder / "compose.yaml").write_text(WITH_INIT_FOLDER)
    done = run("stack", "deploy", "-f", str(folder / "compose.yaml"), "--detach")
    assert done.exit_code == 0, done.output

    def find(health: str) -> dict[str, Any]:
        def read() -> dict[str, Any] | None:
            containers = site.call("GET", "/containers?namespace=init")["containers"]
            return next((each for each in containers if each["health"]["status"] == health), None)

        return wait_until(read, WAIT_S, f"a container that is {health}", poll_s=0.3)

    def execute(container: dict[str, Any], *command: str) -> str:
        done = cluster.cli(1, "container", "exec", container["id"], "--", *command)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    first = find("starting")
    mounts = cluster.node(cluster.number_of(first["node_id"])).inspect(first["engine_id"])["Mounts"]
    pooled = {each["Destination"] for each in mounts if is_pooled(each.get("Name", ""))}
    assert pooled == {"/var/lib/postgresql", "/docker-entrypoint-initdb.d"}
    hostname, node = execute(first, "cat", "/etc/hostname"), first["node_id"]
    assert run("node", "drain", node).exit_code == 0
    wait_until(lambda: "has never been ready" in str(site.call("GET", f"/nodes/{node}")), WAIT_S, "the waiting drain")
    execute(first, "touch", "/tmp/continue")
    assert run("node", "drain", node, "--wait").exit_code == 0
    moved = find("healthy")
    assert moved["node_id"] != node
    assert execute(moved, "psql", "-U", "postgres", "-Atc", "SELECT count(*) FROM customers, orders") == "0"
    assert execute(moved, "cat", "/etc/hostname") == hostname


def test_a_major_upgrade_is_rolled_back_and_the_database_becomes_unmanaged_again(site: Site, tmp_path: Path) -> None:
    database = Postgres(site, 15, site.take_port())
    site.deploy(database, node=2)
    database.wait_connected()
    database.wait_synchronous()
    database.ask("INSERT INTO numbers SELECT generate_series(1, 1000); CREATE ROLE reader LOGIN PASSWORD 'x'")
    database.ask("ALTER SYSTEM SET work_mem = '7MB'")
    count = "SELECT current_setting('server_version_num')::int / 10000 || ' ' || count(*) FROM numbers"

    with pytest.raises(ApiFailed, match=f"hivemind database upgrade db .*--image {name_image(18)}"):
        database.call("PUT", "/apps/db", {**database.read_spec(), "image": name_image(18)})
    result = database.upgrade(18)
    assert result["stage"] == "completed", result
    assert database.ask(count) == ["18 1000"]
    assert database.ask("SHOW work_mem; SELECT rolname FROM pg_roles WHERE rolname = 'reader'") == ["7MB", "reader"]
    database.wait_synchronous()

    database.call("POST", "/volumes/data/undo")
    wait_until(lambda: database.ask(count) == ["15 1000"], WAIT_S, "the old version")
    database.wait_synchronous()

    spec = database.read_spec()
    assert spec.pop("database") == "postgres"
    database.call("PUT", "/apps/db", spec)
    wait_until(lambda: not site.call("GET", "/databases")["databases"], WAIT_S, "the end of the database")
    database.ask("INSERT INTO numbers VALUES (0)")
    left = "SELECT slot_name FROM pg_replication_slots; SELECT rolname FROM pg_roles WHERE rolname ~ 'hivemind'"
    assert not database.ask(f"{left}; SELECT name FROM pg_file_settings WHERE name ~ 'standby|slot'")
    wait_until(lambda: not any(host.pids("pg_receivewal") for host in site.cluster.lab.hosts), WAIT_S, "no receiver")

    # Here, to share the cluster.
    check_initialization(site, tmp_path)
