"""Compute the changes that set up the overlay's VXLAN or WireGuard interface and its peers. Does no I/O.

Both tunnels consist of an interface with this node's tunnel address, and a route to each peer's subnet. Some properties
of an interface cannot be changed once it exists; if one of them is wrong, the interface is deleted and added again.
"""

from collections.abc import Iterator

from runtime.network.overlay.kernel_changes import (
    AddAddress,
    AddForwarding,
    AddVxlan,
    AddWireguard,
    AnyChange,
    ConfigureWireguard,
    DeleteForwarding,
    DeleteLink,
    DeleteNeighbour,
    SetLink,
    SetNeighbour,
)
from runtime.network.overlay.kernel_state import (
    KernelState,
    Link,
    Route,
    VxlanSettings,
    WireguardPeer,
    WireguardSettings,
)
from runtime.network.overlay.plan import (
    IPV6_MTU,
    KEEPALIVE_S,
    VXLAN,
    VXLAN_ID,
    VXLAN_PORT,
    WIREGUARD,
    WIREGUARD_PORT,
    OverlayPlan,
    compute_overlay_mtu,
)

TUNNELS = (VXLAN, WIREGUARD)


def compute_unused_tunnel_deletions(plan: OverlayPlan, actual: KernelState) -> Iterator[AnyChange]:
    """Yield the changes that delete tunnels that the plan does not use."""
    for name in TUNNELS:
        if name in actual.links and name != plan.tunnel_interface:
            yield DeleteLink(name)


def compute_tunnel_changes(plan: OverlayPlan, actual: KernelState, underlay: Link, mtu: int) -> Iterator[AnyChange]:
    """Yield the changes that set up the plan's tunnel, if it has one."""
    name = plan.tunnel_interface
    if name is None:
        return
    if find_usable_tunnel_link(plan, actual, underlay) is None:
        if name in actual.links:
            yield DeleteLink(name)
        if name == VXLAN:
            yield AddVxlan(
                VXLAN, mtu, plan.mac, VXLAN_ID, VXLAN_PORT, plan.local_address, _choose_vxlan_bind_link(plan, underlay)
            )
        else:
            yield AddWireguard(WIREGUARD)
        return
    if name == WIREGUARD and actual.wireguard != (wanted := _make_wireguard_config(plan)):
        yield ConfigureWireguard(WIREGUARD, WIREGUARD_PORT, tuple(sorted(wanted.peers)))
    yield from compute_link_changes(actual, name, mtu, f"{plan.tunnel_address}/32")
    if name == VXLAN:
        yield from _compute_vxlan_entry_changes(plan, actual)


def find_usable_tunnel_link(plan: OverlayPlan, actual: KernelState, underlay: Link) -> Link | None:
    """Return the plan's tunnel link if it exists and its immutable properties are right, otherwise None."""
    if plan.tunnel_interface is None:
        return None
    link = actual.links.get(plan.tunnel_interface)
    if link is None or not link.addresses <= {f"{plan.tunnel_address}/32"}:
        return None
    if plan.tunnel_interface == WIREGUARD:
        return None if actual.wireguard is None else link
    wanted = VxlanSettings(VXLAN_ID, VXLAN_PORT, plan.local_address, _choose_vxlan_bind_link(plan, underlay), False)
    return link if (link.vxlan, link.mac) == (wanted, plan.mac) else None


def _choose_vxlan_bind_link(plan: OverlayPlan, underlay: Link) -> str | None:
    """Return the underlay link to bind the VXLAN interface to, or None if the tunnel must fragment.

    The kernel limits the MTU of a bound interface to what fits into its underlay link.
    """
    must_fragment = plan.subnet6 and compute_overlay_mtu(VXLAN, plan.local_address, underlay.mtu) < IPV6_MTU
    return None if must_fragment else underlay.name


def compute_tunnel_routes(plan: OverlayPlan, link: Link, bridge: Link | None) -> set[Route]:
    """Return the routes through the tunnel `link`."""
    if plan.tunnel_interface == WIREGUARD:
        return {Route(subnet, "", link.name, False) for peer in plan.peers for subnet in peer.subnets}
    routes6 = {Route(peer.subnet6, peer.next_hop6, link.name, False) for peer in plan.peers if peer.subnet6}
    # Replies to the tunnel address may take the direct path, which other nodes keep for probes even where it drops all
    # packets. So the node sends from its gateway address, as soon as the kernel has that address.
    has_gateway = bridge is not None and bridge.up and plan.bridge_addresses[0] in bridge.addresses
    source = plan.gateway if has_gateway else ""
    return {Route(peer.subnet, peer.tunnel_address, link.name, True, source) for peer in plan.peers} | routes6


def make_plaintext_blocking_routes(plan: OverlayPlan) -> set[Route]:
    """Return the routes that reject an encrypted overlay's packets when there is no tunnel route for them.

    Otherwise the machine's default route would send those packets unencrypted.
    """
    ranges = (*plan.ranges, *plan.ranges6) if plan.tunnel_interface == WIREGUARD else ()
    return {Route(range_, "", "", False) for range_ in ranges}


def compute_link_changes(actual: KernelState, name: str, mtu: int, *addresses: str) -> Iterator[AnyChange]:
    """Yield the changes that bring a link up with this MTU and these addresses."""
    link = actual.links.get(name)
    for address in addresses:
        if link is None or address not in link.addresses:
            yield AddAddress(name, address)
    if link is None or not link.up or link.mtu != mtu:
        yield SetLink(name, mtu)


def _make_wireguard_config(plan: OverlayPlan) -> WireguardSettings:
    keepalive_s = KEEPALIVE_S if plan.inner_address else 0
    peers = frozenset(
        WireguardPeer(
            peer.key, f"{_bracket_if_ipv6(peer.address)}:{WIREGUARD_PORT}", tuple(sorted(peer.subnets)), keepalive_s
        )
        for peer in plan.peers
    )
    return WireguardSettings(plan.key, WIREGUARD_PORT, peers)


def _bracket_if_ipv6(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def _compute_vxlan_entry_changes(plan: OverlayPlan, actual: KernelState) -> Iterator[AnyChange]:
    """Yield the changes to the VXLAN interface's neighbour and forwarding entries.

    Neighbour entries map the peers' tunnel addresses to their MACs. Forwarding entries map those MACs to the peers'
    real addresses.
    """
    neighbours = {(peer.tunnel_address, peer.mac) for peer in plan.peers}
    neighbours |= {(peer.next_hop6, peer.mac) for peer in plan.peers if peer.subnet6}
    forwarding = {(peer.mac, peer.address) for peer in plan.peers}
    kept = {address for address, _ in neighbours}
    for address, _ in sorted(actual.neighbours):
        if address not in kept:
            yield DeleteNeighbour(VXLAN, address)
    for mac, address in sorted(actual.forwarding - forwarding):
        yield DeleteForwarding(VXLAN, mac, address)
    for address, mac in sorted(neighbours - actual.neighbours):
        yield SetNeighbour(VXLAN, address, mac)
    for mac, address in sorted(forwarding - actual.forwarding):
        yield AddForwarding(VXLAN, mac, address)
