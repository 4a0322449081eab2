"""Today's code opens the Raft logs of clusters that were upgraded to 0.9.0, or stopped on the way there."""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from consensus.commands import RaiseFeatureLevel
from consensus.log.entry import decode
from consensus.log.feature_levels import LEVEL
from consensus.model.node import NodeStatus
from consensus.raft import offline_tools
from consensus.raft.log_record import REGULAR
from consensus.replica import snapshot
from hivemind.recovery.offline import replay, replay_entries_skipping_failures
from tests import stored
from tests.integration.test_stored_state import list_changed_paths
from tests.stored.nouns import data_of
from tests.stored.upgrade_logs import ANSWERS, FOLDER, RECORDERS, UNCOMMITTED
from tests.support.cluster import Node
from tests.support.leaders import NOT_YET, catch_up, status
from tests.support.simulated import cluster as simulation
from tests.support.waiting import wait_until

OF_VOLUME_FILES = re.compile(r"/(apps|volumes)/[^.]*\.(status|message|next_steps):")
"""Fields that depend on the files of volumes, which are not stored."""


def list_nodes(name: str) -> list[Path]:
    return sorted((FOLDER / name).glob("old-*"))


def unpack_logs(name: str, folder: Path) -> list[Path]:
    """Unpack the data directories of a cluster into `folder`, and return their Raft directories."""
    return [stored.unpack_data_dir(node, folder / node.name) / "raft" for node in list_nodes(name)]


def list_rises(raft_dir: Path) -> list[int]:
    """Return the levels to which the entries after the snapshot raise the cluster."""
    _, entries = offline_tools.read_snapshot_and_entries(raft_dir)
    commands = (decode(each.command[1:]).command for each in entries if each.command[:1] == REGULAR)
    return [each.level for each in commands if isinstance(each, RaiseFeatureLevel)]


@pytest.mark.parametrize("node", [node for name in RECORDERS for node in list_nodes(name)], ids=stored.name_folder)
def test_each_log_gives_the_recorded_fingerprint(node: Path, tmp_path: Path) -> None:
    replayed = replay_entries_skipping_failures(
        *offline_tools.read_snapshot_and_entries(stored.unpack_data_dir(node, tmp_path) / "raft")
    )
    assert replayed.failed == []
    found = {"index": replayed.fsm.index, "chain": replayed.fsm.fingerprint.chain.hex()}
    assert found == json.loads((node / "fingerprint.json").read_text())


def test_a_log_rises_from_level_2_to_9_without_a_snapshot(tmp_path: Path) -> None:
    (log,) = unpack_logs("risen_log", tmp_path)
    assert (offline_tools.inspect(log).snapshot_bytes, list_rises(log)) == (0, [5, 8, 9])
    state = replay(log).state
    assert sorted(state.namespace_owners) == ["at-5", "at-8", "at-9"]


def test_a_snapshot_of_level_8_is_followed_by_a_rise(tmp_path: Path) -> None:
    (log,) = unpack_logs("risen_snapshot", tmp_path)
    image, _ = offline_tools.read_snapshot_and_entries(log)
    assert image is not None
    assert offline_tools.inspect(log).first_index > 1
    before, after = snapshot.decode(image.state).state, replay(log).state
    assert (before.feature_level, list_rises(log), after.feature_level) == (8, [9], 9)
    assert (list(before.apps), list(before.namespace_owners)) == (["shop/in-snapshot"], [])
    assert list(after.namespace_owners) == ["in-snapshot"]


def test_three_logs_of_level_8_end_at_different_entries(tmp_path: Path) -> None:
    logs = sorted(unpack_logs("unequal_logs", tmp_path), key=lambda log: offline_tools.inspect(log).last_index)
    states = [replay(log).state for log in logs]
    assert [(it.feature_level, "shop/on-two" in it.apps, UNCOMMITTED in it.priority_classes) for it in states] == [
        (8, False, False),
        (8, True, False),
        (8, True, True),
    ]
    last_leader = offline_tools.inspect(logs[-1])
    assert last_leader.committed_index < last_leader.last_index


def test_a_lost_node_holds_upgraded_nodes_at_level_8(tmp_path: Path) -> None:
    *survivors, lost = (replay(log).state for log in unpack_logs("lost_node", tmp_path))
    assert len(survivors) == 2
    for state in survivors:
        levels = {name: node.facts.feature_level for name, node in state.nodes.items()}
        assert (state.feature_level, levels) == (8, {"old-1": 9, "old-2": 9, "old-3": 8})
        assert state.nodes["old-3"].status is NodeStatus.LOST
    assert (lost.feature_level, list(lost.apps)) == (8, ["shop/before-loss"])


class StoredCluster(simulation.SimulatedCluster):
    """Today's daemons on the data directories of a recorded cluster."""

    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        return simulation.SimulatedNode(number, f"old-{number}", address, self.data_dir, argv)

    def start_nodes(self, *numbers: int) -> None:
        for number in numbers:
            self.node(number).start()
        self.wait_ready(numbers)

    def ask(self, number: int, method: str, path: str) -> Any:
        with self.client(number, timeout_s=60) as client:
            return data_of(client.request(method, f"/api{path}"))

    def wait_for_current_level(self, *numbers: int) -> None:
        def has_risen() -> bool:
            return all(status(self, number).get("feature_level") == LEVEL for number in numbers)

        wait_until(has_risen, 120, "the new feature level", errors=NOT_YET, poll_s=1)

    def list_changed_answers(self, name: str, number: int) -> list[str]:
        """Return the paths at which a node responds differently than the released daemon of the cluster `name`."""
        answers = json.loads((FOLDER / name / ANSWERS).read_text())
        assert answers
        return [
            change
            for path, before in answers.items()
            for change in list_changed_paths(before, self.ask(number, "GET", path), path)
            if not OF_VOLUME_FILES.match(change)
        ]


@contextmanager
def open_cluster(name: str, folder: Path) -> Iterator[StoredCluster]:
    """Begin a simulation a minute after the recorded cluster stopped, without starting a node."""
    logs = unpack_logs(name, folder / "cluster")
    stopped_s = max(path.stat().st_mtime for log in logs for path in log.rglob("*"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(simulation, "START_S", stopped_s + 60)
        cluster = StoredCluster(data_dir=folder / "cluster", nodes=len(logs), seed=1)
        cluster.admin_password = stored.PASSWORD
        try:
            cluster.open()
            yield cluster
        finally:
            cluster.stop()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["risen_log", "risen_snapshot", "unequal_logs"])
def test_restarted_nodes_reach_the_current_level_with_all_acknowledged_writes(name: str, tmp_path: Path) -> None:
    with open_cluster(name, tmp_path) as cluster:
        numbers = [node.number for node in cluster.nodes]
        cluster.start_nodes(*numbers)
        cluster.wait_for_current_level(*numbers)
        catch_up(cluster)
        for number in numbers:
            assert cluster.list_changed_answers(name, number) == []


@pytest.mark.slow
def test_the_level_rises_once_the_lost_node_is_removed(tmp_path: Path) -> None:
    with open_cluster("lost_node", tmp_path) as cluster:
        cluster.start_nodes(1, 2)
        assert status(cluster, 1)["feature_level"] == 8
        cluster.ask(1, "DELETE", "/nodes/old-3?force=true")
        cluster.wait_for_current_level(1, 2)
        for number in (1, 2):
            assert cluster.list_changed_answers("lost_node", number) == []
