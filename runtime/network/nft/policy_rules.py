"""Compile network policies into nftables chains and sets. Does no I/O.

The first node that forwards a connection checks it, because later nodes may see a masqueraded client address. Therefore
every node has all policies and the addresses of all containers, and accepts connections from the overlay addresses of
other nodes without a check.
"""

import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct

from consensus.model.network_policy import Direction, NetworkPolicy, Peer, PortRange, Rule, Selector
from consensus.model.task import Task
from consensus.store.state import State
from runtime.network.nft import expressions, input_sanitizing
from runtime.network.nft.ruleset import IPV4, Chain, Expression, Family, Hook, NamedSet, Ruleset, make_address_set
from runtime.supervision.error_boundary import catch_and_report

LOG_GROUP = 4483
VERDICTS = ("allow", "drop")
_BEFORE_DOCKER = -5
_LOGGED_PER_S = 20
"""The maximum number of new connections logged per rule per second. All connections are counted."""
_NODES, _CONTAINERS = "nodes", "containers"


class ContainerAddresses:
    """An index of all containers' addresses in one IP family, which can be queried by policy selector.

    Args:
        observed: tasks by id for which this node has newer information than `state`.
    """

    def __init__(self, state: State, family: Family = IPV4, observed: Mapping[str, Task] | None = None) -> None:
        self._state = state
        # By app and revision, whose tasks all have the same labels.
        self._tasks: dict[tuple[str, int], Task] = {}
        self._addresses: dict[tuple[str, int], list[str]] = {}
        for stored in state.tasks.values():
            task = observed.get(stored.id, stored) if observed else stored
            address = task.addresses[family is not IPV4]
            if address is None and not task.awaits_address:
                continue
            spec = task.app, task.revision
            if state.specs[spec].network_mode == "host":
                # The address is the node's own. Policies are about containers.
                continue
            self._tasks.setdefault(spec, task)
            self._addresses.setdefault(spec, []).extend(() if address is None else (address,))

    def has_matching_container(self, selector: Selector) -> bool:
        """Return whether the selector matches any container that is running or about to start."""
        return any(self._state.selector_matches_task(selector, task) for task in self._tasks.values())

    def list_addresses_matching(self, selector: Selector) -> list[str]:
        selected = (spec for spec, task in self._tasks.items() if self._state.selector_matches_task(selector, task))
        return sorted({address for spec in selected for address in self._addresses[spec]})

    def group_by_revision(self) -> Iterator[tuple[Task, list[str]]]:
        """Yield, for each app revision, one representative task and the addresses of all its containers."""
        return ((task, self._addresses[spec]) for spec, task in self._tasks.items())

    @property
    def all(self) -> list[str]:
        return sorted({address for addresses in self._addresses.values() for address in addresses})


class PolicyObjectNames(Struct, frozen=True):
    """Derives kernel-safe names for a policy's nftables objects, which allow neither dots nor long names."""

    policy: str

    @property
    def hashed_name(self) -> str:
        return input_sanitizing.make_hashed_object_name("p", self.policy)

    def counter_name(self, verdict: str) -> str:
        return f"{self.hashed_name}_{verdict}"

    def log_prefix(self, verdict: str) -> str:
        return input_sanitizing.encode_log_prefix(verdict, self.policy)


class LocalSubnet(Struct, frozen=True):
    """This node's container subnet in one IP family, and the overlay addresses of all the nodes themselves."""

    family: Family
    subnet: str
    node_addresses: frozenset[str]


def compile_policy_rules(
    policies: Sequence[NetworkPolicy], addresses: ContainerAddresses, local: LocalSubnet
) -> Ruleset:
    """Return the chains, sets and counters that enforce `policies`; empty if there are no policies.

    A policy denies the selected containers' traffic in a direction, except for what any policy's rules allow. So each
    direction's chain first has the allow rules of all policies, and then counts and drops the rest.

    A peer or port that nftables cannot express allows nothing, and is reported as an error of its policy.
    """
    family = local.family
    if not policies:
        return Ruleset(family=family)
    sets: dict[str, NamedSet] = {_NODES: make_address_set(sorted(local.node_addresses), family)}
    chains: dict[str, Chain] = {}
    closed: dict[Direction, set[str]] = {"ingress": set(), "egress": set()}
    limited: set[Direction] = set()
    directions: tuple[tuple[Direction, Expression, Expression], ...] = (
        ("ingress", expressions.destination_address(family), expressions.source_address(family)),
        ("egress", expressions.source_address(family), expressions.destination_address(family)),
    )
    for direction, own, other in directions:
        allowing: list[tuple[Expression, ...]] = []
        dropping: list[tuple[Expression, ...]] = []
        for policy in policies:
            if not policy.denies_by_default(direction):
                continue
            selected = addresses.list_addresses_matching(policy.selector)
            closed[direction] |= set(selected)
            allows_all = any(not (rule.ports or rule.peers) for rule in policy.rules(direction))
            if not allows_all and (selected or addresses.has_matching_container(policy.selector)):
                limited.add(direction)
            name = f"{PolicyObjectNames(policy.name).hashed_name}_selected"
            sets[name] = make_address_set(selected, family)
            is_selected = expressions.equal(own, f"@{name}")
            for number, rule in enumerate(policy.rules(direction)):
                conditions = [is_selected]
                if rule.peers:
                    peers = f"{PolicyObjectNames(policy.name).hashed_name}_{direction}_{number}"
                    sets[peers] = make_address_set(
                        _merge_peer_ranges(policy, rule.peers, addresses, family), family, interval=True
                    )
                    conditions.append(expressions.equal(other, f"@{peers}"))
                for port_conditions in _make_rule_port_conditions(policy, rule, family):
                    allowing += _make_log_and_count_rules(
                        policy, "allow", [*conditions, *port_conditions], expressions.RETURN
                    )
            dropping += _make_log_and_count_rules(policy, "drop", [is_selected])
        chains[direction] = Chain((*allowing, *dropping, (expressions.DROP,)))
        sets[f"closed_{direction}"] = make_address_set(sorted(closed[direction]), family)
    sets[_CONTAINERS] = make_address_set(addresses.all, family)
    chains["forward"] = _make_forward_chain(local, limited)
    return Ruleset(sets, chains, frozenset(_list_counter_names(policies)), family)


