"""Tests PostgreSQL and SQLite on replicated volumes under constant writes and faults. `-s` shows the measurements.

After each fault, `Load.settle` checks that the databases are sound, that no more is lost than was reported, and that
two writers never answered.
"""

import os
import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median

import pytest

from tests.e2e.copied_databases import NOT_YET, WAIT_S, Load, Outcome, Site, fill, open_site, why_no_databases
from tests.support.waiting import wait_until

POWER_CUTS = int(os.environ.get("HIVEMIND_POWER_CUTS", "20"))
DRAIN_MB = int(os.environ.get("HIVEMIND_DRAIN_MB", "5000"))
MB = 1_000_000

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(why_no_databases() is not None, reason=why_no_databases() or ""),
    pytest.mark.timeout(1800 + 300 * POWER_CUTS),
]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path / "cluster") as opened:
        yield opened


def start_both(site: Site, node: int = 2) -> list[Load]:
    loads = [site.start(database, node=node, copies=2) for database in (site.make_postgres(), site.make_sqlite())]
    move_all_to_node(site, loads, node)
    return loads


def move_all_to_node(site: Site, loads: list[Load], node: int) -> None:
    """Move all databases to one node, and wait until they are protected there."""
    name = site.cluster.node(node).name
    moved = [load for load in loads if site.wait_protected(load.database)["writer"] != name]
    for load in moved:
        load.database.call("POST", "/volumes/data/move", {"node": name})
    for load in loads:
        site.wait_protected(load.database, node)
        assert load.wait_rows() == node
        assert load.start_local_client() == node
    for load in moved:
        assert load.settle("  move").failover is None


def find_replica_node(site: Site, load: Load) -> int:
    (copy,) = (each for each in site.wait_protected(load.database)["copies"] if each["role"] == "copy")
    return site.cluster.number_of(copy["node_id"])


def write_random(file: Path, size_mb: int) -> None:
    with file.open("wb") as written:
        for number in range(size_mb):
            written.write(os.urandom(MB))
            if number % 50 == 49:
                os.fsync(written.fileno())


def test_power_cuts_cause_a_failover_and_an_incremental_resync(site: Site) -> None:
    """Every other writer is the leader. It returns as a copy by an increment, and its newer data is kept."""
    cluster, loads = site.cluster, start_both(site)
    outcomes: dict[str, list[Outcome]] = {load.name: [] for load in loads}
    for number in range(POWER_CUTS):
        leader, present = cluster.leader(site.door), site.find_container(loads[0].database)[0]
        followers = [each for each in (present, *cluster.numbers) if each != leader]
        writer = leader if number % 2 else followers[0]
        move_all_to_node(site, loads, writer)
        logged = {node.number: len(node.log.read_text()) for node in cluster.nodes}

        site.cut_power(writer)
        for load in loads:
            load.wait_rows(but=writer)
        for load in loads:
            outcome = load.settle(
                f"power cut {number + 1} of the {'leader' if writer == leader else 'follower'}", died=True
            )
            assert outcome.failover
            outcomes[load.name].append(outcome)

        site.power_on(writer)
        for load in loads:
            assert find_replica_node(site, load) == writer
            check_retained_data(site, load, writer)
        news = "".join(node.log.read_text()[logged[node.number] :] for node in cluster.nodes)
        first_rounds = [
            line for line in news.splitlines() if "copy_current" in line and cluster.node(writer).name in line
        ]
        assert len(first_rounds) >= len(loads)
        assert all(re.search(r"full\W+false", line, re.IGNORECASE) for line in first_rounds), first_rounds
    for name, found in outcomes.items():
        figures = {
            "gap": [each.tally.gap_s for each in found],
            "lost": [each.tally.lost_s for each in found],
            "reported lag": [each.failover["lag_s"] for each in found],
        }
        print(name, "; ".join(f"{what}: median {median(s):.1f} s, most {max(s):.1f} s" for what, s in figures.items()))


def check_retained_data(site: Site, load: Load, former: int) -> None:
    """Check that the former writer has reported its data as a kept copy, and delete that."""

    def list_reported() -> list[dict]:
        return [copy for copy in load.database.list_kept_copies() if copy["files"]]

    (kept,) = wait_until(list_reported, WAIT_S, "the report of the kept copy", poll_s=0.5, errors=NOT_YET)
    assert kept["node_id"] == site.cluster.node(former).name
    load.database.call("DELETE", f"/kept-copies/{kept['id']}")


