"""Tests restarting a node whose files were damaged while it was stopped, in a cluster of three daemons.

The node must either start with its complete state, or end with a message that names the file and the remedy. The other
nodes must not be affected. With the original files, the node must work as before.

    ./scripts/test --soak tests/integration/test_damaged_disk.py
"""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from consensus.raft.segment import list_segment_numbers
from consensus.raft.vote_file import load_vote_file
from tests.support.cluster import Cluster, Node
from tests.support.damages import DAMAGES, REPAIRABLE
from tests.support.leaders import NOT_YET, followers, leader, status, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.soak
PROGRAM = (sys.executable, "-m", "tests.support.small_log_daemon")
WRITES = 320
COVERED = {"first two segments missing"}
"""Damage to files whose content is also in the snapshot, so that nothing is lost."""


def write(cluster: Cluster, number: int, name: str) -> None:
    with cluster.client(number, timeout_s=30) as client:
        assert client.post("/api/volumes/create", json={"name": name}).status_code == 201


def list_local_volumes(cluster: Cluster, number: int) -> set[str]:
    """The volumes in the node's own State."""
    with cluster.client(number, timeout_s=30) as client:
        answer = client.get("/api/volumes", params={"limit": 1000})
        return {item["name"] for item in answer.json()["data"]["volumes"]}


@pytest.fixture(scope="module")
def filled_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster of three voting nodes, each with a snapshot and a log of many segments."""
    folder = tmp_path_factory.mktemp("cluster")
    with Cluster(data_dir=folder, program=PROGRAM, options=["--preset", "local"]) as cluster:
        wait_all_voting(cluster)
        chief = leader(cluster)
        with cluster.client(chief.number, timeout_s=30) as client:
            for number in range(WRITES):
                assert client.post("/api/volumes/create", json={"name": f"before-{number}"}).status_code == 201
        for node in cluster.nodes:
            raft = node.data_dir / "raft"
            wait_until(lambda raft=raft: (raft / "snapshot").exists(), 30, "a snapshot")  # type: ignore[misc]
            assert len(list_segment_numbers(raft / "log")) > 5
        yield cluster


def start_and_classify(cluster: Cluster, node: Node) -> str:
    """Starts the node, and returns whether it `serves` or has `ended`."""
    node.start()

    def decided() -> str | None:
        if not node.is_running():
            return "ended"
        return "serves" if status(cluster, node.number) else None

    return str(wait_until(decided, 60, f"{node.name} serves or ends", errors=NOT_YET, poll_s=0.2))


def wait_caught_up(cluster: Cluster, node: Node, names: set[str]) -> None:
    wait_all_voting(cluster)
    wait_until(lambda: list_local_volumes(cluster, node.number) == names, 30, f"{node.name} has everything", poll_s=0.2)


@pytest.mark.parametrize("kind", DAMAGES)
def test_a_node_with_damaged_files_recovers_or_refuses_to_start(
    filled_cluster: Cluster, kind: str, tmp_path: Path
) -> None:
    victim = followers(filled_cluster)[0]
    victim.kill9()
    raft, kept = victim.data_dir / "raft", tmp_path / "kept"
    shutil.copytree(raft, kept)
    term, chief = load_vote_file(raft / "votes").votes.term, next(n for n in filled_cluster.nodes if n is not victim)
    write(filled_cluster, chief.number, f"meanwhile-{kind.replace(' ', '-').replace(chr(39), '')}")
    names = list_local_volumes(
        filled_cluster, leader(filled_cluster, [n.number for n in filled_cluster.nodes if n is not victim]).number
    )
    DAMAGES[kind](raft)
    if kind in REPAIRABLE | COVERED:
        assert start_and_classify(filled_cluster, victim) == "serves", victim.log_tail()
    else:
        for _ in range(2):
            said_before = victim.log.stat().st_size
            assert start_and_classify(filled_cluster, victim) == "ended", "it must not serve from damaged files"
            assert victim.wait() != 0
            said = victim.log.read_text(errors="replace")[said_before:]
            assert str(victim.data_dir) in said, said[-2000:]
            assert "To recover" in said or "restore it from a backup" in said, said[-2000:]
        assert list_local_volumes(filled_cluster, chief.number) >= names, "the others go on"
        shutil.rmtree(raft)
        shutil.copytree(kept, raft)
        assert start_and_classify(filled_cluster, victim) == "serves", victim.log_tail()
    wait_caught_up(filled_cluster, victim, names)
    assert load_vote_file(raft / "votes").votes.term >= term, "no vote is forgotten"
