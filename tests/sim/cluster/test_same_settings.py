"""Tests that machines with identical configuration files bootstrap exactly one cluster."""

import secrets
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.support.addresses import free_addresses
from tests.support.cluster import API_PORT, PEER_PORT
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class SameSettings(SimulatedCluster):
    """Nodes that are started one by one, all with the same file."""

    def __init__(self, folder: Path) -> None:
        # In alphabetical order, so that node 1 is the founder.
        super().__init__(data_dir=folder, addresses=sorted(free_addresses(3, (API_PORT, PEER_PORT))))
        self.file = self.write_settings("same.yaml", secrets.token_hex(32))
        for node in self.nodes:
            node.argv += ["--config", str(self.file)]

    def write_settings(self, name: str, secret: str) -> Path:
        file = self.data_dir / name
        seeds = ", ".join(node.address for node in self.nodes)
        file.write_text(
            f"join: [{seeds}]\ncluster_secret: {secret}\nadmin_password_file: {self.data_dir / 'admin-password'}\n"
        )
        return file

    def start_nodes(self, numbers: Sequence[int]) -> None:
        for number in numbers:
            self.node(number).start()

    def cluster_ids(self) -> set[str]:
        ids = set()
        for node in self.nodes:
            with self.client(node.number) as client:
                ids.add(client.get("/api/cluster").json()["data"]["id"])
        return ids

    def wait_logged(self, number: int, words: str, times: int = 1) -> None:
        node = self.node(number)
        wait_until(
            lambda: node.log.exists() and node.log.read_text().count(words) >= times,
            60,
            f"{words!r} in the log of {node.name}",
            poll_s=0.001,
        )


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SameSettings]:
    cluster = SameSettings(tmp_path)
    cluster.open()
    yield cluster
    print(cluster.log_tails())
    cluster.stop()


def test_two_nodes_bootstrap_together_and_a_third_joins_later(cluster: SameSettings) -> None:
    """The third has another secret first, and is refused."""
    wrong = cluster.write_settings("wrong.yaml", secrets.token_hex(32))
    late = cluster.node(3)
    late.argv[late.argv.index(str(cluster.file))] = str(wrong)
    cluster.start_nodes([1, 2, 3])
    assert late.wait(60) == 1
    assert "has another cluster_secret" in late.log_tail(1)
    cluster.wait_ready([1, 2])
    late.argv[late.argv.index(str(wrong))] = str(cluster.file)
    late.start()
    cluster.wait_ready([1, 2, 3])
    assert len(cluster.cluster_ids()) == 1


def test_a_late_first_node_killed_during_bootstrap_still_creates_one_cluster(cluster: SameSettings) -> None:
    cluster.start_nodes([2, 3])
    cluster.wait_logged(2, "bootstraps the cluster")
    founder = cluster.node(1)
    founder.start()
    cluster.wait_logged(1, "founding")
    founder.kill9()
    founder.start()
    cluster.wait_ready([1, 2, 3])
    before = cluster.cluster_ids()
    assert len(before) == 1
    # The settings stay in the file, and all machines may boot at once.
    for node in cluster.nodes:
        assert node.sigterm() == 0
    cluster.start_nodes([3, 2, 1])
    cluster.wait_ready([1, 2, 3])
    assert cluster.cluster_ids() == before


def test_the_first_node_rejoins_the_others_after_losing_its_data(cluster: SameSettings) -> None:
    cluster.start_nodes([1, 2, 3])
    cluster.wait_ready([1, 2, 3])
    before = cluster.cluster_ids()
    first = cluster.node(1)
    first.kill9()
    wait_until(lambda: cluster.ready_nodes(2) == {node.name for node in cluster.nodes[1:]}, 30, "it is lost", poll_s=1)
    first.data_dir.rename(cluster.data_dir / "lost-disk")
    first.start()
    cluster.wait_ready([1, 2, 3])
    assert cluster.cluster_ids() == before
