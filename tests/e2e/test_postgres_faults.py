"""Tests two major versions of managed PostgreSQL (`database: postgres`) under constant writes and injected faults.

After each fault, `Load.settle` checks that no acknowledged row is lost, and that two writers never answered. `-s` shows
the figures. HIVEMIND_POWER_CUTS, HIVEMIND_RESTORES and HIVEMIND_UPGRADE_MB set the sizes.
"""

import os
import random
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

import pytest

from scripts.drill.database import ApiFailed
from tests.e2e import test_volume_copy_faults as faults
from tests.e2e.copied_databases import NOT_YET, WAIT_S, Load, Site
from tests.e2e.managed_postgres import Postgres, describe_s3, open_postgres_site, start_postgres
from tests.hivemind.manual.outside import serve_s3
from tests.support.postgres_images import name_image, why_missing
from tests.support.waiting import wait_until

POWER_CUTS = int(os.environ.get("HIVEMIND_POWER_CUTS", "30"))
RESTORES = int(os.environ.get("HIVEMIND_RESTORES", "20"))
UPGRADE_MB = int(os.environ.get("HIVEMIND_UPGRADE_MB", "1000"))
MAJORS = (14, 18)

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(why_missing(*MAJORS) is not None, reason=why_missing(*MAJORS) or ""),
    pytest.mark.timeout(1800 + 300 * POWER_CUTS),
]
Pair = tuple[Postgres, Load]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with open_postgres_site(tmp_path / "cluster", *MAJORS) as opened:
        yield opened


def start_both(site: Site, node: int = 2, **fields) -> list[Pair]:
    pairs = [start_postgres(site, major, node=node, **fields) for major in MAJORS]
    move_all_to_node(site, pairs, node)
    return pairs


def move_all_to_node(site: Site, pairs: list[Pair], node: int) -> None:
    faults.move_all_to_node(site, [load for _, load in pairs], node)
    for database, _ in pairs:
        assert database.wait_synchronous()[0] == node


def settle(pairs: list[Pair], what: str, *, but: int | None = None, **options) -> list:
    for _, load in pairs:
        load.wait_rows(but=but)
    outcomes = [load.settle(what, **options) for _, load in pairs]
    for database, _ in pairs:
        database.check_all()
    return outcomes


def delete_retained_data(pairs: list[Pair]) -> None:
    for database, _ in pairs:
        for copy in database.list_kept_copies():
            database.call("DELETE", f"/kept-copies/{copy['id']}")


def test_power_cuts_cause_a_failover_without_lost_commits(site: Site) -> None:
    """Every other writer is the leader. With three copies, the third machine confirms while one is off."""
    cluster, pairs, gaps = site.cluster, start_both(site, copies=3), []
    for number in range(POWER_CUTS):
        leader, present = cluster.leader(site.door), site.find_container(pairs[0][0])[0]
        writer = leader if number % 2 else next(each for each in (present, *cluster.numbers) if each != leader)
        move_all_to_node(site, pairs, writer)
        site.cut_power(writer)
        role = "leader" if writer == leader else "follower"
        outcomes = settle(pairs, f"power cut {number + 1} of the {role}", but=writer, died=True)
        assert all(outcome.failover for outcome in outcomes)
        gaps += [outcome.tally.gap_s for outcome in outcomes]
        site.power_on(writer)
        delete_retained_data(pairs)
    print(f"{len(gaps)} failovers: commits again after {median(gaps):.1f} s at the median, {max(gaps):.1f} s at most")


def test_surviving_writers_are_fenced(site: Site) -> None:
    pairs = start_both(site)
    kinds: list[Callable[[Site, int], Callable[[], None]]] = [
        faults.partition,
        faults.freeze_daemon,
        faults.freeze_host,
    ]
    for fault in (*kinds, faults.kill_daemon):
        writer = site.cluster.leader(site.door) if fault is faults.partition else site.find_container(pairs[0][0])[0]
        move_all_to_node(site, pairs, writer)
        site.away.add(writer)
        repair = fault(site, writer)
        for _, load in pairs:
            load.wait_rows(but=writer)
        repair()
        site.wait_all_nodes_ready()
        assert all(outcome.failover for outcome in settle(pairs, fault.__name__))


