"""Tests that a node's identity does not depend on its address, and that only one machine can use it."""

import shutil
import time
from collections.abc import Callable

import httpx2
import pytest
import trio
from msgspec.structs import replace

from consensus.log.errors import Unavailable
from hivemind.cluster import known_peers, moved_member_search
from hivemind.cluster.duplicate_identity import DuplicateIdentityGuard
from hivemind.cluster.view import ClusterView
from hivemind.lifecycle import cloned_machine_check
from hivemind.node import sole_node_cert_renewal
from hivemind.peer.ca import ClusterCA, make_csr
from hivemind.peer.identity import Identity
from hivemind.peer.messages import Claim, Refused
from hivemind.recovery import offline
from tests.support.leaders import NOT_YET, status, wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster, SimulatedNode, current_node
from tests.support.simulated.faults import Faults
from tests.support.simulated.network import BLOCK
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
Simulate = Callable[..., SimulatedCluster]


def start_cluster(simulate: Simulate, nodes: int = 3) -> SimulatedCluster:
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


def read_field_by_id(cluster: SimulatedCluster, path: str, field: str) -> dict[str, str]:
    with cluster.client(1) as client:
        return {each["id"]: each[field] for each in client.get(f"/api/{path}").json()["data"][path]}


def wait_alert(cluster: SimulatedCluster, running: SimulatedNode, second: SimulatedNode) -> None:
    alert = f"node-cloned.{running.name}"
    message = wait_until(
        lambda: read_field_by_id(cluster, "alerts", "message").get(alert), 30, "the alert", errors=NOT_YET
    )
    assert f"running at {running.address}:" in message
    assert f"started at {second.address}:" in message


def wait_address(cluster: SimulatedCluster, node: SimulatedNode) -> None:
    wait_until(
        lambda: read_field_by_id(cluster, "nodes", "address")[node.name] == node.address,
        60,
        "the address",
        errors=NOT_YET,
    )


def test_a_cloned_node_is_excluded_until_an_admin_decides(simulate: Simulate) -> None:
    cluster = start_cluster(simulate)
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
    assert f"node-cloned.{original.name}" not in read_field_by_id(cluster, "alerts", "message")

    assert_refused(original)
    wait_alert(cluster, clone, original)


@pytest.mark.parametrize("case", ["new address", "fixed advertise", "expired"])
def test_a_clone_of_the_only_node_is_excluded(simulate: Simulate, case: str) -> None:
    cluster = start_cluster(simulate, nodes=1)
    original = cluster.node(1)
    clone = make_clone(cluster, original)
    if case == "fixed advertise":
        clone.argv[clone.argv.index("--advertise") + 1] = original.address
    elif case == "expired":
        expire_certificate(clone)
    assert_refused(clone)
    wait_alert(cluster, original, clone)


def expire_certificate(node: SimulatedNode) -> None:
    identity, row = Identity.load(node.data_dir), offline.replay(node.data_dir / "raft").state.cluster
    ca = ClusterCA.load_with_encrypted_key(row.ca_certificate_pem.decode(), row.ca_key_sealed, *identity.member_keys)
    pem = ca.sign_node_csr(make_csr(identity.key_pem, node.name), node.name, now_s=time.time() - 10, lifetime_s=1)
    replace(identity, certificate_pem=pem).save(node.data_dir)


def test_an_old_snapshot_is_recognised_by_its_key(simulate: Simulate) -> None:
    cluster = simulate(nodes=2, seed=1)
    clone = make_clone(cluster, cluster.node(2))
    expire_certificate(clone)
    assert_refused(clone)
    assert (clone.data_dir / cloned_machine_check.FILE).exists()


def test_a_replaced_daemon_exits_when_its_partition_heals(simulate: Simulate) -> None:
    cluster = start_cluster(simulate)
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
    assert read_field_by_id(cluster, "nodes", "address")[clone.name] == clone.address


