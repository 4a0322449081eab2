"""Tests real daemons at new addresses: a cloned node is rejected, and a cluster recovers after all addresses change."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.addresses import free_addresses
from tests.support.cluster import API_PORT, PEER_PORT, PROGRAM, Cluster, Node
from tests.support.leaders import NOT_YET, followers, wait_all_voting
from tests.support.machine_clones import open_clone
from tests.support.released import RELEASES, released_program
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(data_dir=tmp_path_factory.mktemp("addresses")) as running:
        wait_all_voting(running)
        yield running


def assert_refused(clone: Node) -> None:
    clone.start()
    assert clone.wait(60) == 1, clone.log_tail()
    assert "hivemind admin readmit" in clone.log_tail(1)
    assert "link_up" not in clone.log.read_text()


def read_alerts_or_addresses(cluster: Cluster, path: str) -> dict[str, str]:
    """Return the messages of the alerts, or the addresses of the nodes, by ID."""
    with cluster.client(1) as client:
        rows = client.get(f"/api/{path}").json()["data"][path]
    return {each["id"]: each["message" if path == "alerts" else "address"] for each in rows}


def change_all_addresses(cluster: Cluster) -> None:
    for node in cluster.nodes:
        node.kill9()
    for node, address in zip(cluster.nodes, free_addresses(3, (API_PORT, PEER_PORT)), strict=True):
        node.move(address)
        node.set_seeds(*([] if node.number == 1 else [cluster.node(1).address]))
    for node in reversed(cluster.nodes):
        node.start()
    wait_all_voting(cluster)
    expected = {node.name: node.address for node in cluster.nodes}
    wait_until(lambda: read_alerts_or_addresses(cluster, "nodes") == expected, 60, "the new addresses")


def test_a_cloned_node_is_rejected_while_its_original_restarts(cluster: Cluster, tmp_path: Path) -> None:
    original = followers(cluster)[-1]
    with open_clone(original, tmp_path) as clone:
        assert_refused(clone)
        alert = f"node-cloned.{original.name}"
        message = wait_until(
            lambda: read_alerts_or_addresses(cluster, "alerts").get(alert), 30, "the alert", errors=NOT_YET
        )
        assert f"running at {original.address}:" in message
        assert f"started at {clone.address}:" in message

        original.sigterm()
        assert_refused(clone)
        original.start()
        wait_all_voting(cluster)
        assert read_alerts_or_addresses(cluster, "nodes")[original.name] == original.address


def test_the_members_find_each_other_after_all_addresses_have_changed(cluster: Cluster) -> None:
    change_all_addresses(cluster)


@pytest.mark.soak
def test_clones_and_address_changes_are_handled_during_an_upgrade(tmp_path: Path) -> None:
    program = released_program(tmp_path / "released", RELEASES[6])
    with Cluster(data_dir=tmp_path / "cluster", program=program, executed=True) as cluster:
        wait_all_voting(cluster)
        for node in cluster.nodes[1:]:
            node.argv[: len(program)] = PROGRAM
        # The clone is the only daemon of the new version.
        with open_clone(cluster.node(2), tmp_path) as clone:
            assert_refused(clone)
        change_all_addresses(cluster)