def partition(site: Site, writer: int) -> Callable[[], None]:
    site.cluster.lab.partition([writer], set(site.cluster.numbers) - {writer})
    return site.cluster.lab.unpartition


def partition_without_firewall(site: Site, writer: int) -> Callable[[], None]:
    """The daemon is frozen, so nothing puts the host's packet rules back."""
    node = site.cluster.node(writer)
    node.sigstop()
    node.host.reload_firewall()
    heal = partition(site, writer)

    def repair() -> None:
        heal()
        node.sigcont()

    return repair


def freeze_host(site: Site, writer: int) -> Callable[[], None]:
    site.cluster.node(writer).host.pause("host")
    return site.cluster.node(writer).host.resume


def freeze_daemon(site: Site, writer: int) -> Callable[[], None]:
    site.cluster.node(writer).sigstop()
    return site.cluster.node(writer).sigcont


def kill_daemon(site: Site, writer: int) -> Callable[[], None]:
    site.cluster.node(writer).kill9()
    return site.cluster.node(writer).start


@pytest.mark.parametrize("fault", [partition, partition_without_firewall, freeze_host, freeze_daemon, kill_daemon])
def test_a_surviving_writer_is_fenced(site: Site, fault: Callable[[Site, int], Callable[[], None]]) -> None:
    """The old containers still run, and clients on their host keep trying them, also while the node returns."""
    writer = site.cluster.leader(1) if fault in (partition, freeze_daemon) else 2
    loads = start_both(site, writer)
    site.away.add(writer)
    repair = fault(site, writer)
    for load in loads:
        load.wait_rows(300, but=writer)
    assert site.cluster.node(writer).host.pids("postgres")

    repair()
    site.wait_all_nodes_ready()
    for load in loads:
        site.wait_protected(load.database)
        assert load.settle(fault.__name__).failover
        check_retained_data(site, load, writer)
    assert not site.cluster.node(writer).host.pids("postgres")


def test_restarts_of_the_daemon_lose_nothing(site: Site) -> None:
    loads, node = start_both(site), site.cluster.node(2)
    for what, end in (("restart", node.sigterm), ("crash and restart", node.kill9)):
        end()
        node.start()
        site.wait_all_nodes_ready()
        for load in loads:
            site.wait_protected(load.database)
            load.wait_rows()
            outcome = load.settle(what)
            # After a crash, a busy machine may start the daemon only when the lease has ended.
            assert outcome.failover is None or end == node.kill9


def test_a_partially_synced_replica_is_not_promoted(site: Site) -> None:
    """The receiver dies while a large file arrives, and the writer before it can send that again."""
    cluster, loads = site.cluster, start_both(site)
    for load, end in zip(loads, ("kill9", "power"), strict=True):
        move_all_to_node(site, loads, 2)
        mirror = find_replica_node(site, load)
        counter = site.reach(mirror, Path("/sys/class/net/eth0/statistics/rx_bytes"))
        begun = int(counter.read_text()) + 10 * MB
        cluster.node(2).host.rate(20)
        data = site.find_data(load.database)
        write_random(data / "unfinished", 100)
        (data / "unfinished").rename(data / "large")
        wait_until(lambda: int(counter.read_text()) > begun, WAIT_S, "the start of the transfer")  # noqa: B023

        if end == "power":
            site.cut_power(mirror)
        else:
            cluster.node(mirror).kill9()
        site.cut_power(2)
        cluster.node(2).host.rate(0)
        if end == "power":
            site.boot(mirror)
        else:
            cluster.node(mirror).start()
        cluster.wait_ready([1, 3])
        site.away = {2}
        for each in loads:
            promote_if_required(site, each, 2)
            each.wait_rows(but=2)
            assert each.settle(f"receiver ended by {end}").failover
        assert not (site.find_data(load.database) / "large").exists()
        site.power_on(2)


def promote_if_required(site: Site, load: Load, former: int) -> None:
    """Wait for the failover, and order it if it waits for a person."""

    def is_over() -> bool:
        found = load.database.read_replication()
        pending = found["pending_failover"]
        if pending and pending["problem"] and not pending["ordered"]:
            print(f"{load.name} waits for a person: {pending['problem']}")
            load.database.call("POST", "/volumes/data/promote", {})
        return found["writer"] != site.cluster.node(former).name

    wait_until(is_over, WAIT_S, lambda: f"the failover of {site.describe(load.database)}", poll_s=1, errors=NOT_YET)


