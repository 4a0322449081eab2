"""Derive the desired configuration of this node's part of the overlay network from the cluster state.

Each node has a subnet, and two addresses in it for itself, as in flannel: the gateway (.1) on its containers' bridge,
and the tunnel address (.0) on the tunnel interface. An encrypted overlay uses a WireGuard tunnel between all nodes,
regardless of their modes.

MAC addresses are derived from these IP addresses. So every node knows the MAC addresses of all other nodes' tunnel
interfaces. And a bridge that was deleted is recreated with the same MAC, which its containers cache for up to a minute.

This module does no I/O.
"""

import ipaddress
import re
from collections.abc import Sequence
from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.node import Node
from consensus.model.overlay_network import Encryption, Network, OverlayMode, OverlaySettings
from consensus.model.setting import read_settings_section
from consensus.store.state import State
from runtime.network.overlay.address_ranges import HostNetwork, find_overlapping_network, list_networks_within
from runtime.network.overlay.errors import OverlayError

NETWORK = "hivemind"
BRIDGE = "hivemind0"
VXLAN = "hivemind-vxlan"
VXLAN_ID = 42
VXLAN_PORT = 4789
WIREGUARD = "hivemind-wg"
WIREGUARD_PORT = 51842
"""A non-default port, because WireGuard's default, 51820, may be in use by one of the machine's own tunnels."""
KEEPALIVE_S = 25
"""The WireGuard keepalive interval, as suggested by wg(8). NAT routers often forget an idle UDP flow after 30 s."""
DNS_PORT, ECHO_PORT = 53, 51843
"""The ports of the DNS resolver and of the connectivity probes, on this node's own overlay addresses."""
TUNNEL_PORTS = {VXLAN: VXLAN_PORT, WIREGUARD: WIREGUARD_PORT}
_OUTER_BYTES = {4: 28, 6: 48}
"""The size of the outer IP (20 or 40) and UDP (8) headers, by IP version."""
_OVERHEAD_BYTES = {VXLAN: 22, WIREGUARD: 32}
"""The size of each tunnel's own headers.

VXLAN has its header (8) and the inner Ethernet header (14) (RFC 7348 §5). WireGuard has type, receiver, counter and tag
(WireGuard §5.4.6).
"""
IPV6_MTU = 1280
"""The minimum MTU for IPv6. Linux disables IPv6 on a link with a smaller MTU (RFC 8200 §5)."""
_TAILSCALE = (ipaddress.ip_network("100.64.0.0/10"), ipaddress.ip_network("fd7a:115c:a1e0::/48"))
"""The addresses of Tailscale, and of VPNs like it."""
_LINK_LOCAL = ipaddress.IPv6Address("fe80::")
_ENGINE_BRIDGE = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}")
_MAC_PREFIX = "0e:48"
"""The prefix of the overlay's MAC addresses: locally administered and unicast."""
_CACHED_SUBNETS = 8192
"""The size of the caches for node addresses, which are derived again at each Raft commit."""


class Peer(Struct, frozen=True):
    """Another node of the overlay. `address` is its address outside of the overlay, `key` its WireGuard public key."""

    node_id: str
    subnet: str
    address: str
    key: str = ""
    subnet6: str = ""

    @property
    def subnets(self) -> tuple[str, ...]:
        return (self.subnet, self.subnet6) if self.subnet6 else (self.subnet,)

    @property
    def next_hop6(self) -> str:
        """The next hop of IPv6 routes to this node: a link-local address derived from its tunnel address.

        No interface has this address, but a static neighbour entry supplies its MAC address.
        """
        return str(ipaddress.IPv6Address(int(_LINK_LOCAL) + int(ipaddress.IPv4Address(self.tunnel_address))))

    @property
    def gateway(self) -> str:
        return gateway(self.subnet)

    @property
    def tunnel_address(self) -> str:
        return derive_tunnel_address(self.subnet)

    @property
    def mac(self) -> str:
        return derive_mac_address(self.tunnel_address)


