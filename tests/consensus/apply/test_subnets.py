"""Tests that each overlay node keeps a subnet until it is removed, and that an alert reports when none is left."""

import random

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.apply.subnets import EXHAUSTED, EXHAUSTED6
from consensus.log.feature_levels import LEVEL
from consensus.model.overlay_network import DEFAULT_RANGE, Network, OverlayMode, OverlayReport, OverlayStatus
from consensus.outcomes import Refusal
from consensus.replica.state_machine import StateMachine
from tests.consensus.making import ADMIN, CLUSTER, Feed, facts

_TINY = replace(CLUSTER, network=Network(ranges=("10.244.0.0/23",)))


def _add_overlay_node(number: int) -> c.AddNode:
    return c.AddNode(f"n{number}", replace(facts(number), overlay=OverlayMode.VXLAN))


def _make_feed(cluster: object = CLUSTER) -> Feed:
    feed = Feed(StateMachine())
    feed.accepted(c.FoundCluster(cluster, ADMIN))  # type: ignore[arg-type]
    return feed


def _map_node_subnets(feed: Feed) -> dict[str, str | None]:
    return {node.id: node.subnet for node in feed.state.nodes.values()}


def test_a_node_of_the_overlay_keeps_its_subnet_across_restarts() -> None:
    feed = _make_feed()
    feed.accepted(_add_overlay_node(1), c.AddNode("n2", facts(2)), _add_overlay_node(3))
    assert _map_node_subnets(feed) == {"n1": "10.244.0.0/24", "n2": None, "n3": "10.244.1.0/24"}
    on, off = replace(facts(1), overlay=OverlayMode.HOST_GW), facts(1)
    feed.accepted(c.StartNode("n1", "b1", off), c.StartNode("n1", "b2", on), _add_overlay_node(3))
    assert _map_node_subnets(feed) == {"n1": "10.244.0.0/24", "n2": None, "n3": "10.244.1.0/24"}
    feed.accepted(c.StartNode("n2", "b1", replace(facts(2), overlay=OverlayMode.VXLAN)))
    assert _map_node_subnets(feed)["n2"] == "10.244.2.0/24"


@pytest.mark.parametrize("level", [2, 3, LEVEL])
def test_removing_a_node_frees_its_subnet_for_a_node_without_one(level: int) -> None:
    feed = _make_feed(replace(_TINY, feature_level=level))
    feed.accepted(_add_overlay_node(1), _add_overlay_node(2))
    assert not feed.state.alerts
    feed.accepted(_add_overlay_node(3))
    assert _map_node_subnets(feed)["n3"] is None
    alert = feed.state.alerts[EXHAUSTED]
    assert "n3 got no subnet" in alert.message
    assert alert.kind == (EXHAUSTED if level >= 3 else None)
    feed.accepted(c.RemoveNode("n1"))
    assert _map_node_subnets(feed) == {"n2": "10.244.1.0/24", "n3": "10.244.0.0/24"}
    assert not feed.state.alerts


def test_adding_a_range_gives_waiting_nodes_a_subnet() -> None:
    feed = _make_feed(_TINY)
    feed.accepted(_add_overlay_node(1), _add_overlay_node(2), _add_overlay_node(3), c.ExtendOverlay("10.246.0.0/16"))
    assert feed.state.cluster is not None
    assert feed.state.cluster.network.ranges == ("10.244.0.0/23", "10.246.0.0/16")
    assert _map_node_subnets(feed)["n3"] == "10.246.0.0/24"
    assert not feed.state.alerts


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("10.246.0.1/16", "expected an IPv4 range"),
        ("words", "expected an IPv4 range"),
        ("fd00::1/48", "expected an IPv6 range"),
        ("fd00::/72", "expected a /64 or larger"),
        ("2001:db8::/48", "expected a range of fc00::/7"),
        ("10.246.0.0/25", "expected a /24 or larger"),
        ("8.8.0.0/16", "expected a private range"),
        ("127.0.0.0/8", "expected a private range"),
        ("10.244.7.0/24", f"overlaps with {DEFAULT_RANGE}"),
        ("10.245.0.0/20", "overlaps with 10.245.0.0/16"),
    ],
)
def test_an_invalid_range_is_refused_with_the_reason(text: str, expected: str) -> None:
    feed = _make_feed()
    before = feed.state
    outcome = feed(c.ExtendOverlay(text, ipv6=":" in text))
    assert isinstance(outcome, Refusal)
    assert outcome.message.startswith("range: ")
    assert expected in outcome.message
    assert feed.state.cluster == before.cluster


def test_an_overlay_report_is_valid_only_until_the_daemon_restarts() -> None:
    feed = _make_feed()
    on = replace(facts(1), overlay=OverlayMode.VXLAN)
    feed.accepted(_add_overlay_node(1), c.StartNode("n1", "b1", on))
    report = OverlayReport(OverlayStatus.DEGRADED, "no iptables")
    feed.accepted(c.ReportOverlay("n1", "b1", report))
    assert feed.state.nodes["n1"].overlay == report
    feed.accepted(c.StartNode("n1", "b2", on))
    assert feed.state.nodes["n1"].overlay is None
    assert isinstance(feed(c.ReportOverlay("n1", "b1", report)), Refusal)
    assert isinstance(feed(c.ReportOverlay("n9", "b1", report)), Refusal)


@pytest.mark.parametrize("seed", range(20))
def test_no_two_nodes_ever_share_a_subnet(seed: int) -> None:
    print(f"seed {seed}")
    rng = random.Random(seed)
    feed = _make_feed(_TINY)
    extensions = iter(("10.246.0.0/24", "10.247.0.0/23"))
    for _ in range(60):
        number = rng.randint(1, 8)
        match rng.randrange(4):
            case 0 | 1:
                feed(_add_overlay_node(number))
            case 2:
                feed(c.RemoveNode(f"n{number}"))
            case _ if rng.random() < 0.1:
                feed(c.ExtendOverlay(next(extensions, "10.246.0.0/24")))
        assigned = [subnet for subnet in _map_node_subnets(feed).values() if subnet is not None]
        assert len(assigned) == len(set(assigned))
        assert (EXHAUSTED in feed.state.alerts) == (None in _map_node_subnets(feed).values())


def test_an_ipv6_range_gives_each_node_a_second_subnet() -> None:
    feed = _make_feed()
    feed.accepted(
        _add_overlay_node(1),
        _add_overlay_node(2),
        c.ExtendOverlay("fd12:3456:789a:0::/63", ipv6=True),
        c.AddNode("n0", facts(9)),
    )
    assert [feed.state.nodes[f"n{number}"].subnet6 for number in (0, 1, 2)] == [
        None,
        "fd12:3456:789a::/64",
        "fd12:3456:789a:1::/64",
    ]
    feed.accepted(_add_overlay_node(3))
    assert feed.state.nodes["n3"].subnet6 is None
    assert "n3 got no IPv6 subnet" in feed.state.alerts[EXHAUSTED6].message
    assert "overlaps with fd12:3456:789a::/63" in _get_refusal_message(feed, "fd12:3456:789a:1::/64")
    feed.accepted(c.ExtendOverlay("fd12:3456:789b::/48", ipv6=True))
    assert feed.state.nodes["n3"].subnet6 == "fd12:3456:789b::/64"
    assert EXHAUSTED6 not in feed.state.alerts


def _get_refusal_message(feed: Feed, text: str) -> str:
    outcome = feed(c.ExtendOverlay(text, ipv6=":" in text))
    assert isinstance(outcome, Refusal)
    return outcome.message