@pytest.mark.parametrize(
    ("addresses", "seeds"),
    [
        pytest.param((1, 2, 13), {}, id="one", marks=pytest.mark.soak),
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
    assert not any(each.startswith("node-cloned") for each in read_field_by_id(cluster, "alerts", "message"))


def assert_no_clone_found(cluster: SimulatedCluster) -> None:
    wait_all_voting(cluster, 120)
    time.sleep(5)
    assert all(node.is_running() and not (node.data_dir / cloned_machine_check.FILE).exists() for node in cluster.nodes)
    assert not any(each.startswith("node-cloned") for each in read_field_by_id(cluster, "alerts", "message"))


def test_a_restart_is_not_mistaken_for_a_clone_after_a_delayed_hello(
    simulate: Simulate, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Node 1 checks the hello of a killed daemon only when its successor responds at the same address."""
    check, restarted, verdicts = DuplicateIdentityGuard.check_handshake, trio.Event(), []
    is_delayed = False

    async def check_late(guard: DuplicateIdentityGuard, node_id: str, claim: Claim, source: str) -> Refused | None:
        if is_delayed and current_node.get().number == 1:
            await restarted.wait()
        verdicts.append(verdict := await check(guard, node_id, claim, source))
        return verdict

    monkeypatch.setattr(DuplicateIdentityGuard, "check_handshake", check_late)
    cluster = start_cluster(simulate)
    for is_delayed in (True, False):  # noqa: B007 (`check_late` reads it)
        cluster.node(3).kill9()
        cluster.node(3).start()
        time.sleep(1.5)
    cluster.loop.call(restarted.set)
    assert_no_clone_found(cluster)
    assert any(verdicts), "the old hello must look like a clone's"


def test_a_same_named_node_at_the_former_address_is_not_taken_for_the_original(simulate: Simulate) -> None:
    cluster = start_cluster(simulate, nodes=1)
    node = cluster.node(1)
    namesake = cluster.make_newcomer(name=node.name)
    node.kill9()
    cluster.move(namesake, node.address)
    cluster.move(node, f"{BLOCK}20")
    namesake.start()
    wait_until(lambda: httpx2.get(f"{namesake.url}/api/health", trust_env=False), 30, "its cluster", errors=NOT_YET)
    node.start()
    assert_no_clone_found(cluster)
    assert namesake.is_running()


def test_a_member_with_stale_state_does_not_shut_down_a_replacement_machine(simulate: Simulate) -> None:
    """A partition hides nodes 4 and 5, and a snapshot replaces node 5. For node 4, that successor is the clone."""
    cluster = simulate(nodes=5, seed=1)
    wait_all_voting(cluster, 180)
    stale, original = cluster.node(4), cluster.node(5)
    successor = make_clone(cluster, original)
    links = [(successor.address, each.address) for each in (stale, original)]
    cluster.loop.call(cluster.network.cut, links)
    fault = Faults(cluster).partition([1, 2, 3], [4, 5])
    successor.start()
    wait_address(cluster, successor)
    cluster.loop.call(cluster.network.restore, links)
    time.sleep(30)
    assert successor.is_running(), successor.log_tail(1)
    fault.heal()
    assert original.wait(60) == 1
    wait_alert(cluster, successor, original)
    assert successor.is_running(), successor.log_tail(1)


def test_a_clone_waits_while_no_member_can_confirm_its_state(simulate: Simulate) -> None:
    cluster = start_cluster(simulate)
    original = cluster.node(3)
    clone = make_clone(cluster, original)
    cluster.loop.call(cluster.network.cut, [(clone.address, original.address)])

    async def fail(view: ClusterView) -> int:
        raise Unavailable("no leader")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClusterView, "_fetch_confirmed_index", fail)
        clone.start()
        time.sleep(10)
        assert clone.is_running()
    assert clone.wait(60) == 1
    assert "link_up" not in clone.log.read_text()


@pytest.mark.soak
def test_the_search_for_a_missing_member_ignores_a_same_named_node_in_another_cluster(simulate: Simulate) -> None:
    cluster = simulate(nodes=2, seed=1)
    seed = cluster.node(1)
    namesake = cluster.make_newcomer(name=seed.name)
    seed.kill9()
    cluster.move(namesake, seed.address)
    namesake.start()
    time.sleep(2 * moved_member_search.MAX_PAUSE_S)
    assert "member_found" not in cluster.node(2).log.read_text()
    assert namesake.sigterm() == 0
    seed.start()
    cluster.wait_ready([1, 2])


def test_a_member_that_has_lost_its_peer_list_does_not_renew_its_own_certificate(simulate: Simulate) -> None:
    node = simulate(nodes=2, seed=1).node(1)
    node.kill9()
    expire_certificate(node)
    (node.data_dir / known_peers.FILE).unlink()
    sole_node_cert_renewal.renew_certificate_if_expired(node.data_dir, time.time())
    assert Identity.load(node.data_dir).expired(time.time())