def test_data_survives_a_power_cut_of_all_machines(site: Site) -> None:
    loads = start_both(site)
    for number in (2, 1, 3):
        site.cut_power(number)
    site.power_on(2, 1, 3)
    for load in loads:
        load.wait_rows()
        site.wait_protected(load.database)
        load.settle("all power cut")


def test_a_power_cut_loses_only_what_was_not_synced(site: Site) -> None:
    """It shows that the lab's power cut is real for pools, and that a pool without copies keeps its commits."""
    loads = [site.start(database, node=2, pooled=True) for database in (site.make_postgres(), site.make_sqlite())]
    for load in loads:
        load.start_local_client()
        load.wait_rows()
    data = site.find_data(loads[1].database)
    with (data / "file").open("wb", buffering=0) as file:
        file.write(b"synced")
        os.fsync(file.fileno())
        file.write(b" and cached")
    site.cut_power(2)
    site.power_on(2)
    for load in loads:
        load.wait_rows()
        load.settle("power cut without copies")
    assert (site.find_data(loads[1].database) / "file").read_bytes() == b"synced"


def test_full_disks_lose_no_data_and_recover(tmp_path: Path) -> None:
    """A full copy does not stop the app, a full writer loses nothing, and both go on when there is room again."""
    with open_site(tmp_path / "cluster", options=["--pool-max-size", "1Gi"], disk_bytes=3 << 30) as site:
        loads = start_both(site)
        mirror = find_replica_node(site, loads[0])

        def is_late() -> bool:
            copies = loads[0].database.read_replication()["copies"]
            return any(copy["role"] == "copy" and copy["state"] != "ready" for copy in copies)

        def recover(what: str, ballast: Path) -> None:
            ballast.unlink()
            site.wait_all_nodes_ready()
            for load in loads:
                site.wait_protected(load.database)
                load.wait_rows()
                load.settle(what)

        ballast = fill(site.find_pool(mirror))
        write_random(site.find_data(loads[0].database) / "large", 100)
        wait_until(is_late, WAIT_S, "a late copy", poll_s=1)
        for load in loads:
            assert load.wait_rows(500) == 2
        recover("full pool of the copy", ballast)

        ballast = fill(site.find_pool(2))
        wait_until(
            lambda: any(re.search("No space|is full", load.writers.last_error) for load in loads),
            WAIT_S,
            "a failed write",
        )
        recover("full pool of the writer", ballast)

        for what, number in (("copy", mirror), ("writer", 2)):
            site.away.add(number)
            ballast = fill(site.reach(number, site.cluster.node(number).data_dir))
            # The node has to store these entries in its log.
            for index in range(20):
                body = {"name": f"{what}-{index}", "value": "x" * 10_000}
                write = partial(site.call, "POST", "/security/secrets/create", body)
                wait_until(write, WAIT_S, "a write to the cluster", errors=NOT_YET)
            for load in loads:
                load.wait_rows(1500)
            recover(f"full disk of the {what}", ballast)


def test_a_drain_of_a_large_volume_loses_nothing(site: Site) -> None:
    loads = start_both(site)
    write_random(site.find_data(loads[0].database) / "large", DRAIN_MB)

    def is_current() -> bool:
        lags = [copy["lag_s"] for copy in loads[0].database.read_replication()["copies"] if copy["role"] == "copy"]
        return all(lag is not None and lag < 5 for lag in lags)

    wait_until(is_current, 1800, "the copy of the large file", poll_s=1)
    for load in loads:
        load.wait_rows()
        load.settle(f"writing {DRAIN_MB} MB")
    site.call("POST", f"/nodes/{site.cluster.node(2).name}/maintenance", {"enable": True, "drain": True})
    for load in loads:
        load.wait_rows(but=2)
    for load in loads:
        assert load.settle(f"drain with {DRAIN_MB} MB").failover is None
    assert (site.find_data(loads[0].database) / "large").stat().st_size == DRAIN_MB * MB


def test_a_database_in_use_becomes_replicated(site: Site) -> None:
    loads = [site.start(database, node=2) for database in (site.make_postgres(), site.make_sqlite())]
    for load in loads:
        load.wait_rows()
        done = site.cluster.cli(1, "volume", "update", "data", "--copies", "2", "-n", load.database.namespace)
        assert done.returncode == 0, done.stdout + done.stderr
    for load in loads:
        site.wait_protected(load.database, 2)
        load.wait_rows()
        assert load.settle("volume update --copies 2").failover is None
    move_all_to_node(site, loads, 2)
    site.cut_power(2)
    for load in loads:
        load.wait_rows(but=2)
        assert load.settle("power cut", died=True).failover
