"""Tests that restoring a node's data directory to an earlier state loses no cluster data and raises an alert."""

import shutil
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, Node
from tests.support.leaders import NOT_YET, catch_up, followers, leader, wait_all_voting
from tests.support.waiting import wait_until


def save_disk(node: Node) -> None:
    node.kill9()
    shutil.copytree(node.data_dir, node.data_dir.with_suffix(".earlier"), ignore=shutil.ignore_patterns("*.sock"))
    node.start()


def restore_disk(node: Node) -> None:
    node.kill9()
    shutil.rmtree(node.data_dir)
    node.data_dir.with_suffix(".earlier").rename(node.data_dir)
    node.start()


def create(cluster: Cluster, number: int, name: str) -> None:
    done = cluster.cli(number, "volume", "create", name)
    assert done.returncode == 0, done.stderr


def list_resources(cluster: Cluster, number: int, noun: str) -> list[str]:
    with cluster.client(number) as client:
        answer = client.get(f"/api/{noun}")
    return [each.get("id") or each["name"] for each in answer.json()["data"][noun]] if answer.is_success else []


@pytest.mark.parametrize("role", ["follower", pytest.param("leader", marks=pytest.mark.soak)])
def test_a_node_with_an_earlier_disk_adopts_the_log_of_the_others(tmp_path: Path, role: str) -> None:
    with Cluster(data_dir=tmp_path) as cluster:
        wait_all_voting(cluster)
        node = followers(cluster)[0]
        save_disk(node)
        wait_all_voting(cluster)
        if role == "leader":
            assert cluster.cli(1, "cluster", "transfer-leader", node.name).returncode == 0
            assert leader(cluster) is node
        create(cluster, 1, "newer")
        catch_up(cluster)
        restore_disk(node)
        wait_all_voting(cluster)
        alert = f"disk-reverted.{node.name}"
        wait_until(lambda: alert in list_resources(cluster, node.number, "alerts"), 30, "the alert", errors=NOT_YET)
        assert [list_resources(cluster, number, "volumes") for number in (1, 2, 3)] == [["newer"]] * 3
        assert cluster.cli(1, "alert", "ack", alert).returncode == 0
        assert alert not in list_resources(cluster, 1, "alerts")


def test_the_only_voter_does_not_overwrite_the_newer_log_of_the_other_node(tmp_path: Path) -> None:
    with Cluster(data_dir=tmp_path, nodes=2) as cluster:
        voter, other = cluster.nodes
        save_disk(voter)
        cluster.wait_ready([1, 2])
        create(cluster, 1, "newer")
        catch_up(cluster)
        restore_disk(voter)
        alert = f"disk-reverted.{voter.name}"
        wait_until(lambda: alert in list_resources(cluster, 1, "alerts"), 60, "the alert", errors=NOT_YET)
        assert other.wait(60) != 0
        assert any(b"newer" in path.read_bytes() for path in (other.data_dir / "raft").rglob("*") if path.is_file())
        assert "hivemind admin backup --from" in other.log_tail(5)