def test_commits_continue_while_daemons_restart(site: Site) -> None:
    """The same receiver confirms them throughout."""
    database, load = start_postgres(site, 18)
    writer, confirmer = database.wait_synchronous()
    receivers = site.cluster.node(confirmer).host.pids("pg_receivewal")
    for node in map(site.cluster.node, (confirmer, writer)):
        node.sigterm()
        load.wait_rows(30)
        node.start()
        site.wait_all_nodes_ready()
        assert database.wait_synchronous() == (writer, confirmer)
        assert load.settle("restart of a daemon").failover is None
    assert site.cluster.node(confirmer).host.pids("pg_receivewal") == receivers != []


def test_losing_the_synchronous_standby_degrades_or_blocks_as_configured(site: Site) -> None:
    """One database goes on alone, and the other one waits."""
    alone, waiting = start_postgres(site, 14), start_postgres(site, 18, without_copy="wait")
    confirmer = alone[0].wait_synchronous()[1]
    if waiting[0].wait_synchronous()[1] != confirmer:
        # Its present writer then has the copy.
        for number in (confirmer, 2):
            waiting[0].call("POST", "/volumes/data/move", {"node": site.cluster.node(number).name})
    assert waiting[0].wait_synchronous() == (2, confirmer)

    site.cut_power(confirmer)
    off_s = time.time()
    alone[0].wait_for(protection="alone")
    for database, _ in (alone, waiting):
        database.wait_alert("commits-unconfirmed")
    assert waiting[0].read()["protection"] == "waiting"
    assert not [ack for ack in waiting[1].writers.acks if ack.sent_s > off_s]
    assert not alone[0].read_replication()["auto_failover"]
    assert alone[0].ask("SELECT count(*) FROM pg_replication_slots") == ["0"]
    alone[1].wait_rows()
    alone[1].settle("loss of the confirming machine")

    site.power_on(confirmer)
    for database, _ in (alone, waiting):
        database.wait_synchronous()
        database.wait_alert("commits-unconfirmed", is_raised=False)
    assert not any(outcome.failover for outcome in settle([alone, waiting], "its return"))


@pytest.mark.parametrize("between_s", [1, 12])
def test_losing_both_machines_in_quick_succession_loses_no_confirmed_commit(site: Site, between_s: float) -> None:
    """The confirming one returns first. It takes over only if the writer has committed nothing without it."""
    database, load = start_postgres(site, 18)
    writer, confirmer = database.wait_synchronous()
    load.wait_rows()
    site.cut_power(confirmer)
    off_s = time.time()
    time.sleep(between_s)  # The length of the fault.
    site.cut_power(writer)
    has_gone_alone = any(ack.sent_s > off_s for ack in load.writers.acks)
    assert has_gone_alone == (between_s > 5)
    site.boot(confirmer)
    site.away = {writer}
    if not has_gone_alone:
        settle([(database, load)], "both machines", but=writer, died=True)
        return

    def read_problem() -> str:
        return (database.read_replication()["pending_failover"] or {}).get("problem", "")

    wait_until(lambda: "all commits" in read_problem(), WAIT_S, database.describe, poll_s=0.5, errors=NOT_YET)
    database.call("POST", "/volumes/data/promote")
    load.wait_rows(but=writer)
    # A person's promotion gets all that the copy had confirmed.
    confirmed = {ack.number for ack in load.writers.acks if ack.answered_s < off_s}
    assert not confirmed - database.read_numbers(site.address)
    database.check_all()


