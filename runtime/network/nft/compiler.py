"""Compute this node's nftables rulesets from the cluster state, updating only the parts whose input changed.

This module does no I/O.
"""

from collections.abc import Collection, Iterable, Mapping, Set

from msgspec.structs import replace

from consensus.commands import TaskReport
from consensus.cooperative_steps import Steps, run_steps_to_completion, split_work
from consensus.model.overlay_network import IPV6 as IPV6_CAPABILITY
from consensus.model.overlay_network import Network, OverlayMode
from consensus.model.published_port import PublishedPort
from consensus.model.task import Task
from consensus.store.state import State
from runtime.network.all_ports_routes import SAME_PORT, AllPortsRouteTable
from runtime.network.frontends import PortGroup, VirtualAddressPort
from runtime.network.nft import load_balancing
from runtime.network.nft.ipv6_host_ports import Ipv6HostPortRules
from runtime.network.nft.isolation import IsolationRuleBuilder
from runtime.network.nft.isolation import OverlayAddressRanges as CheckedNetwork
from runtime.network.nft.load_balancing import ADDRESSES, ALL_PORTS, HAIRPINS, PORTS, LocalOverlayConfig
from runtime.network.nft.policy_rules import ContainerAddresses, LocalSubnet, compile_policy_rules
from runtime.network.nft.ruleset import IPV4, IPV6, Chain, Expression, Family, Key, NamedSet, Ruleset
from runtime.network.nft.udp_backends import Endpoint, UdpBackendChangeTracker
from runtime.network.nft.unmarked_connections import make_dropping_chains
from runtime.network.overlay.address_ranges import HostNetwork, list_networks_within
from runtime.network.overlay.plan import derive_node_own_addresses, gateway, gateway6
from runtime.network.route_table import RouteTable
from runtime.network.routes import Frontend, Route

_NO_IPV6 = Ruleset(family=IPV6)
_POLICY_INPUTS = ("tasks", "network_policies", "nodes")
_MAP_TYPES = {
    ADDRESSES: ("ipv4_addr", "inet_proto", "inet_service"),
    PORTS: ("inet_proto", "inet_service"),
    ALL_PORTS: ("ipv4_addr",),
}


def find_local_overlay_config(state: State, node_id: str) -> LocalOverlayConfig | None:
    """Return the overlay network as this node sees it, or None if the node is not in the overlay."""
    node = state.nodes.get(node_id)
    if node is None or node.subnet is None or node.facts.overlay is OverlayMode.OFF:
        return None
    subnets = [node.subnet for node in state.nodes.values() if node.subnet is not None]
    network = Network() if state.cluster is None else state.cluster.network
    return LocalOverlayConfig(
        node_id=node_id,
        subnet=node.subnet,
        gateway=gateway(node.subnet),
        ranges=network.ranges,
        service_range=network.service_range,
        node_addresses=frozenset(address for subnet in subnets for address in derive_node_own_addresses(subnet)),
    )


def _find_ipv6_subnet_cidr(state: State, node_id: str) -> str | None:
    """Return the node's IPv6 subnet, or None if it has no IPv6 in the overlay."""
    own = state.nodes.get(node_id)
    if own is None:
        return None
    capability = None if own.overlay is None else own.overlay.capability(IPV6_CAPABILITY)
    return None if capability is None or not capability.available else own.subnet6


def find_local_ipv6_subnet(state: State, node_id: str) -> LocalSubnet | None:
    """Return the node's IPv6 `LocalSubnet`, or None if it has no IPv6 in the overlay."""
    own = _find_ipv6_subnet_cidr(state, node_id)
    if own is None:
        return None
    gateways = frozenset(gateway6(node.subnet6) for node in state.nodes.values() if node.subnet6 is not None)
    return LocalSubnet(IPV6, own, gateways)


