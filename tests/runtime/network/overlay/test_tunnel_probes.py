"""Tests which nodes are probed through the overlay, and how unresponsive ones are reported."""

from collections import Counter
from unittest.mock import Mock

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus.model.overlay_network import Encryption, OverlayMode
from runtime.network.overlay.plan import OverlayPlan, Peer
from runtime.network.overlay.prober import Prober
from runtime.network.overlay.tunnel_probes import (
    MAX_MISSES,
    PROBED_NODES,
    ProbeSize,
    TunnelProbes,
    choose_peers_to_probe,
)
from tests.runtime.network.overlay.fakes import plan_of


def _always(node_id: str) -> bool:
    return True


def _run_probe_rounds(probes: TunnelProbes, plan: OverlayPlan, count: int, *answers: ProbeSize) -> None:
    for _ in range(count):
        for peer in probes.start_probe_round(plan, _always):
            for length in answers:
                probes.record_response((peer.node_id, length))


def test_an_unresponsive_node_is_reported_after_several_rounds_until_it_responds() -> None:
    probes, plan = TunnelProbes(), plan_of(2)
    _run_probe_rounds(probes, plan, MAX_MISSES)
    assert probes.problems(plan, 1450) == ()
    _run_probe_rounds(probes, plan, 1)
    assert probes.problems(plan, 1450) == (
        "n2 does not respond through the overlay: is 4789/udp open between 10.0.0.2 and 10.0.0.3?",
    )
    probes.record_response(("n2", ProbeSize.SHORT))
    assert probes.problems(plan, 1450) == (
        "packets of 1450 bytes do not reach n2 through the overlay: check the MTU between 10.0.0.2 and 10.0.0.3",
    )
    _run_probe_rounds(probes, plan, 1, *ProbeSize)
    assert probes.problems(plan, 1450) == ()


def test_single_lost_packets_are_not_reported() -> None:
    probes, plan = TunnelProbes(), plan_of(2)
    for _ in range(5):
        _run_probe_rounds(probes, plan, MAX_MISSES)
        _run_probe_rounds(probes, plan, 1, *ProbeSize)
        assert probes.problems(plan, 1450) == ()


def test_probes_missed_on_another_path_do_not_count() -> None:
    probes, plan = TunnelProbes(), plan_of(2)
    _run_probe_rounds(probes, plan, MAX_MISSES)
    probes.reset("n2")
    _run_probe_rounds(probes, plan, MAX_MISSES)
    assert probes.problems(plan, 1450) == ()


def test_a_node_that_is_down_is_neither_probed_nor_reported() -> None:
    probes, plan = TunnelProbes(), plan_of(2)
    _run_probe_rounds(probes, plan, MAX_MISSES + 1)
    assert probes.start_probe_round(plan, lambda node_id: False) == []
    assert probes.problems(plan, 1450) == ()


@pytest.mark.parametrize(
    ("mode", "encryption", "message"),
    [
        (OverlayMode.HOST_GW, Encryption.OFF, "do packets from 10.244.0.0/24 pass between"),
        (OverlayMode.HOST_GW, Encryption.WIREGUARD, "is 51842/udp open between"),
    ],
)
def test_the_message_names_the_paths_likely_cause(mode: OverlayMode, encryption: Encryption, message: str) -> None:
    probes, plan = TunnelProbes(), plan_of(2, mode, encryption)
    _run_probe_rounds(probes, plan, MAX_MISSES + 1)
    assert message in probes.problems(plan, 1450)[0]


@pytest.mark.slow
@given(st.sets(st.integers(0, 255), min_size=1, max_size=20))
def test_each_node_is_probed_by_as_many_as_it_probes(numbers: set[int]) -> None:
    subnets = [f"10.244.{number}.0/24" for number in sorted(numbers)]
    probed: Counter[str] = Counter()
    for own in subnets:
        peers = tuple(Peer(subnet, subnet, "10.0.0.1") for subnet in subnets if subnet != own)
        chosen = choose_peers_to_probe(replace(plan_of(1), subnet=own, peers=peers), _always)
        assert len(chosen) == min(PROBED_NODES, len(subnets) - 1)
        probed.update(peer.node_id for peer in chosen)
    assert set(probed.values()) <= {min(PROBED_NODES, len(subnets) - 1)}


@pytest.mark.parametrize(("answer_s", "is_reported"), [(0.1, True), (2.0, False)])
async def test_the_tunnel_is_blamed_only_if_the_daemon_responds_promptly(
    autojump_clock, answer_s: float, is_reported: bool
) -> None:
    async def ping(node_id: str) -> None:
        await trio.sleep(answer_s)

    prober, silent = Prober(_always, ping=ping), Mock()
    with trio.move_on_after(60):
        await prober._probe_nodes(Mock(plan=plan_of(2), mtu=1450, adjacent=()), silent, silent)
    assert bool(prober.problems()) == is_reported