def test_point_in_time_recovery_to_random_times_works_also_in_a_new_cluster(tmp_path: Path) -> None:
    draw = random.Random(int(os.environ.get("HIVEMIND_RESTORES_SEED", "1")))
    objects: dict[str, bytes] = {}
    with open_postgres_site(tmp_path / "old", *MAJORS) as site, serve_s3(site.cluster.lab.place.observer) as store:
        pairs = start_both(site, copies=3)
        for database, _ in pairs:
            database.schedule(describe_s3(store), keep={"count": 5})
            database.wait_archived(0)
        first_s = max(database.list_ranges()[0][0] for database, _ in pairs)
        for number in range(3):
            writer = site.find_container(pairs[0][0])[0]
            move_all_to_node(site, pairs, writer)
            for database, _ in pairs:
                # This WAL spans several files.
                database.ask(f"CREATE TABLE filler{number} AS SELECT generate_series(1, 400000)")
            site.cut_power(writer)
            settle(pairs, "power cut", but=writer, died=True)
            site.power_on(writer)
            for database, _ in pairs[: number + 1 if number < 2 else 0]:
                database.call("POST", "/backup-schedules/nightly/run")
        move_all_to_node(site, pairs, site.find_container(pairs[0][0])[0] % 3 + 1)
        last_s = time.time()
        times = [(pairs[number % 2], float(draw.randint(int(first_s), int(last_s)))) for number in range(RESTORES)]
        for (database, load), at_s in times[: RESTORES // 2]:
            database.check_restored(at_s, load.writers.acks)
        for database, _ in pairs:
            database.wait_archived(last_s)
            assert len(database.list_ranges()) == 1
            assert "archive-gap" not in database.list_alerts()
        objects = read_bucket(store)

    assert not any(b"xxxxxxxxxxxxxxxx" in data for data in objects.values())
    with (
        open_postgres_site(tmp_path / "new", *MAJORS) as site,
        serve_s3(site.cluster.lab.place.observer, keeps_objects=True) as store,
    ):
        write_bucket(store, objects)
        successors = {}
        for major, (lost, _) in zip(MAJORS, pairs, strict=True):
            successors[lost] = database = Postgres(site, major, site.take_port())
            database.namespace, database.password = lost.namespace, lost.password
            site.deploy(database, node=1)
            database.wait_for(version=major)
            database.schedule(describe_s3(store), keep={"count": 1})
        for (lost, load), at_s in times[RESTORES // 2 :]:
            successors[lost].check_restored(at_s, load.writers.acks)
        for lost, load in pairs:
            database = successors[lost]
            database.restore(database.list_ranges()[0][1], replace=True)
            due = {ack.number for ack in load.writers.acks if ack.answered_s <= last_s}
            has_all = lambda: due <= database.read_numbers(site.address)  # noqa: B023, E731
            wait_until(has_all, WAIT_S, database.describe, poll_s=0.5, errors=NOT_YET)
            database.wait_synchronous()
            database.check_all()
        assert objects.keys() <= read_bucket(store).keys()


def open_bucket(url: str):
    import boto3

    login = {"aws_access_key_id": "id", "aws_secret_access_key": "secret"}
    return boto3.resource("s3", endpoint_url=url, region_name="us-east-1", **login).Bucket("backups")


def read_bucket(url: str) -> dict[str, bytes]:
    return {each.key: each.get()["Body"].read() for each in open_bucket(url).objects.all()}


def write_bucket(url: str, objects: dict[str, bytes]) -> None:
    bucket = open_bucket(url)
    for key, data in objects.items():
        bucket.put_object(Key=key, Body=data)


def test_an_unreachable_target_never_fills_the_volume(site: Site) -> None:
    """The gap is announced, and the archive goes on with a new base backup."""
    database = Postgres(site, 18, site.take_port())
    site.deploy(database, node=2, pooled=True)
    database.wait_for(protection="none")
    database.ask("ALTER SYSTEM SET max_slot_wal_keep_size = '32MB'")
    database.ask("SELECT pg_reload_conf()")
    host = site.cluster.node(2).host
    host.exec("mkdir", "/run/backups")
    database.schedule({"type": "directory", "path": "/run/backups"})
    database.wait_archived(0)

    host.exec("mv", "/run/backups", "/run/away")
    for number in range(6):
        database.ask(f"CREATE TABLE filler{number} AS SELECT generate_series(1, 400000); SELECT pg_switch_wal()")
        database.ask("CHECKPOINT")
    database.wait_alert("archive-late")
    within_s = time.time() - 100
    host.exec("mv", "/run/away", "/run/backups")
    database.wait_alert("archive-gap")
    wait_until(lambda: len(database.list_ranges()) == 2, WAIT_S, database.describe, poll_s=0.5)
    database.wait_alert("archive-late", is_raised=False)
    with pytest.raises(ApiFailed, match="cannot restore"):
        database.restore(within_s)
    assert database.query_restored(time.time(), "SELECT count(*) FROM filler5") == ["400000"]


def test_a_clone_starts_independently_and_a_wrong_image_is_stopped(site: Site) -> None:
    """A clone does not wait for the receiver of its origin. A tag that names no version is stopped by the node."""
    database, load = start_postgres(site, 14)
    database.wait_synchronous()
    database.call("POST", "/volumes/data/clone", {"name": "clone"})
    mount = {"name": "clone", "mount_path": database.data_path}
    database.call("POST", "/deploy", {"name": "clone", "image": name_image(14), "volumes": [mount]})
    insert = "psql", "-U", "postgres", "-c", "INSERT INTO numbers VALUES (0)"
    wait_until(lambda: database.run("clone", *insert).returncode == 0, WAIT_S, database.describe, poll_s=0.5)

    for host in site.cluster.lab.hosts:
        host.exec("docker", "tag", name_image(18), "own-postgres:local")
    spec = database.read_spec()
    spec["image"], spec["volumes"][0]["mount_path"] = "own-postgres:local", "/var/lib/postgresql"
    path = f"/deployments/{database.call('PUT', '/apps/db', spec)['deployment_id']}"
    wait_until(lambda: database.call("GET", path)["status"] == "rolled_back", 2 * WAIT_S, database.describe, poll_s=0.5)
    assert "hivemind database upgrade db" in str(database.call("GET", path))
    load.wait_rows()
    load.settle("a wrong image")


def test_a_gigabyte_database_is_upgraded_and_rolled_back(site: Site) -> None:
    database = Postgres(site, 14, site.take_port())
    site.deploy(database, node=2)
    database.wait_synchronous()
    for start in range(0, UPGRADE_MB * 4000, 400_000):
        rows = f"SELECT n, repeat(md5(n::text), 6) FROM generate_series({start}, {start + 399_999}) n"
        database.ask(f"INSERT INTO numbers {rows}")
    database.ask("CREATE DATABASE other")
    (size,) = database.ask("SELECT pg_size_pretty(pg_database_size('postgres'))")
    contents = "SELECT count(*) || ' ' || sum(hashtext(filler)) FROM numbers; SELECT count(*) FROM pg_database"
    before = database.ask(contents)

    # A view of a column that later versions lack.
    database.ask("CREATE VIEW old AS SELECT datlastsysoid FROM pg_database")
    result = database.upgrade(18)
    assert (result["stage"], "datlastsysoid" in result["message"]) == ("failed", True), result
    assert site.find_container(database)[1]["restart_count"] == 0
    database.ask("DROP VIEW old")
    assert database.upgrade(18, check=True)["stage"] == "checked"

    began_s = time.monotonic()
    assert database.upgrade(18)["stage"] == "completed"
    assert database.ask(f"SELECT current_setting('server_version_num')::int / 10000; {contents}") == ["18", *before]
    upgraded_s = time.monotonic()
    database.check_all()
    database.wait_synchronous()

    back_s = time.monotonic()
    database.call("POST", "/volumes/data/undo")
    wait_until(lambda: database.ask("SHOW server_version")[0].startswith("14"), WAIT_S, database.describe)
    print(f"{size}: upgraded in {upgraded_s - began_s:.0f} s, back in {time.monotonic() - back_s:.0f} s")
    assert database.ask(contents) == before
    assert [each["reason"] for each in database.list_kept_copies()] == ["the data from before an undo"]