class OverlayPlan(Struct, frozen=True, kw_only=True):
    """The desired overlay network configuration of this node.

    Attributes:
        address: this node's address outside of the overlay.
        inner_address: behind NAT, the machine's own address, to which `address` is translated; otherwise empty.
        key: this node's WireGuard public key.
        peers: the nodes that this node can send to.
        problems: messages that explain why this node cannot send to the remaining nodes.
        excluded: networks of this machine that lie within the overlay's address ranges. The overlay does not use them.
        direct_nodes: the ids of the nodes to which packets go without the tunnel (see `direct_probes`); None if the
            tunnel must always be used.
        service_range: the range of virtual addresses; empty for IPv6, which has none.
        excluded_from_services: networks of this machine that lie within `service_range`.
        routed_from: the networks that may route to containers, of both IP versions; None if no admin has chosen.
        engine_bridges: the bridges of the engine's other networks.
    """

    mode: OverlayMode
    subnet: str
    address: str
    ranges: tuple[str, ...]
    peers: tuple[Peer, ...]
    problems: tuple[str, ...] = ()
    encryption: Encryption = Encryption.OFF
    key: str = ""
    ranges6: tuple[str, ...] = ()
    subnet6: str = ""
    direct_nodes: frozenset[str] | None = None
    excluded: tuple[str, ...] = ()
    inner_address: str = ""
    service_range: str = ""
    excluded_from_services: tuple[str, ...] = ()
    routed_from: tuple[str, ...] | None = None
    engine_bridges: tuple[str, ...] = ()

    @property
    def local_address(self) -> str:
        """The address of this machine from which the tunnel sends."""
        return self.inner_address or self.address

    @property
    def gateway6(self) -> str:
        """The IPv6 gateway address, or "" if the node has no IPv6."""
        return gateway6(self.subnet6) if self.subnet6 else ""

    @property
    def bridge_addresses(self) -> tuple[str, ...]:
        """The gateway addresses with their prefix lengths."""
        pairs = ((self.subnet, self.gateway), (self.subnet6, self.gateway6))
        return tuple(f"{address}/{subnet.partition('/')[2]}" for subnet, address in pairs if subnet)

    @property
    def tunnel_interface(self) -> str | None:
        """The interface of the tunnel; None if packets are routed without one."""
        if self.encryption is Encryption.WIREGUARD:
            return WIREGUARD
        return VXLAN if self.mode is OverlayMode.VXLAN else None

    @property
    def gateway(self) -> str:
        return gateway(self.subnet)

    @property
    def tunnel_address(self) -> str:
        return derive_tunnel_address(self.subnet)

    @property
    def mac(self) -> str:
        return derive_mac_address(self.tunnel_address)

    @property
    def gateway_mac(self) -> str:
        return derive_mac_address(self.gateway)


@lru_cache(_CACHED_SUBNETS)
def gateway(subnet: str) -> str:
    return str(ipaddress.IPv4Network(subnet)[1])


@lru_cache(_CACHED_SUBNETS)
def gateway6(subnet: str) -> str:
    return str(ipaddress.IPv6Network(subnet)[1])


@lru_cache(_CACHED_SUBNETS)
def derive_tunnel_address(subnet: str) -> str:
    return str(ipaddress.IPv4Network(subnet)[0])


def derive_node_own_addresses(subnet: str) -> tuple[str, str]:
    """Return the two addresses in a subnet that belong to the node itself. Its packets may come from either."""
    return gateway(subnet), derive_tunnel_address(subnet)


def derive_mac_address(address: str) -> str:
    octets = ipaddress.IPv4Address(address).packed
    return ":".join([_MAC_PREFIX, *(f"{octet:02x}" for octet in octets)])


def is_engine_bridge(link: str) -> bool:
    """Return whether `link` has a name that Docker gives to the bridges of its networks."""
    return _ENGINE_BRIDGE.fullmatch(link) is not None


def compute_overlay_mtu(tunnel: str | None, address: str, underlay_mtu: int) -> int:
    """Return the largest packet size that, with the tunnel's headers, fits into one packet of the underlay network."""
    if tunnel is None:
        return underlay_mtu
    outer_bytes = _OUTER_BYTES[ipaddress.ip_address(address).version]
    return underlay_mtu - outer_bytes - _OVERHEAD_BYTES[tunnel]


