"""A node's identity does not depend on its address, and only one machine can use it."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from hivemind.lifecycle import clones
from hivemind.peer.ca import ClusterCA, make_csr
from hivemind.peer.identity import Identity
from hivemind.recovery import offline
from tests.support.leaders import NOT_YET, status, wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster, SimulatedNode
from tests.support.simulated.faults import Faults
from tests.support.simulated.network import BLOCK
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
Simulate = Callable[..., SimulatedCluster]


def start(simulate: Simulate, nodes: int = 3) -> SimulatedCluster:
    cluster = simulate(nodes=nodes, seed=1)
    wait_all_voting(cluster)
    return cluster


def make_clone(cluster: SimulatedCluster, original: SimulatedNode) -> SimulatedNode:
    clone = cluster.make_newcomer(name=original.name)
    shutil.copytree(original.data_dir, clone.data_dir)
    return clone


def assert_refused(node: SimulatedNode) -> None:
    node.start()
    assert node.wait(60) == 1
    assert "hivemind admin readmit" in node.log_tail(1)


def read(cluster: SimulatedCluster, path: str, field: str) -> dict[str, str]:
    with cluster.client(1) as client:
        return {each["id"]: each[field] for each in client.get(f"/api/{path}").json()["data"][path]}


def wait_alert(cluster: SimulatedCluster, running: SimulatedNode, second: SimulatedNode) -> None:
    alert = f"node-cloned.{running.name}"
    message = wait_until(lambda: read(cluster, "alerts", "message").get(alert), 30, "the alert", errors=NOT_YET)
    assert f"running at {running.address}:" in message
    assert f"started at {second.address}:" in message


def wait_address(cluster: SimulatedCluster, node: SimulatedNode) -> None:
    wait_until(lambda: read(cluster, "nodes", "address")[node.name] == node.address, 60, "the address", errors=NOT_YET)


def test_a_clone_stays_out_until_an_admin_decides(simulate: Simulate) -> None:
    cluster = start(simulate)
    original = cluster.node(2)
    clone = make_clone(cluster, original)
    # The members detect it, even if it cannot reach its original.
    cluster.loop.call(cluster.network.cut, [(clone.address, original.address)])
    assert_refused(clone)
    wait_alert(cluster, original, clone)
    assert cluster.cli(1, "admin", "readmit", "--from", str(original.data_dir)).returncode == 1
    assert cluster.cli(1, "admin", "readmit", "--from", str(clone.data_dir)).returncode == 0
    assert_refused(clone)

    original.kill9()
    time.sleep(30)
    assert_refused(clone)
    assert "link_up" not in clone.log.read_text()
    assert cluster.cli(1, "admin", "readmit", "--from", str(clone.data_dir)).returncode == 0
    clone.start()
    wait_address(cluster, clone)
    assert cluster.cli(1, "alert", "ack", f"node-cloned.{original.name}").returncode == 0
    assert f"node-cloned.{original.name}" not in read(cluster, "alerts", "message")

    assert_refused(original)
    wait_alert(cluster, clone, original)


@pytest.mark.parametrize("case", ["new address", "fixed advertise", "expired"])
def test_a_clone_of_the_only_node_stays_out(simulate: Simulate, case: str) -> None:
    cluster = start(simulate, nodes=1)
    original = cluster.node(1)
    clone = make_clone(cluster, original)
    if case == "fixed advertise":
        clone.argv[clone.argv.index("--advertise") + 1] = original.address
    elif case == "expired":
        expire(clone)
    assert_refused(clone)
    wait_alert(cluster, original, clone)


def expire(node: SimulatedNode) -> None:
    identity, row = Identity.load(node.data_dir), offline.replay(node.data_dir / "raft").state.cluster
    ca = ClusterCA.unseal(row.ca_certificate_pem.decode(), row.ca_key_sealed, *identity.member_keys)
    pem = ca.sign(make_csr(identity.key_pem, node.name), node.name, now_s=time.time() - 10, lifetime_s=1)
    replace(identity, certificate_pem=pem).save(node.data_dir)


def test_an_old_snapshot_is_recognised_by_its_key(simulate: Simulate) -> None:
    cluster = simulate(nodes=2, seed=1)
    clone = make_clone(cluster, cluster.node(2))
    expire(clone)
    assert_refused(clone)
    assert (clone.data_dir / clones.FILE).exists()


def test_of_two_running_daemons_the_replaced_one_ends_after_a_partition(simulate: Simulate) -> None:
    cluster = start(simulate)
    original = cluster.node(3)
    clone = make_clone(cluster, original)
    cluster.loop.call(cluster.network.cut, [(clone.address, original.address)])
    fault = Faults(cluster).isolate(3)
    clone.start()
    wait_address(cluster, clone)
    fault.heal()
    assert original.wait(60) == 1
    wait_alert(cluster, clone, original)
    time.sleep(30)
    assert clone.is_running()
    assert read(cluster, "nodes", "address")[clone.name] == clone.address


@pytest.mark.parametrize(
    ("addresses", "seeds"),
    [
        pytest.param((1, 2, 13), {}, id="one"),
        pytest.param((11, 12, 13), {1: 2, 2: 3}, id="all-in-a-chain"),
        pytest.param((2, 3, 1), {}, id="swapped", marks=pytest.mark.soak),
        pytest.param((11, 12, 13, 14, 15), {1: 2, 3: 4, 4: 5, 2: 5}, id="five", marks=pytest.mark.soak),
    ],
)
def test_nodes_with_new_addresses_rejoin_as_the_same_voters(
    simulate: Simulate, addresses: tuple[int, ...], seeds: dict[int, int]
) -> None:
    cluster = simulate(nodes=len(addresses), seed=1)
    wait_all_voting(cluster, 180)
    voters = status(cluster, 1)["voters"]
    moved = [cluster.node(number) for number, address in enumerate(addresses, 1) if address != number]
    for node in moved:
        node.kill9()
    for node in moved:
        cluster.move(node, f"{BLOCK}{addresses[node.number - 1]}")
    for node in moved:
        node.set_seeds(*([cluster.node(seeds[node.number]).address] if node.number in seeds else []))
        node.start()
        # So that a seed is not up yet when the node that needs it starts.
        time.sleep(5)
    wait_all_voting(cluster, 120)
    for node in moved:
        wait_address(cluster, node)
    assert status(cluster, 1)["voters"] == voters
    assert not any(each.startswith("node-cloned") for each in read(cluster, "alerts", "message"))
