"""Tests that a custom PostgreSQL configuration neither blocks nor loses commits, on real hosts under constant writes.

tests/runtime/databases/test_guarantees.py has every setting and layout, against a server without a cluster.
"""

from collections.abc import Iterator
from typing import Any

import pytest

from scripts.drill.database import ApiFailed
from tests.e2e.copied_databases import NOT_YET, WAIT_S, Load
from tests.e2e.managed_postgres import Postgres, open_postgres_site, start_postgres
from tests.support.postgres_images import why_missing
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(why_missing(15) is not None, reason=why_missing(15) or ""),
]
Pair = tuple[Postgres, Load]
UNCONFIRMED = "commits-unconfirmed"


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with open_postgres_site(tmp_path_factory.mktemp("site") / "cluster", 15) as site:
        yield start_postgres(site, 15, env={"POSTGRES_INITDB_ARGS": "--data-checksums --auth=scram-sha-256"})


@pytest.fixture
def pair(started: Pair) -> Pair:
    started[0].wait_synchronous()
    started[0].wait_connected()
    return started


def wait_cause(database: Postgres, kind: str, cause: str) -> None:
    def has_come() -> bool:
        return cause in database.list_alerts().get(kind, "")

    wait_until(
        has_come, WAIT_S, lambda: f"{database.list_alerts()} of {database.describe()}", poll_s=0.5, errors=NOT_YET
    )


def deploy(database: Postgres, spec: dict[str, Any]) -> None:
    """Return as soon as the next server answers."""
    began = "SELECT pg_postmaster_start_time()"
    before = database.ask(began)
    wait_until(lambda: database.call("PUT", "/apps/db", spec), WAIT_S, database.describe, poll_s=1, errors=NOT_YET)
    wait_until(lambda: database.ask(began) != before, WAIT_S, database.describe)


def check_no_failover(database: Postgres, load: Load) -> None:
    """The loss of the writer's machine waits for a person, and its return loses nothing."""
    site, writer = database.site, database.site.cluster.number_of(database.read()["node_id"])
    assert not database.read_replication()["auto_failover"]
    load.wait_rows(30)
    site.cut_power(writer)

    def is_waiting() -> bool:
        return "all commits" in (database.read_replication()["pending_failover"] or {}).get("problem", "")

    wait_until(is_waiting, WAIT_S, database.describe, poll_s=0.5, errors=NOT_YET)
    site.power_on(writer)
    load.wait_rows(30)
    assert load.settle("power cut without a confirmation", died=True).failover is None


def test_a_rotated_password_is_announced_and_blocks_no_commit(pair: Pair) -> None:
    database, load = pair
    first, database.password = database.password, "rotated"
    psql = "sh", "-c", 'PGPASSWORD=$POSTGRES_PASSWORD psql -U postgres -c "$0"'
    assert database.run("db", *psql, "ALTER ROLE postgres PASSWORD 'rotated'").returncode == 0
    wait_cause(database, "database-at-risk", "password authentication failed")
    assert database.read()["protection"] == "synchronous"

    before = database.site.find_container(database)[1]["id"]
    database.site.cluster.cli(database.site.door, "restart", "db", "-n", database.namespace).check_returncode()
    wait_until(lambda: database.site.find_container(database)[1]["id"] != before, WAIT_S, database.describe, poll_s=0.3)
    load.wait_rows()
    assert "password authentication failed" in database.wait_for(protection="alone", confirmed_by=None)["message"]
    wait_cause(database, UNCONFIRMED, "password authentication failed")
    assert not database.read_replication()["auto_failover"]

    database.ask(f"ALTER ROLE postgres PASSWORD '{first}'")
    database.password = first
    database.wait_synchronous()
    for kind in (UNCONFIRMED, "database-at-risk"):
        database.wait_alert(kind, is_raised=False)
    load.settle("a rotated password")


def test_a_lossless_failover_is_reported_as_such(pair: Pair) -> None:
    database, load = pair
    site, (writer, confirmer) = database.site, database.wait_synchronous()
    load.wait_rows()
    site.cut_power(writer)
    assert load.wait_rows(but=writer) == confirmer
    assert load.settle("power cut", died=True).failover["lossless_databases"] == ["db"]
    shown = site.cluster.cli(site.door, "volume", "info", "data", "-n", database.namespace).stdout
    assert "database db lost no acknowledged commit" in shown
    assert "writes were lost" not in shown
    site.power_on(writer)


def test_a_server_without_wal_senders_is_never_failed_over(pair: Pair) -> None:
    database, load = pair
    spec = database.read_spec()
    options = [*spec["args"], "-c", "max_wal_senders=0"]
    with pytest.raises(ApiFailed, match="wal_level=minimal"):
        database.call("PUT", "/apps/db", {**spec, "args": [*options, "-c", "wal_level=minimal"]})
    deploy(database, {**spec, "args": options})
    check_no_failover(database, load)
    wait_cause(database, UNCONFIRMED, "max_wal_senders is '0' on the command line")
    deploy(database, spec)


def test_a_second_volume_at_pg_wal_is_never_failed_over(pair: Pair) -> None:
    """The database stays like this."""
    database, load = pair
    spec, wal = database.read_spec(), f"{database.data_path}/pg_wal"
    mounts = [{"name": "wal", "mount_path": wal}, {"name": "data", "mount_path": "/before", "read_only": True}]
    script = f'[ -e {wal}/archive_status ] || cp -a /before/pg_wal/. {wal}; exec docker-entrypoint.sh "$@"'
    changes = {"volumes": [*spec["volumes"], *mounts], "args": ["sh", "-c", script, "sh", *spec["args"]]}
    deploy(database, {**spec, **changes})
    wait_cause(database, UNCONFIRMED, "pg_wal in its data directory is a separate mount")
    assert database.read()["protection"] == "alone"
    wait_until(lambda: database.read_replication()["ready"] == 2, WAIT_S, database.describe, poll_s=0.5)
    check_no_failover(database, load)