def _make_forward_chain(local: LocalSubnet, limited: set[Direction]) -> Chain:
    """Return the forward chain, which sends restricted containers' new connections to the ingress or egress chain.

    `limited` holds the directions in which some policy restricts some container.
    """
    source, target = expressions.source_address(local.family), expressions.destination_address(local.family)
    rules: list[tuple[Expression, ...]] = [
        *([] if local.family is IPV4 else [(expressions.NEIGHBOUR_DISCOVERY, expressions.ACCEPT)]),
        (expressions.ESTABLISHED, expressions.ACCEPT),
        *(expressions.make_drop_link_local_rules(local.family) if limited else ()),
        (expressions.equal(source, f"@{_NODES}"), expressions.ACCEPT),
        *expressions.make_accept_dns_rules(local.family, _NODES),
        (expressions.equal(source, "@closed_egress"), expressions.jump("egress")),
        (expressions.equal(target, "@closed_ingress"), expressions.jump("ingress")),
    ]
    for direction in sorted(limited):
        # The node learns a container's address shortly after its start. Until then any policy might select it.
        own = source if direction == "egress" else target
        is_local = expressions.equal(own, expressions.network(local.subnet))
        rules.append(
            (
                is_local,
                expressions.unequal(own, f"@{_CONTAINERS}"),
                expressions.unequal(own, f"@{_NODES}"),
                expressions.DROP,
            )
        )
    return Chain(tuple(rules), Hook("filter", "forward", _BEFORE_DOCKER))


def _make_log_and_count_rules(
    policy: NetworkPolicy, verdict: str, conditions: Sequence[Expression], *statements: Expression
) -> list[tuple[Expression, ...]]:
    """Return rules that count the connections matching `conditions`, and then run `statements`.

    In between, the rules log the connections if the policy asks for it.
    """
    policy_id = PolicyObjectNames(policy.name)
    rules: list[tuple[Expression, ...]] = []
    if policy.traffic_logging:
        limit: Expression = {"limit": {"rate": _LOGGED_PER_S, "per": "second"}}
        log: Expression = {"log": {"prefix": policy_id.log_prefix(verdict), "group": LOG_GROUP}}
        rules.append((*conditions, limit, log))
    return [*rules, (*conditions, {"counter": policy_id.counter_name(verdict)}, *statements)]


def _list_counter_names(policies: Iterable[NetworkPolicy]) -> Iterable[str]:
    return (PolicyObjectNames(policy.name).counter_name(verdict) for policy in policies for verdict in VERDICTS)


def _make_rule_port_conditions(policy: NetworkPolicy, rule: Rule, family: Family) -> list[list[Expression]]:
    """Return a list of match conditions for each port range of a rule, or one empty list if it has no ports."""
    conditions: list[list[Expression]] = [] if rule.ports else [[]]
    for port in rule.ports:
        with catch_and_report(f"network policy {policy.name}"):
            conditions.append(_make_port_range_conditions(port, family))
    return conditions


def _make_port_range_conditions(port: PortRange, family: Family) -> list[Expression]:
    same_protocol = expressions.equal(expressions.PROTOCOL, input_sanitizing.encode_protocol(port.protocol, family))
    if port.bounds is None:
        return [same_protocol]
    low, high = port.bounds
    return [same_protocol, expressions.equal(expressions.PORT, low if low == high else {"range": [low, high]})]


def _merge_peer_ranges(
    policy: NetworkPolicy, peers: Iterable[Peer], addresses: ContainerAddresses, family: Family
) -> list[str]:
    """Return the address ranges of `peers` in one IP family, merged because interval sets cannot overlap."""
    version = 4 if family is IPV4 else 6
    found: list[ipaddress.IPv4Network | ipaddress.IPv6Network] = []
    for peer in peers:
        if peer.ip_block is not None:
            with catch_and_report(f"network policy {policy.name}"):
                found.append(input_sanitizing.parse_address_range(peer.ip_block))
        elif peer.selector is not None:
            found += map(input_sanitizing.parse_address_range, addresses.list_addresses_matching(peer.selector))
    networks = [network for network in found if network.version == version]
    return [str(network) for network in ipaddress.collapse_addresses(networks)]  # type: ignore[type-var]
