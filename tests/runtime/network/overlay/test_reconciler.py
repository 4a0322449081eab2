"""Tests the overlay's desired network state and the changes that converge to it."""

import random

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.overlay_network import Encryption, Network, OverlayMode
from runtime.network.overlay import kernel_changes, reconciler
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.kernel_state import Route, WireguardPeer, WireguardSettings
from runtime.network.overlay.plan import BRIDGE, VXLAN, WIREGUARD, compute_overlay_mtu, derive_mac_address, plan
from tests.consensus.making import Feed, facts
from tests.runtime.network.overlay.fakes import OWN_KEY, FakeKernel, plan_of, settle


def test_a_new_machine_is_set_up_as_planned() -> None:
    kernel, wanted = FakeKernel(), plan_of(3)
    settle(kernel, wanted)
    bridge, vxlan = kernel.links[BRIDGE], kernel.links[VXLAN]
    assert (bridge.addresses, bridge.up, bridge.mtu) == ({"10.244.0.1/24"}, True, 1450)
    assert (vxlan.addresses, vxlan.up, vxlan.mtu) == ({"10.244.0.0/32"}, True, 1450)
    assert (bridge.mac, vxlan.mac) == ("0e:48:0a:f4:00:01", "0e:48:0a:f4:00:00")
    assert kernel.routes == {
        Route("10.244.1.0/24", "10.244.1.0", VXLAN, True, "10.244.0.1"),
        Route("10.244.2.0/24", "10.244.2.0", VXLAN, True, "10.244.0.1"),
    }
    assert kernel.neighbours == {
        "10.244.1.0": derive_mac_address("10.244.1.0"),
        "10.244.2.0": derive_mac_address("10.244.2.0"),
    }
    assert kernel.forwarding == {
        derive_mac_address("10.244.1.0"): "10.0.0.3",
        derive_mac_address("10.244.2.0"): "10.0.0.4",
    }
    kernel.apply(reconciler.compute_teardown_changes(kernel.read_state()))
    assert not kernel.routes
    assert VXLAN not in kernel.links


@pytest.mark.parametrize("seed", range(30))
def test_all_damage_is_repaired(seed: int) -> None:
    print(f"seed {seed}")
    rng = random.Random(seed)
    mode, encryption = rng.choice([OverlayMode.VXLAN, OverlayMode.HOST_GW]), rng.choice(list(Encryption))
    kernel, wanted = FakeKernel(), plan_of(4, mode, encryption)
    if wanted.tunnel_interface == VXLAN and rng.random() < 0.5:
        wanted = replace(wanted, direct_nodes=frozenset(peer.node_id for peer in wanted.peers[:2]))
    settle(kernel, wanted)
    complete = kernel.read_state()
    for _ in range(rng.randint(1, 5)):
        _apply_random_damage(kernel, rng)
    settle(kernel, wanted)
    assert kernel.read_state() == complete


def _apply_random_damage(kernel: FakeKernel, rng: random.Random) -> None:
    own = sorted(name for name in kernel.links if name.startswith("hivemind"))
    match rng.randrange(7):
        case 0 if own:
            kernel.delete(rng.choice(own))
        case 1 if own:
            name = rng.choice(own)
            kernel.links[name] = replace(kernel.links[name], up=False)
            kernel.routes = {route for route in kernel.routes if route.link != name}
        case 2 if kernel.routes:
            kernel.routes.remove(rng.choice(sorted(kernel.routes)))
        case 3:
            kernel.neighbours.pop("10.244.1.0", None)
            kernel.forwarding.clear()
        case 4 if set(own) - {WIREGUARD}:
            name = next(name for name in own if name != WIREGUARD)
            kernel.links[name] = replace(kernel.links[name], mac="02:02:02:02:02:02")
        case 5 if own:
            name = rng.choice(own)
            kernel.links[name] = replace(kernel.links[name], mtu=900, addresses=frozenset())
        case 6 if kernel.wireguard is not None:
            kernel.wireguard = rng.choice([replace(kernel.wireguard, port=1), replace(kernel.wireguard, public_key="")])
        case _:
            kernel.routes.add(Route("10.244.99.0/24", "10.0.0.99", "eth0", False))


def test_nodes_are_added_removed_and_moved() -> None:
    kernel, wanted = FakeKernel(), plan_of(3)
    settle(kernel, wanted)
    first, second = wanted.peers
    moved = replace(wanted, peers=(replace(first, address="10.0.0.77"),))
    settle(kernel, moved)
    assert kernel.forwarding == {first.mac: "10.0.0.77"}
    assert {route.subnet for route in kernel.routes} == {first.subnet}
    settle(kernel, replace(wanted, mode=OverlayMode.HOST_GW))
    assert VXLAN not in kernel.links
    assert kernel.routes == {
        Route(first.subnet, first.address, "eth0", False),
        Route(second.subnet, second.address, "eth0", False),
    }


def test_adjacent_nodes_have_a_direct_probe_route_and_responsive_ones_bypass_the_tunnel() -> None:
    kernel, wanted = FakeKernel(), plan_of(5)
    answering, silent, routed, named = wanted.peers
    routed, named = replace(routed, address="192.168.7.7"), replace(named, address="node-5.example")
    wanted = replace(wanted, peers=(answering, silent, routed, named), direct_nodes=frozenset())
    settle(kernel, wanted)
    probe_routes = {Route(f"{peer.tunnel_address}/32", peer.address, "eth0", False) for peer in (answering, silent)}
    tunnelled = {Route(peer.subnet, peer.tunnel_address, VXLAN, True, "10.244.0.1") for peer in wanted.peers}
    assert kernel.routes == probe_routes | tunnelled
    assert reconciler.list_directly_routed_nodes(wanted, kernel.read_state()) == frozenset()
    wanted = replace(wanted, direct_nodes=frozenset({answering.node_id, routed.node_id}))
    settle(kernel, wanted)
    direct = Route(answering.subnet, answering.address, "eth0", False)
    assert kernel.routes == {route for route in probe_routes | tunnelled if route.subnet != answering.subnet} | {direct}
    assert reconciler.list_directly_routed_nodes(wanted, kernel.read_state()) == {answering.node_id}
    kernel.delete(VXLAN)
    assert direct in kernel.routes
    settle(kernel, replace(wanted, direct_nodes=None))
    assert kernel.routes == tunnelled


