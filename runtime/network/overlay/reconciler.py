"""Compute the changes that bring the kernel's network state in line with the overlay plan. Does no I/O.

Some changes depend on the result of others; for example, a new interface must be up before it can have routes. So the
driver applies changes and reads the state again until no more changes are due.
"""

import ipaddress
from collections.abc import Iterator, Mapping, Sequence

from consensus.model.overlay_network import OverlayMode
from runtime.network.overlay import tunnels
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.kernel_changes import AddBridge, AddRoute, AnyChange, DeleteLink, DeleteRoute, SetMac
from runtime.network.overlay.kernel_state import KernelState, Link, Route
from runtime.network.overlay.plan import BRIDGE, IPV6_MTU, OverlayPlan, Peer, compute_overlay_mtu


def find_link_by_address(links: Mapping[str, Link], address: str) -> Link | None:
    """Return the link that has `address`, or None."""
    return next((link for link in links.values() if address in (own.partition("/")[0] for own in link.addresses)), None)


def get_underlay_link(links: Mapping[str, Link], address: str) -> Link:
    """Return the underlay link, which is the link that has `address`. Raises OverlayError."""
    link = find_link_by_address(links, address)
    if link is None:
        raise OverlayError(f"no interface of this machine has the advertised address {address}")
    return link


def unfragmented_mtu(plan: OverlayPlan, links: Mapping[str, Link]) -> int:
    """Return the largest packet size that the tunnel sends without fragmenting. Raises OverlayError."""
    return compute_overlay_mtu(
        plan.tunnel_interface, plan.local_address, get_underlay_link(links, plan.local_address).mtu
    )


def planned_mtu(plan: OverlayPlan, links: Mapping[str, Link]) -> int:
    """Return the MTU for the overlay's links. Raises OverlayError.

    IPv6 requires a minimum MTU, which may force the tunnel to fragment.
    """
    return max(unfragmented_mtu(plan, links), IPV6_MTU if plan.subnet6 else 0)


def compute_changes(plan: OverlayPlan, actual: KernelState) -> list[AnyChange]:
    """Return the changes to make now, or an empty list if the kernel matches the plan. Raises OverlayError.

    Routes and tunnels that are no longer used are removed first, so that this happens even if a later change fails.
    """
    underlay, mtu = get_underlay_link(actual.links, plan.local_address), planned_mtu(plan, actual.links)
    return [
        *_compute_route_changes(plan, actual, underlay),
        *tunnels.compute_unused_tunnel_deletions(plan, actual),
        *_compute_bridge_changes(plan, actual, mtu),
        *tunnels.compute_tunnel_changes(plan, actual, underlay, mtu),
    ]


def list_adjacent_peers(plan: OverlayPlan, actual: KernelState) -> tuple[Peer, ...]:
    """Return the peers on the same network as this node, with no router or NAT in between. Raises OverlayError."""
    own = [
        ipaddress.ip_interface(text).network for text in get_underlay_link(actual.links, plan.local_address).addresses
    ]
    return tuple(peer for peer in plan.peers if _is_address_in_networks(own, peer.address))


def _is_address_in_networks(networks: Sequence[ipaddress.IPv4Network | ipaddress.IPv6Network], address: str) -> bool:
    """Return whether `address` is in any of `networks`. False for a host name, which a node may advertise instead."""
    try:
        return any(ipaddress.ip_address(address) in network for network in networks)
    except ValueError:
        return False


def list_unroutable_peers(plan: OverlayPlan, actual: KernelState) -> tuple[Peer, ...]:
    """Return the peers that this node cannot reach in host-gw mode, which has no tunnel. Raises OverlayError."""
    if plan.tunnel_interface is not None or plan.mode is not OverlayMode.HOST_GW:
        return ()
    reachable = list_adjacent_peers(plan, actual)
    return tuple(peer for peer in plan.peers if peer not in reachable)


def list_directly_routed_nodes(plan: OverlayPlan, actual: KernelState) -> frozenset[str]:
    """Return the ids of the nodes whose containers currently have a direct route. Raises OverlayError."""
    underlay = get_underlay_link(actual.links, plan.local_address)
    return frozenset(
        peer.node_id for peer in plan.peers if _make_direct_route(peer, peer.subnet, underlay) in actual.routes
    )


def compute_teardown_changes(actual: KernelState) -> list[AnyChange]:
    """Return the changes that remove all routes and tunnels of the overlay.

    The bridge belongs to the engine's network, and is removed with that network.
    """
    deletions: list[AnyChange] = [DeleteRoute(route) for route in sorted(actual.routes)]
    return [*deletions, *(DeleteLink(name) for name in tunnels.TUNNELS if name in actual.links)]


def _compute_bridge_changes(plan: OverlayPlan, actual: KernelState, mtu: int) -> Iterator[AnyChange]:
    if BRIDGE not in actual.links:
        yield AddBridge(BRIDGE, mtu, plan.gateway_mac)
    elif actual.links[BRIDGE].mac != plan.gateway_mac:
        yield SetMac(BRIDGE, plan.gateway_mac)
    yield from tunnels.compute_link_changes(actual, BRIDGE, mtu, *plan.bridge_addresses)


def _compute_route_changes(plan: OverlayPlan, actual: KernelState, underlay: Link) -> Iterator[AnyChange]:
    wanted = tunnels.make_plaintext_blocking_routes(plan)
    if plan.tunnel_interface is not None:
        tunnel = tunnels.find_usable_tunnel_link(plan, actual, underlay)
        direct = set(_list_direct_routes(plan, actual, underlay))
        direct_keys = {route.key for route in direct}
        if tunnel is not None and tunnel.up:
            tunnelled = tunnels.compute_tunnel_routes(plan, tunnel, actual.links.get(BRIDGE))
            wanted |= {route for route in tunnelled if route.key not in direct_keys}
        wanted |= direct
    else:
        wanted |= {_make_direct_route(peer, peer.subnet, underlay) for peer in list_adjacent_peers(plan, actual)}
    # Adding a route replaces one with the same key.
    wanted_keys = {route.key for route in wanted}
    for route in sorted(actual.routes - wanted):
        if route.key not in wanted_keys:
            yield DeleteRoute(route)
    for route in sorted(wanted - actual.routes):
        yield AddRoute(route)


def _list_direct_routes(plan: OverlayPlan, actual: KernelState, underlay: Link) -> Iterator[Route]:
    """Yield the routes that bypass the tunnel.

    There is a route to each adjacent node's tunnel address, for direct probes, and a route to the containers of each
    node that responded to those probes.
    """
    if plan.direct_nodes is None:
        return
    for peer in list_adjacent_peers(plan, actual):
        yield _make_direct_route(peer, f"{peer.tunnel_address}/32", underlay)
        if peer.node_id in plan.direct_nodes:
            yield _make_direct_route(peer, peer.subnet, underlay)


def _make_direct_route(peer: Peer, subnet: str, underlay: Link) -> Route:
    return Route(subnet, peer.address, underlay.name, False)
