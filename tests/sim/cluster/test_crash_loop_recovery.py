"""Tests the manual's recovery procedures for daemons that crash at every start, on three nodes."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import httpx2
import pytest

from consensus.commands import DeployApp
from consensus.raft import offline_tools
from hivemind.recovery.offline import replay_entries_skipping_failures
from tests.hivemind.manual.shell import ROOT
from tests.support.apps import deploy
from tests.support.cluster import Node
from tests.support.leaders import catch_up, followers, leader, wait_all_voting
from tests.support.poisoned_daemon import deploy_or_raise
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PAGE = (ROOT / "hivemind/docs/reference/failure-recovery.md").read_text()
SECRET = "hunter2-in-a-variable"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimulatedCluster]:
    with SimulatedCluster(data_dir=tmp_path_factory.mktemp("cluster")) as made:
        made.replace_apply(DeployApp, deploy_or_raise)
        wait_all_voting(made)
        yield made


def run_documented_command(
    cluster: SimulatedCluster, node: Node, command: str, **words: str
) -> subprocess.CompletedProcess[str]:
    """Runs a command of the page for `node`, with `words` in place of its examples."""
    assert command in PAGE
    for example, word in {**words, "/var/lib/hivemind": str(node.data_dir)}.items():
        command = command.replace(example, word)
    done = cluster.cli(node.number, *shlex.split(command)[1:])
    assert done.returncode == 0, done.stderr
    assert SECRET not in done.stdout + done.stderr
    return done


def stop_all(cluster: SimulatedCluster) -> None:
    assert "systemctl stop hivemind" in PAGE
    for node in cluster.nodes:
        node.stop()


def start_all(cluster: SimulatedCluster) -> None:
    for node in cluster.nodes:
        node.start()
    wait_all_voting(cluster)
    catch_up(cluster)


def apps_at(cluster: SimulatedCluster, node: Node) -> set[str]:
    with cluster.client(node.number) as client:
        return {app["name"] for app in client.get("/api/apps").json()["data"]["apps"]}


def assert_equal_replicas(cluster: SimulatedCluster) -> None:
    """Stops the daemons, compares their states at the newest entry that all know to be committed, and starts them."""
    stop_all(cluster)
    folders = [node.data_dir / "raft" for node in cluster.nodes]
    index = min(offline_tools.inspect(folder).committed_index for folder in folders)
    replays = [
        replay_entries_skipping_failures(snapshot, (entry for entry in entries if entry.index <= index))
        for snapshot, entries in map(offline_tools.read_snapshot_and_entries, folders)
    ]
    assert [each.failed for each in replays] == [[], [], []]
    assert len({each.fsm.fingerprint for each in replays}) == 1
    start_all(cluster)


def test_an_entry_that_cannot_be_applied_is_skipped(cluster: SimulatedCluster, tmp_path: Path) -> None:
    """One node is stopped before the entry, so it gets the repaired log from the others."""
    bystander = Sleeper(cluster, "bystander")
    deploy(cluster, 1, bystander.body(3))
    processes, chief, (other, behind) = bystander.processes(), leader(cluster), followers(cluster)
    behind.sigterm()
    with suppress(httpx2.TransportError), cluster.client(chief.number, timeout_s=30) as client:
        client.post("/api/deploy", json=Sleeper(cluster, "poison").body(1, env={"PASSWORD": SECRET}))
    assert chief.wait(60) == 1
    chief.start()
    assert chief.wait(60) == 1, "it ends at every start"
    last_line = chief.log_tail(1)
    found = re.match(r"hivemind: cannot apply entry (\d+) \(DeployApp '(?:default/)?poison' by admin\)", last_line)
    assert found is not None, last_line
    assert f"`hivemind admin skip-entry {found[1]} --from {chief.data_dir}`" in last_line
    assert SECRET not in cluster.log_tails(10_000)

    stop_all(cluster)
    words = {"cluster.backup": str(tmp_path / "cluster.backup")}
    backup = run_documented_command(
        cluster, chief, "hivemind admin backup --from /var/lib/hivemind cluster.backup", **words
    )
    assert f"entry {found[1]} (DeployApp" in backup.stderr
    for node in (chief, other, behind):
        done = run_documented_command(
            cluster, node, "hivemind admin skip-entry 19 --from /var/lib/hivemind", **{" 19": f" {found[1]}"}
        )
        assert done.stdout.startswith("Nothing to do" if node is behind else "Skipped entry"), done.stdout
    start_all(cluster)
    deploy(cluster, behind.number, Sleeper(cluster, "later").body(3))
    catch_up(cluster)
    for node in cluster.nodes:
        assert apps_at(cluster, node) == {"bystander", "later"}
    assert bystander.processes() == processes
    assert_equal_replicas(cluster)


def test_an_offline_repair_drops_a_row_on_all_nodes(cluster: SimulatedCluster) -> None:
    """One node is stopped before the row exists, so it gets the repaired state as a snapshot."""
    (other, behind), first, report = followers(cluster), leader(cluster), Sleeper(cluster, "report")
    before = apps_at(cluster, first)
    behind.sigterm()
    deploy(cluster, first.number, report.body(2))
    deploy(cluster, first.number, Sleeper(cluster, "newer").body(1))
    stop_all(cluster)
    first, other = sorted(
        (first, other), key=lambda node: -offline_tools.inspect(node.data_dir / "raft").committed_index
    )
    done = run_documented_command(cluster, first, "hivemind admin drop-row apps report --from /var/lib/hivemind")
    place = re.search(r"--at (\S+)", done.stdout)
    assert place is not None
    for node in (other, behind):
        run_documented_command(
            cluster,
            node,
            "hivemind admin drop-row apps report --at 57:3 --from /var/lib/hivemind",
            **{"57:3": place[1]},
        )
    start_all(cluster)
    for node in cluster.nodes:
        assert apps_at(cluster, node) == {*before, "newer"}
    wait_until(lambda: not report.processes(), 60, "the replicas of the dropped app have ended")
    assert_equal_replicas(cluster)


def test_an_app_is_deleted_in_safe_mode(cluster: SimulatedCluster) -> None:
    report = Sleeper(cluster, "report")
    deploy(cluster, 1, report.body(3))
    stop_all(cluster)
    assert "systemctl stop hivemind && hivemind daemon --safe-mode" in PAGE
    for node in cluster.nodes[:2]:
        node.argv.append("--safe-mode")
        node.start()
    leader(cluster, [1, 2])
    run_documented_command(cluster, cluster.node(1), "hivemind app rm report")
    assert len(report.processes()) == 3
    stop_all(cluster)
    for node in cluster.nodes[:2]:
        node.argv.remove("--safe-mode")
    start_all(cluster)
    wait_until(lambda: not report.processes(), 60, "the replicas of the deleted app have ended")
