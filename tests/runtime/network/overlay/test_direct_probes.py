"""Tests probes that decide whether a node is reachable directly, without the tunnel."""

from runtime.network.overlay.direct_probes import MAX_MISSES, PROBES_PER_ROUND, DirectProbes
from runtime.network.overlay.plan import Peer


def make_peers(count: int) -> list[Peer]:
    return [Peer(f"n{number:03}", f"10.244.{number}.0/24", f"10.0.0.{number}") for number in range(count)]


def always_true(node_id: str) -> bool:
    return True


def test_a_node_is_reachable_until_it_misses_several_probes() -> None:
    direct, (adjacent,) = DirectProbes(), make_peers(1)
    assert direct.start_probe_round([adjacent], always_true) == [adjacent]
    assert not direct.reachable
    direct.record_response(adjacent.node_id)
    assert direct.reachable == {adjacent.node_id}
    for _ in range(MAX_MISSES):
        direct.start_probe_round([adjacent], always_true)
        assert direct.reachable == {adjacent.node_id}
    direct.start_probe_round([adjacent], always_true)
    assert not direct.reachable
    direct.record_response(adjacent.node_id)
    assert direct.reachable == {adjacent.node_id}


def test_a_response_resets_the_miss_count() -> None:
    direct, (adjacent,) = DirectProbes(), make_peers(1)
    for _ in range(4):
        direct.start_probe_round([adjacent], always_true)
        direct.record_response(adjacent.node_id)
        for _ in range(MAX_MISSES):
            direct.start_probe_round([adjacent], always_true)
    assert direct.reachable == {adjacent.node_id}


def test_unprobed_nodes_keep_their_status() -> None:
    direct, adjacent = DirectProbes(), make_peers(2)
    direct.assume_reachable([adjacent[0].node_id, "gone"])
    direct.record_response(adjacent[1].node_id)
    for _ in range(2 * MAX_MISSES):
        assert direct.start_probe_round(adjacent, lambda node_id: node_id != adjacent[0].node_id) == [adjacent[1]]
    assert direct.reachable == {adjacent[0].node_id}


def test_all_nodes_are_probed_in_turn_and_suspected_ones_first() -> None:
    direct, adjacent = DirectProbes(), make_peers(3 * PROBES_PER_ROUND)
    probed: set[str] = set()
    for _ in range(3):
        for peer in direct.start_probe_round(adjacent, always_true):
            probed.add(peer.node_id)
            direct.record_response(peer.node_id)
    assert probed == direct.reachable == {peer.node_id for peer in adjacent}
    silent = {peer.node_id for peer in direct.start_probe_round(adjacent, always_true)}
    for _ in range(MAX_MISSES - 1):
        assert {peer.node_id for peer in direct.start_probe_round(adjacent, always_true)} == silent
    direct.start_probe_round(adjacent, always_true)
    assert direct.reachable == probed - silent
