"""Build the nftables rules that send IPv6 clients of `host`-mode ports to this node's IPv6 replicas.

The daemon's userspace proxy serves all other IPv6 clients of published ports, and hides their addresses. They include
containers and link-local clients, whose replies would not pass through these rules. This module does no I/O.
"""

import ipaddress
from collections.abc import Mapping, Sequence, Set

from msgspec.structs import replace

from consensus.model.published_port import PublishedPort
from consensus.store.state import State
from runtime.network.frontends import ALL_IPV6, Frontend, PortGroup, first_port, port_address, port_number
from runtime.network.nft import expressions, load_balancing
from runtime.network.nft.load_balancing import LocalOverlayConfig
from runtime.network.nft.ruleset import IPV6, Chain, Expression, Hook
from runtime.network.nft.udp_backends import Endpoint
from runtime.network.routes import Backend, Route

_LINK_LOCAL = "fe80::/10"


class Ipv6HostPortRules:
    """Maintains the IPv6 chains for this node's `host`-mode ports.

    Attributes:
        chains: by name; empty if there is no such port.
    """

    def __init__(self) -> None:
        self.chains: dict[str, Chain] = {}
        self._routes: dict[PortGroup, Route] = {}
        self._ranges: Sequence[str] = ()
        self._changed_udp: dict[Frontend, Set[Endpoint]] = {}

    def update(
        self,
        state: State,
        routes: Mapping[Frontend, Route],
        overlay: LocalOverlayConfig,
        ranges: Sequence[str],
        taken: Set[PublishedPort],
    ) -> None:
        """Bring `chains` up to date.

        Args:
            routes: the routes of the `host`-mode ports, as this node serves them.
            ranges: the IPv6 ranges of the overlay.
            taken: published ports that other programs hold, which are left to those programs.
        """
        found: dict[PortGroup, Route] = {}
        for frontend, route in routes.items():
            if not _is_reachable_over_ipv6(frontend, route) or not load_balancing.kernel_can_balance(route, overlay):
                continue
            backends = tuple(replace(each, address=_get_address6(state, each)) for each in route.backends)
            group = _make_group_of_free_ports(frontend, taken)
            if group.numbers and backends and all(each.address for each in backends):
                found[group] = replace(route, backends=backends)
        if (found, ranges) == (self._routes, self._ranges):
            return
        for group in (*self._routes, *found):
            if group.protocol == "udp" and self._routes.get(group) != found.get(group):
                present = found[group].backends if group in found else ()
                self._changed_udp[group] = {(each.address, each.port) for each in present}
        self._routes, self._ranges = found, ranges
        self.chains = _make_chains(found, overlay, ranges) if found else {}

    def take_changed_udp_backends(self) -> dict[Frontend, Set[Endpoint]]:
        """Return the UDP ports whose backends have changed since the last call, with their current backends."""
        changed, self._changed_udp = self._changed_udp, {}
        return changed


def _get_address6(state: State, backend: Backend) -> str:
    """Return a replica's IPv6 address, or "" if it has none."""
    task = state.tasks.get(backend.task_id)
    return "" if task is None else task.status.ip6_address or ""


def _is_reachable_over_ipv6(frontend: Frontend, route: Route) -> bool:
    """Return whether clients on other machines can reach the port at an IPv6 address that is not link-local."""
    if not (text := port_address(first_port(frontend))):
        return not route.exposure.is_ipv4_only
    address = ipaddress.ip_address(text)
    return address.version == 6 and not (address.is_loopback or address.is_link_local)


def _make_group_of_free_ports(frontend: Frontend, taken: Set[PublishedPort]) -> PortGroup:
    """Return the ports of `frontend` that no other program holds, as a group. A single port becomes a group of one."""
    first = first_port(frontend)
    numbers = frontend.numbers if isinstance(frontend, PortGroup) else frozenset((port_number(first),))
    place = first.protocol, port_address(first) or ALL_IPV6
    held = {port.host_port for port in taken if (port.protocol, port.address) == place}
    return PortGroup(first, numbers - held if held else numbers)


def _make_chains(
    routes: Mapping[PortGroup, Route], overlay: LocalOverlayConfig, ranges: Sequence[str]
) -> dict[str, Chain]:
    chains: dict[str, Chain] = {}
    rules: list[tuple[Expression, ...]] = [
        (expressions.equal(expressions.source_address(IPV6), expressions.network(each)), expressions.ACCEPT)
        for each in (_LINK_LOCAL, *ranges)
    ]
    for group in sorted(routes, key=load_balancing.make_frontend_chain_name):
        name, route = load_balancing.make_frontend_chain_name(group).replace(":", "_"), routes[group]
        chains[name] = load_balancing.make_port_group_chain(
            group, route, load_balancing.compute_round_robin_cycle(route, overlay), IPV6
        )
        address = port_address(group.first)
        at_address = [expressions.equal(expressions.destination_address(IPV6), address)] if address else []
        ports = load_balancing.make_port_match_conditions(group.protocol, group.numbers)
        rules.append((*ports, *at_address, expressions.TARGET_IS_THIS_NODE, {"goto": {"target": name}}))
    return {**chains, "prerouting": Chain(tuple(rules), Hook("nat", "prerouting", load_balancing.BEFORE_DOCKER))}
