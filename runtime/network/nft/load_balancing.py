"""Build the nftables DNAT rules that load-balance connections from a frontend to its backends. Does no I/O.

A frontend is a published port or a port of a service's virtual IP address. Each frontend has its own chain, found
through a verdict map, so the cost per connection does not grow with the number of services, and a backend change
touches only one chain. The order of weighted round-robin is precomputed.

A port group (a large port range) also has a single chain. It is reached by one rule that matches the group's ranges, so
the group's size costs nothing. A virtual address may have an additional chain for all its other ports and protocols,
which rewrites only the address.
"""

import ipaddress
from collections.abc import Collection, Sequence

from msgspec import Struct

from consensus.model.published_port import PublishedPort, group_into_ranges
from consensus.model.service import Strategy
from runtime.network.frontends import PortGroup, SinglePort, first_port, port_address, port_number
from runtime.network.nft import expressions
from runtime.network.nft.ruleset import IPV4, Chain, Expression, Family, Hook, NamedSet
from runtime.network.routes import Backend, Frontend, Route, VirtualAddressPort

ADDRESSES, PORTS, HAIRPINS = "service_addresses", "published_ports", "own_pairs"
"""The kernel's names for the verdict maps of virtual addresses and published ports, and for the hairpin set."""
ALL_PORTS = "whole_addresses"
"""The name of the verdict map of virtual addresses that forward all ports to replicas."""
MAX_CYCLE_LENGTH = 256
"""The maximum length of one frontend's round-robin cycle. Weights with a larger sum are scaled down."""
BEFORE_DOCKER = -110
"""The hook priority of Hivemind's DNAT rules, which puts them before Docker's at -100 (dstnat)."""
_BEFORE_MASQUERADE = 90
_LOOPBACK = "127.0.0.0/8"


class LocalOverlayConfig(Struct, frozen=True, kw_only=True):
    """The overlay as this node sees it.

    Attributes:
        subnet: the subnet of this node's containers.
        gateway: this node's own address in the overlay.
        ranges: the address ranges of all containers.
        service_range: the range of the services' virtual addresses.
        node_addresses: the overlay addresses of the nodes themselves.
        excluded: networks of this machine that lie within one of these ranges. The overlay does not use them.
        is_bridge_filtered: whether nftables rules apply to packets between this node's containers.
    """

    node_id: str
    subnet: str
    gateway: str
    ranges: tuple[str, ...]
    service_range: str
    node_addresses: frozenset[str]
    excluded: tuple[str, ...] = ()
    is_bridge_filtered: bool = True


def kernel_can_balance(route: Route, overlay: LocalOverlayConfig) -> bool:
    """Return whether the kernel supports the route's balancing policy and can reach all of its backends.

    The kernel does not count connections, cannot send a PROXY header, and loses session affinity when backends change.
    It cannot skip a failing backend, either. Replicas are probed by their own nodes, but only the userspace proxy
    notices that an external endpoint is failing.
    """
    policy = route.policy
    if policy.checked and any(not backend.node_id for backend in route.backends):
        return False
    if policy.strategy == Strategy.LEAST_CONNECTIONS or policy.proxy_protocol or policy.sticky_s:
        return False
    return all(
        not backend.node_id or is_address_in_ranges(backend.address, overlay.ranges) for backend in route.backends
    )


def is_address_in_ranges(address: str, ranges: Sequence[str]) -> bool:
    return any(ipaddress.IPv4Address(address) in ipaddress.IPv4Network(range_) for range_ in ranges)


def make_frontend_chain_name(frontend: Frontend) -> str:
    if isinstance(frontend, PortGroup):
        return f"{make_frontend_chain_name(frontend.first)}_group"
    if isinstance(frontend, VirtualAddressPort):
        return f"service_{frontend.virtual_ip.replace('.', '_')}_{frontend.protocol}_{frontend.port}"
    at = f"_{frontend.address.replace('.', '_')}" if frontend.address else ""
    return f"published{at}_{frontend.protocol}_{frontend.host_port}"