def test_nodes_behind_a_router_have_no_direct_route() -> None:
    kernel, wanted = FakeKernel(), plan_of(2, OverlayMode.HOST_GW)
    wanted = replace(wanted, peers=(replace(wanted.peers[0], address="192.168.7.7"),))
    settle(kernel, wanted)
    assert not kernel.routes
    assert reconciler.list_unroutable_peers(wanted, kernel.read_state()) == wanted.peers


def test_an_advertised_address_without_an_interface_is_an_error() -> None:
    kernel, wanted = FakeKernel(), replace(plan_of(2), address="10.9.9.9")
    with pytest.raises(OverlayError, match=r"advertised address 10\.9\.9\.9"):
        reconciler.compute_changes(wanted, kernel.read_state())


def test_nodes_with_another_mode_are_reported() -> None:
    feed = Feed()
    feed.accepted(
        c.AddNode("n1", replace(facts(1), overlay=OverlayMode.VXLAN)),
        c.AddNode("n2", replace(facts(2), overlay=OverlayMode.HOST_GW)),
        c.AddNode("n3", facts(3)),
    )
    wanted = plan(feed.state, "n1")
    assert wanted is not None
    assert (wanted.peers, wanted.problems) == ((), ("n2 uses host-gw, this node vxlan",))
    assert plan(feed.state, "n3") is None
    assert plan(feed.state, "n9") is None


def test_the_mtu_leaves_room_for_the_outer_headers() -> None:
    """RFC 7348 §5: outer Ethernet aside, IP 20 or 40, UDP 8, VXLAN 8, inner Ethernet 14."""
    assert compute_overlay_mtu(VXLAN, "10.0.0.1", 1500) == 1450
    assert compute_overlay_mtu(VXLAN, "fd00::1", 1500) == 1430
    assert compute_overlay_mtu(VXLAN, "10.0.0.1", 9000) == 8950
    assert compute_overlay_mtu(None, "10.0.0.1", 1500) == 1500
    assert compute_overlay_mtu(WIREGUARD, "10.0.0.1", 1500) == 1440
    assert compute_overlay_mtu(WIREGUARD, "fd00::1", 1500) == 1420


_ENCRYPTED = {"encryption": Encryption.WIREGUARD}
_REJECTING = Route("10.244.0.0/16", "", "", False)


@pytest.mark.parametrize("mode", [OverlayMode.VXLAN, OverlayMode.HOST_GW])
def test_an_encrypted_overlay_uses_wireguard_only(mode: OverlayMode) -> None:
    kernel, plain = FakeKernel(), plan_of(3, mode)
    settle(kernel, plain)
    wanted = replace(plain, **_ENCRYPTED)
    settle(kernel, wanted)
    assert VXLAN not in kernel.links
    tunnel = kernel.links[WIREGUARD]
    assert (tunnel.addresses, tunnel.up, tunnel.mtu) == ({"10.244.0.0/32"}, True, 1440)
    assert kernel.routes == {
        Route("10.244.1.0/24", "", WIREGUARD, False),
        Route("10.244.2.0/24", "", WIREGUARD, False),
        _REJECTING,
    }
    peers = {
        WireguardPeer("key2", "10.0.0.3:51842", ("10.244.1.0/24",)),
        WireguardPeer("key3", "10.0.0.4:51842", ("10.244.2.0/24",)),
    }
    assert kernel.wireguard == WireguardSettings(OWN_KEY, 51842, frozenset(peers))
    settle(kernel, plain)
    assert WIREGUARD not in kernel.links
    assert _REJECTING not in kernel.routes


def test_packets_are_rejected_before_the_encrypted_tunnel_exists() -> None:
    """Adding the tunnel is the last change. If it fails, those before it must already prevent unencrypted packets."""
    kernel, plain = FakeKernel(), plan_of(2)
    settle(kernel, plain)
    due = reconciler.compute_changes(replace(plain, **_ENCRYPTED), kernel.read_state())
    assert due[-1] == kernel_changes.AddWireguard(WIREGUARD)
    kernel.apply(due[:-1])
    assert kernel.routes == {_REJECTING}
    assert VXLAN not in kernel.links


def test_a_node_without_a_key_is_not_a_peer() -> None:
    feed = Feed(network=Network(encryption=Encryption.WIREGUARD))
    feed.accepted(c.AddNode("n1", replace(facts(1), overlay=OverlayMode.VXLAN, overlay_key=OWN_KEY)))
    feed.accepted(c.AddNode("n2", replace(facts(2), overlay=OverlayMode.HOST_GW, overlay_key="key2")))
    feed.accepted(c.AddNode("n3", replace(facts(3), overlay=OverlayMode.VXLAN)))
    wanted = plan(feed.state, "n1")
    assert wanted is not None
    assert [peer.node_id for peer in wanted.peers] == ["n2"]
    assert wanted.problems == ("n3 has no key: nothing is sent to it unencrypted",)