def _apply_unreported_addresses(state: State, unreported: Mapping[str, TaskReport]) -> dict[str, Task]:
    """Return the tasks whose uncommitted local reports change their addresses, with the reports applied, by id."""
    observed = {}
    for task_id, report in unreported.items():
        stored = state.tasks.get(task_id)
        if stored is not None and report.status.follows(stored.status):
            task = replace(stored, status=report.status, containers=report.containers)
            if (task.addresses, task.awaits_address) != (stored.addresses, stored.awaits_address):
                observed[task_id] = task
    return observed


class RulesetCompiler:
    """Compiles the cluster state into this node's nftables rules.

    Attributes:
        ruleset: the IPv4 rules as of the last `update`; None if this node is not in the overlay.
        ruleset6: the IPv6 rules; empty if the node has no IPv6 in the overlay.
        is_bridge_filtered: whether nftables rules apply between this node's containers. The caller sets it for the next
            `update`.
        restricted_versions: the IP versions in which DOCKER-USER restricts published ports. The caller sets it, too.

    Args:
        publishes_ipv6: whether this node publishes ports at all its IPv6 addresses.
    """

    def __init__(self, node_id: str, *, publishes_ipv6: bool = False) -> None:
        self._publishes_ipv6 = publishes_ipv6
        self.is_bridge_filtered = True
        self.restricted_versions: frozenset[int] = frozenset()
        self._node_id = node_id
        self._reset()

    def _reset(self) -> None:
        """Reset all cached state, so that the next `update` considers all apps."""
        self._table = RouteTable(self._node_id)
        self._addresses = AllPortsRouteTable()
        self._state = State()
        self._overlay: LocalOverlayConfig | None = None
        self._proxied: Mapping[Frontend, int] = {}
        self._taken: frozenset[PublishedPort] = frozenset()
        self._base_chains: dict[str, Chain] = {}
        self._frontend_chains: dict[str, Chain] = {}
        self._group_rules: dict[PortGroup, tuple[Expression, ...]] = {}
        self._chain_by_key: dict[str, dict[Key, str]] = {name: {} for name in _MAP_TYPES}
        self._maps: dict[str, NamedSet] = {}
        self._local_addresses: dict[str, frozenset[str]] = {}
        self._hairpins = load_balancing.make_hairpin_set(())
        self._policy_rules, self._policy_rules6 = Ruleset(), _NO_IPV6
        self._observed: dict[str, Task] = {}
        self._members = IsolationRuleBuilder()
        self._checked_networks: list[CheckedNetwork] = []
        self._network_rules: dict[Family, Ruleset] = {}
        self._udp_backends = UdpBackendChangeTracker()
        self._local_routes: dict[Frontend, Route] = {}
        self._local_ports6 = Ipv6HostPortRules()
        self.ruleset: Ruleset | None = None
        self.ruleset6 = _NO_IPV6

    def update(
        self,
        state: State,
        touched_apps: Iterable[str],
        proxied: Mapping[Frontend, int],
        taken: Set[PublishedPort] = frozenset(),
        own_networks: Iterable[HostNetwork] = (),
        unreported: Mapping[str, TaskReport] | None = None,
    ) -> Ruleset | None:
        """Update the rulesets without yielding, and return `ruleset`. See `update_in_steps`."""
        return run_steps_to_completion(
            self.update_in_steps(state, touched_apps, proxied, taken, own_networks, unreported)
        )

    def update_in_steps(
        self,
        state: State,
        touched_apps: Iterable[str],
        proxied: Mapping[Frontend, int],
        taken: Set[PublishedPort] = frozenset(),
        own_networks: Iterable[HostNetwork] = (),
        unreported: Mapping[str, TaskReport] | None = None,
    ) -> Steps[Ruleset | None]:
        """Bring the rulesets up to date and return `ruleset`.

        Args:
            touched_apps: the apps written to since the last call.
            proxied: the port on this node's gateway address where the user-space proxy serves a frontend.
            taken: published ports that another program holds on this node.
            own_networks: the networks of this machine, which may lie within the overlay's ranges.
            unreported: by task id, this node's task status reports that are not in `state` yet. Network isolation and
                policy rules already use their addresses, so that a new container does not wait for a leader.
        """
        overlay = find_local_overlay_config(state, self._node_id)
        if overlay is None:
            # Apps may end before this node joins again.
            self._reset()
            return None
        previous_state, self._state = self._state, state
        touched = written = set(state.task_owners if self._overlay is None else touched_apps)
        changed = yield from self._table.update_in_steps(state, touched)
        changed_addresses = yield from self._addresses.update_in_steps(state, touched)
        excluded = list_networks_within(own_networks, (*overlay.ranges, overlay.service_range))
        overlay = replace(overlay, excluded=tuple(network.subnet for network in excluded))
        overlay = replace(overlay, is_bridge_filtered=self.is_bridge_filtered)
        overlay_changed = overlay != self._overlay
        if overlay_changed:
            self._overlay = overlay
            changed |= self._table.routes.keys()
            changed_addresses |= self._addresses.routes.keys()
            touched = {task.app for task in state.list_node_tasks(overlay.node_id)} | self._local_addresses.keys()
        if self._taken != taken:
            changed |= (self._taken ^ taken) & self._table.routes.keys()
            changed |= {frontend for frontend in self._table.routes if isinstance(frontend, PortGroup)}
        self._taken = frozenset(taken)
        previously_proxied, self._proxied = self._proxied, dict(proxied)
        if previously_proxied != self._proxied:
            changed |= {frontend for frontend, _ in previously_proxied.items() ^ self._proxied.items()}
        group_rules = dict(self._group_rules)
        yield from self._update_frontends(changed, overlay)
        for piece in split_work(changed_addresses, weight=20):
            for address in piece:
                self._update_all_ports_chain(address, overlay)
            yield
        if overlay_changed or group_rules != self._group_rules:
            rules = [
                self._group_rules[group]
                for group in sorted(self._group_rules, key=load_balancing.make_frontend_chain_name)
            ]
            self._base_chains = load_balancing.make_base_chains(overlay, rules)
        self._update_hairpins(state, overlay, touched)
        self._update_ipv6_host_port_rules(state, overlay, changed)
        previously_observed, self._observed = self._observed, _apply_unreported_addresses(state, unreported or {})
        self._update_isolation_rules(state, overlay, written | state.task_owners if overlay_changed else written)
        has_new_rows = any(getattr(state, name) is not getattr(previous_state, name) for name in _POLICY_INPUTS)
        if overlay_changed or has_new_rows or previously_observed != self._observed:
            self._update_policies(state, overlay)
        self.ruleset, self.ruleset6 = self._assemble_ipv4_ruleset(overlay), self._assemble_ipv6_ruleset(overlay)
        return self.ruleset

    @property
    def enforces_restrictions(self) -> bool:
        """Whether the rules enforce any network isolation or network policy."""
        return bool(self._policy_rules.chains) or any(rules.chains for rules in self._network_rules.values())

    def take_changed_udp_backends(self) -> tuple[LocalOverlayConfig | None, dict[Frontend, Set[Endpoint]]]:
        """Return the overlay, and the UDP frontends that lost a backend since the last call, with their backends."""
        return self._overlay, self._udp_backends.take_changed()

    def take_newly_served_udp_ports(self) -> list[Frontend]:
        """Return the `host`-mode UDP ports that got their first backend since the last call."""
        return self._udp_backends.take_newly_served()

    def take_changed_udp6_backends(self) -> dict[Frontend, Set[Endpoint]]:
        """Return the IPv6 UDP ports whose backends have changed since the last call, with their current backends."""
        return self._local_ports6.take_changed_udp_backends()

    def _update_ipv6_host_port_rules(
        self, state: State, overlay: LocalOverlayConfig, changed: Iterable[Frontend]
    ) -> None:
        if not self._publishes_ipv6:
            return
        for frontend in changed:
            if (route := self._table.routes.get(frontend)) is not None and route.exposure.is_local:
                self._local_routes[frontend] = route
            else:
                self._local_routes.pop(frontend, None)
        has_subnet = _find_ipv6_subnet_cidr(state, self._node_id) is not None
        ranges = state.cluster.network.ranges6 if has_subnet and state.cluster is not None else ()
        self._local_ports6.update(state, self._local_routes if ranges else {}, overlay, ranges, self._taken)

    def _update_frontends(self, frontends: Collection[Frontend], overlay: LocalOverlayConfig) -> Steps[None]:
        # Removed frontends come first: a group and its successor may have the same chain.
        routes = self._table.routes
        for exists in (False, True):
            for piece in split_work(frontends, weight=20):
                for frontend in piece:
                    if (frontend in routes) is exists and load_balancing.kernel_can_redirect(frontend):
                        self._update_frontend(frontend, overlay)
                        if isinstance(frontend, PortGroup):
                            yield
                yield

    def _update_frontend(self, frontend: Frontend, overlay: LocalOverlayConfig) -> None:
        route = self._table.routes.get(frontend)
        if frontend.protocol == "udp":
            self._update_udp_backends(frontend, route, overlay)
        chain_name = load_balancing.make_frontend_chain_name(frontend)
        chain = None if route is None else self._make_frontend_chain(frontend, route, overlay)
        if chain is None:
            self._frontend_chains.pop(chain_name, None)
        else:
            self._frontend_chains[chain_name] = chain
        if isinstance(frontend, PortGroup):
            self._update_port_group_rule(frontend, has_chain=chain is not None)
        elif chain is None:
            self._chain_by_key[load_balancing.get_verdict_map_name(frontend)].pop(
                load_balancing.get_verdict_map_key(frontend), None
            )
        else:
            self._chain_by_key[load_balancing.get_verdict_map_name(frontend)][
                load_balancing.get_verdict_map_key(frontend)
            ] = chain_name

    def _update_all_ports_chain(self, address: str, overlay: LocalOverlayConfig) -> None:
        """Update a virtual address's catch-all chain, which handles the ports that have no chain of their own."""
        route, name = self._addresses.routes.get(address), load_balancing.make_all_ports_chain_name(address)
        all_udp = VirtualAddressPort(address, SAME_PORT, "udp")
        if route is None:
            self._udp_backends.remove(all_udp)
        else:
            self._udp_backends.set(all_udp, {(backend.address, SAME_PORT) for backend in route.backends})
        chain = None if route is None else load_balancing.make_all_ports_chain(route, overlay)
        if chain is None:
            self._frontend_chains.pop(name, None)
            self._chain_by_key[ALL_PORTS].pop(address, None)
        else:
            self._frontend_chains[name], self._chain_by_key[ALL_PORTS][address] = chain, name

    def _update_port_group_rule(self, group: PortGroup, *, has_chain: bool) -> None:
        """Update the rule that matches a port group, leaving out the ports that other programs hold."""
        taken = {port.host_port for port in self._taken if group.port(port.host_port) == port}
        if has_chain and (numbers := group.numbers - taken):
            self._group_rules[group] = load_balancing.make_port_group_rule(group, numbers)
        else:
            self._group_rules.pop(group, None)

    def _make_frontend_chain(self, frontend: Frontend, route: Route, overlay: LocalOverlayConfig) -> Chain | None:
        if frontend in self._taken:
            return None
        if load_balancing.kernel_can_balance(route, overlay):
            return load_balancing.make_backend_chain(frontend, route, overlay)
        # Virtual addresses need this rule to reach the proxy. Published ports are open on this node anyway, but a
        # firewall may drop packets to them; redirected to the gateway address they pass (overlay/iptables_rules.py).
        port = self._proxied.get(frontend)
        return None if port is None else load_balancing.make_proxy_redirect_chain(frontend, overlay, port)

    def _update_udp_backends(self, frontend: Frontend, route: Route | None, overlay: LocalOverlayConfig) -> None:
        if route is None:
            self._udp_backends.remove(frontend)
            return
        backends: set[Endpoint] = set()
        if frontend not in self._taken:
            backends = {(backend.address, backend.port) for backend in route.backends}
            if (port := self._proxied.get(frontend)) is not None:
                backends.add((overlay.gateway, port))
        self._udp_backends.set(frontend, backends, is_local=route.exposure.is_local)

    def _update_hairpins(self, state: State, overlay: LocalOverlayConfig, apps: Iterable[str]) -> None:
        """Update the hairpin set from the addresses of this node's containers, for the given apps only."""
        has_changed = False
        for app in apps:
            local = {t.status.ip_address for t in state.list_app_tasks(app) if t.node_id == overlay.node_id}
            addresses = frozenset(address for address in local if address is not None)
            if addresses != self._local_addresses.get(app, frozenset()):
                self._local_addresses[app] = addresses
                has_changed = True
            if not addresses:
                self._local_addresses.pop(app, None)
        if has_changed:
            self._hairpins = load_balancing.make_hairpin_set(sorted(frozenset().union(*self._local_addresses.values())))

    def _update_policies(self, state: State, overlay: LocalOverlayConfig) -> None:
        policies = [state.network_policies[name].as_cluster_wide for name in sorted(state.network_policies)]
        # Without policies no addresses are needed, and collecting them visits all tasks.
        tasks = state if policies else State()
        subnet = LocalSubnet(IPV4, overlay.subnet, overlay.node_addresses)
        self._policy_rules = compile_policy_rules(policies, ContainerAddresses(tasks, IPV4, self._observed), subnet)
        subnet6 = find_local_ipv6_subnet(state, overlay.node_id)
        self._policy_rules6 = (
            _NO_IPV6
            if subnet6 is None
            else compile_policy_rules(policies, ContainerAddresses(tasks, IPV6, self._observed), subnet6)
        )

    def _update_isolation_rules(self, state: State, overlay: LocalOverlayConfig, touched: Collection[str]) -> None:
        cluster, own6 = state.cluster, find_local_ipv6_subnet(state, overlay.node_id)
        checked = [CheckedNetwork(IPV4, overlay.subnet, overlay.node_addresses, overlay.ranges, overlay.service_range)]
        if own6 is not None and cluster is not None:
            checked.append(CheckedNetwork(IPV6, own6.subnet, own6.node_addresses, cluster.network.ranges6))
        if not self._members.update(state, touched, self._observed) and checked == self._checked_networks:
            return
        self._checked_networks = checked
        self._network_rules = {network.family: self._members.build_ruleset(network) for network in checked}

    def _assemble_ipv4_ruleset(self, overlay: LocalOverlayConfig) -> Ruleset:
        """Assemble the IPv4 ruleset. Unchanged sets and chains keep their identity, which makes comparisons cheap."""
        for name, type_ in _MAP_TYPES.items():
            existing = self._maps.get(name)
            if existing is None or existing.elements != self._chain_by_key[name]:
                self._maps[name] = NamedSet(type=type_, elements=dict(self._chain_by_key[name]), verdicts=True)
        networks = self._network_rules[IPV4]
        base = self._base_chains | (make_dropping_chains(overlay, IPV4) if 4 in self.restricted_versions else {})
        return Ruleset(
            sets={**self._maps, HAIRPINS: self._hairpins, **networks.sets, **self._policy_rules.sets},
            chains={**base, **self._frontend_chains, **networks.chains, **self._policy_rules.chains},
            counters=self._policy_rules.counters,
        )

    def _assemble_ipv6_ruleset(self, overlay: LocalOverlayConfig) -> Ruleset:
        networks, policies = self._network_rules.get(IPV6, _NO_IPV6), self._policy_rules6
        sets, chains = {**networks.sets, **policies.sets}, {**networks.chains, **policies.chains}
        if self._local_ports6.chains and 6 in self.restricted_versions:
            chains |= make_dropping_chains(overlay, IPV6)
        return Ruleset(sets, {**chains, **self._local_ports6.chains}, policies.counters, IPV6)