def get_verdict_map_key(frontend: SinglePort) -> tuple[str | int, ...]:
    """Return the key of a frontend in its verdict map."""
    if isinstance(frontend, VirtualAddressPort):
        return frontend.virtual_ip, frontend.protocol, frontend.port
    if frontend.address:
        return frontend.address, frontend.protocol, frontend.host_port
    return frontend.protocol, frontend.host_port


def get_verdict_map_name(frontend: SinglePort) -> str:
    return PORTS if isinstance(frontend, PublishedPort) and not frontend.address else ADDRESSES


def kernel_can_redirect(frontend: Frontend) -> bool:
    """Return whether the kernel can redirect connections to `frontend`. It cannot for IPv6 or loopback addresses."""
    frontend = first_port(frontend)
    if isinstance(frontend, VirtualAddressPort) or not frontend.address:
        return True
    address = ipaddress.ip_address(frontend.address)
    return address.version == 4 and not address.is_loopback


def _make_frontend_conditions(frontend: Frontend) -> list[Expression]:
    """Return the match conditions that a frontend's rule needs in addition to its map key.

    A port published on a specific address must check that the address is local, since it may belong to another machine.
    """
    frontend = first_port(frontend)
    protocol = expressions.equal(expressions.PROTOCOL, frontend.protocol)
    at_address = isinstance(frontend, PublishedPort) and frontend.address
    return [expressions.TARGET_IS_THIS_NODE, protocol] if at_address else [protocol]


def make_backend_chain(frontend: Frontend, route: Route, overlay: LocalOverlayConfig) -> Chain | None:
    """Return the chain that sends each connection to the next backend, or None if there is no backend."""
    backends = compute_round_robin_cycle(route, overlay)
    if not backends:
        return None
    if isinstance(frontend, PortGroup):
        return make_port_group_chain(frontend, route, backends)
    targets = {"set": [[i, {"concat": [backend.address, backend.port]}] for i, backend in enumerate(backends)]}
    choice = {"map": {"key": _backend_index_expression(route, len(backends)), "data": targets}}
    return Chain(((*_make_frontend_conditions(frontend), {"dnat": {"family": "ip", "addr": choice}}),))


def make_all_ports_chain_name(virtual_ip: str) -> str:
    return f"address_{virtual_ip.replace('.', '_')}"


def make_all_ports_chain(route: Route, overlay: LocalOverlayConfig) -> Chain | None:
    """Return the chain that sends each connection to the same port of the next backend, or None without backends."""
    backends = compute_round_robin_cycle(route, overlay)
    if not backends:
        return None
    targets = {"set": [[i, backend.address] for i, backend in enumerate(backends)]}
    choice = {"map": {"key": _backend_index_expression(route, len(backends)), "data": targets}}
    return Chain((({"dnat": {"family": "ip", "addr": choice}},),))


def _backend_index_expression(route: Route, count: int, family: Family = IPV4) -> Expression:
    """Return the nft expression that picks an index below `count` for each connection, by the route's strategy."""
    if route.policy.strategy == Strategy.IP_HASH:
        return {"jhash": {"mod": count, "seed": 1, "expr": expressions.source_address(family)}}
    mode = "random" if route.policy.strategy == Strategy.RANDOM else "inc"
    return {"numgen": {"mode": mode, "mod": count, "offset": 0}}