def plan(state: State, node_id: str) -> OverlayPlan | None:
    """Return the node's overlay plan, or None if it is not in the overlay or has no subnet yet."""
    own = state.nodes.get(node_id)
    if own is None or own.subnet is None or own.facts.overlay is OverlayMode.OFF:
        return None
    cluster = state.cluster
    network = Network() if cluster is None else cluster.network
    peers, mismatches = [], []
    for node in sorted(state.nodes.values(), key=lambda node: node.id):
        if node.id == node_id or node.subnet is None or node.facts.overlay is OverlayMode.OFF:
            continue
        mismatch = _explain_incompatibility(own, node, network.encryption)
        if mismatch is None:
            both_have_ipv6 = network.ranges6 and own.subnet6 and node.subnet6
            subnet6 = node.subnet6 or "" if both_have_ipv6 else ""
            peers.append(Peer(node.id, node.subnet, node.facts.address, node.facts.overlay_key, subnet6))
        else:
            mismatches.append(mismatch)
    settings = read_settings_section(state.settings, OverlaySettings)
    tunnelled = OverlayPlan(
        mode=own.facts.overlay,
        subnet=own.subnet,
        address=own.facts.address,
        ranges=network.ranges,
        peers=tuple(peers),
        problems=tuple(mismatches),
        encryption=network.encryption,
        key=own.facts.overlay_key,
        ranges6=network.ranges6,
        subnet6=own.subnet6 or "",
        service_range=network.service_range,
        routed_from=settings.parse_routed_from(),
    )
    may_be_direct = tunnelled.tunnel_interface == VXLAN and settings.direct
    return replace(tunnelled, direct_nodes=frozenset()) if may_be_direct else tunnelled


def exclude_own_networks(plan: OverlayPlan, own_networks: Sequence[HostNetwork]) -> OverlayPlan:
    """Return the plan without the routes that would cut this machine off from its own networks.

    Raises:
        OverlayError: this node's own subnet overlaps with one of the machine's networks.
    """
    inside = list_networks_within(own_networks, plan.ranges)
    if (network := find_overlapping_network(plan.subnet, inside)) is not None:
        raise OverlayError(
            f"this node's subnet {plan.subnet} overlaps with {network.subnet}, which this machine has on"
            f" {network.link}: bootstrap a cluster with another --overlay-range"
        )
    peers, problems = [], list(plan.problems)
    for peer in plan.peers:
        if (network := find_overlapping_network(peer.subnet, inside)) is None:
            peers.append(peer)
        else:
            problems.append(
                f"containers of {peer.node_id} cannot be reached: their subnet {peer.subnet} overlaps with"
                f" {network.subnet}, which this machine has on {network.link}"
            )
    among_services = list_networks_within(own_networks, (plan.service_range,)) if plan.service_range else ()
    return replace(
        plan,
        peers=tuple(peers),
        problems=tuple(problems),
        excluded=tuple(network.subnet for network in inside),
        excluded_from_services=tuple(network.subnet for network in among_services),
    )


def adjust_plan_for_nat(plan: OverlayPlan, default_sources: Sequence[str]) -> OverlayPlan:
    """Adjust the plan for a machine whose advertised address is on none of its interfaces.

    Args:
        default_sources: the machine's addresses on its default routes.
    """
    advertised = ipaddress.ip_address(plan.address)
    inner = next((each for each in default_sources if ipaddress.ip_address(each).version == advertised.version), "")
    if not any(advertised in network for network in _TAILSCALE):
        return replace(plan, inner_address=inner)
    # Containers can start before the VPN does, but their packets must not take the default route in its place.
    problem = f"no interface of this machine has the advertised address {plan.address}: is its VPN running?"
    return replace(plan, inner_address=inner, peers=(), problems=(*plan.problems, problem))


def without_ipv6(plan: OverlayPlan) -> OverlayPlan:
    """Return the plan without IPv6, for a machine that does not support it."""
    return replace(plan, ranges6=(), subnet6="", peers=tuple(replace(peer, subnet6="") for peer in plan.peers))


def _explain_incompatibility(own: Node, other: Node, encryption: Encryption) -> str | None:
    """Return why the two nodes cannot send packets to each other, or None if they can."""
    if encryption is Encryption.OFF:
        if other.facts.overlay is own.facts.overlay:
            return None
        return f"{other.id} uses {other.facts.overlay}, this node {own.facts.overlay}"
    return None if other.facts.overlay_key else f"{other.id} has no key: nothing is sent to it unencrypted"