def make_port_group_chain(group: PortGroup, route: Route, backends: Sequence[Backend], family: Family = IPV4) -> Chain:
    """Return a port group's chain, which rewrites the address, and the port only if the container's port differs.

    nftables cannot add an offset to a port, so different port numbers need a map. Revisions may have different offsets.
    In that case each offset gets its own rule, which takes that offset's share of the connections.
    """
    addresses_by_shift: dict[int, list[str]] = {}
    for backend in backends:
        addresses_by_shift.setdefault(backend.port - port_number(group.first), []).append(backend.address)
    rules: list[tuple[Expression, ...]] = []
    remaining = len(backends)
    for shift, addresses in sorted(addresses_by_shift.items()):
        count = len(addresses)
        turn = _backend_index_expression(route, remaining, family)
        share = [{"match": {"op": "<", "left": turn, "right": count}}] if count < remaining else []
        remaining -= count
        target = {
            "addr": {
                "map": {
                    "key": _backend_index_expression(route, count, family),
                    "data": {"set": list(enumerate(addresses))},
                }
            }
        }
        if shift:
            ports = [(number, number + shift) for number in sorted(group.numbers)]
            target["port"] = {"map": {"key": expressions.PORT, "data": {"set": ports}}}
        rules.append((*_make_frontend_conditions(group), *share, {"dnat": {"family": family.table, **target}}))
    return Chain(tuple(rules))


def make_port_group_rule(group: PortGroup, numbers: Collection[int]) -> tuple[Expression, ...]:
    """Return the base chain rule that sends connections to the ports `numbers` of `group` to the group's chain."""
    address = port_address(group.first)
    anywhere = [
        expressions.TARGET_IS_THIS_NODE,
        expressions.unequal(expressions.TARGET, expressions.network(_LOOPBACK)),
    ]
    return (
        *make_port_match_conditions(group.protocol, numbers),
        *([expressions.equal(expressions.TARGET, address)] if address else anywhere),
        {"goto": {"target": make_frontend_chain_name(group)}},
    )


def make_port_match_conditions(protocol: str, numbers: Collection[int]) -> tuple[Expression, ...]:
    """Return the match conditions for packets of `protocol` to any of the ports `numbers`."""
    ports = [first if first == last else {"range": [first, last]} for first, last in group_into_ranges(numbers)]
    return expressions.equal(expressions.PROTOCOL, protocol), expressions.equal(expressions.PORT, {"set": ports})


def make_proxy_redirect_chain(frontend: Frontend, overlay: LocalOverlayConfig, port: int) -> Chain:
    """Return the chain that redirects connections to the userspace proxy, on `port` of the gateway address."""
    translate: Expression = {"dnat": {"family": "ip", "addr": overlay.gateway, "port": port}}
    return Chain(((*_make_frontend_conditions(frontend), translate),))


def compute_round_robin_cycle(route: Route, overlay: LocalOverlayConfig) -> list[Backend]:
    """Return one cycle of weighted round-robin, in which each backend appears in proportion to its weight."""
    weighted = [(b, w) for b, w in zip(route.backends, route.weights, strict=True) if w > 0]
    if route.policy.prefer_local and any(backend.node_id == overlay.node_id for backend, _ in weighted):
        weighted = [(backend, weight) for backend, weight in weighted if backend.node_id == overlay.node_id]
    total = sum(weight for _, weight in weighted)
    if total > MAX_CYCLE_LENGTH:
        weighted = [(backend, max(1, round(weight * MAX_CYCLE_LENGTH / total))) for backend, weight in weighted]
    # Each backend's turns are spread evenly over the round.
    times = [((turn + 0.5) / weight, i) for i, (_, weight) in enumerate(weighted) for turn in range(weight)]
    return [weighted[i][0] for _, i in sorted(times)]


def make_hairpin_set(addresses: Sequence[str]) -> NamedSet:
    """Return the set of (source, destination) pairs for hairpin connections, where a container reaches itself."""
    return NamedSet(type=("ipv4_addr", "ipv4_addr"), elements={(address, address): None for address in addresses})


def make_base_chains(
    overlay: LocalOverlayConfig, group_rules: Sequence[tuple[Expression, ...]] = ()
) -> dict[str, Chain]:
    """Return the chains hooked into the kernel for incoming, locally created and outgoing connections.

    All are of type nat, which only the first packet of a connection traverses. Three chains of type filter, with one
    rule each, would be traversed by every packet, and were measured to reduce throughput between nodes by an eighth.
    For this reason a virtual address without a backend is also rejected in the nat chains, which requires Linux 5.9.
    """
    frontend_address = expressions.concatenation(expressions.TARGET, expressions.PROTOCOL, expressions.PORT)
    frontend_port = expressions.concatenation(expressions.PROTOCOL, expressions.PORT)
    reject: Expression = {"reject": {"type": "icmp", "expr": "port-unreachable"}}
    not_excluded = [
        expressions.unequal(expressions.TARGET, expressions.network(network)) for network in overlay.excluded
    ]
    balancing = (
        (expressions.goto_via_verdict_map(frontend_address, ADDRESSES),),
        (
            expressions.TARGET_IS_THIS_NODE,
            expressions.unequal(expressions.TARGET, expressions.network(_LOOPBACK)),
            expressions.goto_via_verdict_map(frontend_port, PORTS),
        ),
        *group_rules,
        (expressions.goto_via_verdict_map(expressions.TARGET, ALL_PORTS),),
        (expressions.equal(expressions.TARGET, expressions.network(overlay.service_range)), *not_excluded, reject),
    )
    return {
        "prerouting": Chain(balancing, Hook("nat", "prerouting", BEFORE_DOCKER)),
        "output": Chain(balancing, Hook("nat", "output", BEFORE_DOCKER)),
        "postrouting": Chain(_snat_rules(overlay), Hook("nat", "postrouting", _BEFORE_MASQUERADE)),
    }


def _snat_rules(overlay: LocalOverlayConfig) -> tuple[tuple[Expression, ...], ...]:
    """Return the SNAT rules for connections whose replies would otherwise not return through this node.

    That is the case if the container is on another node and the client is outside the overlay. Such a client may be a
    remote host or a program on this machine.
    """
    hairpin = (
        expressions.TRANSLATED,
        expressions.equal(expressions.concatenation(expressions.SOURCE, expressions.TARGET), f"@{HAIRPINS}"),
        expressions.MASQUERADE,
    )
    to_other_nodes = (
        expressions.unequal(expressions.TARGET, expressions.network(overlay.subnet)),
        # `masquerade` would use the address of the outgoing link. Other nodes accept overlay addresses, and route
        # replies to them the same way as to this node's containers.
        {"snat": {"addr": overlay.gateway}},
    )
    from_outside = [expressions.unequal(expressions.SOURCE, expressions.network(range_)) for range_ in overlay.ranges]
    from_excluded = [
        (expressions.TRANSLATED, expressions.equal(expressions.SOURCE, expressions.network(network)), *to_other_nodes)
        for network in overlay.excluded
    ]
    from_this_machine = [
        (
            expressions.SOURCE_IS_THIS_NODE,
            expressions.equal(expressions.TARGET, expressions.network(range_)),
            *from_outside,
            *to_other_nodes,
        )
        for range_ in overlay.ranges
    ]
    # An unfiltered bridge would carry a local backend's replies past the rule that restores the virtual address.
    within_node = (expressions.TRANSLATED, expressions.equal(expressions.SOURCE, expressions.network(overlay.subnet)))
    to_local = expressions.equal(expressions.TARGET, expressions.network(overlay.subnet))
    # Other nodes then check this node's containers, and cannot see that a connection came through a published port.
    is_published = expressions.unequal(expressions.ORIGINAL_TARGET, expressions.network(overlay.service_range))
    unfiltered = ((*within_node, to_local, expressions.MASQUERADE), (*within_node, is_published, *to_other_nodes))
    return (
        hairpin,
        *(() if overlay.is_bridge_filtered else unfiltered),
        *from_excluded,
        *from_this_machine,
        (expressions.TRANSLATED, *from_outside, *to_other_nodes),
    )
