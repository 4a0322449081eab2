"""Build the nftables rules that confine containers to their networks (`consensus/model/network_isolation`).

The client's node checks each connection once its backend is known. The chain is of type nat, which only the first
packet of a connection traverses. Each isolation group (such as a network) has a set of its members' addresses, and each
container accepts connections from certain groups. There is one chain for each distinct combination of accepted groups.
So the rules grow with the number of networks, and a container is just one element in a few sets.

The engine chooses a container's address only when it starts the container. So while a restricted task has no address,
all nodes treat the unknown addresses in its node's subnet as restricted. The server's node also checks a connection if
the client's node cannot, either because that node has no working rules or because the cluster does not know the
server's address yet.

This module does no I/O.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache, partial

from msgspec import Struct

from consensus.model.app import App
from consensus.model.network_isolation import Isolation
from consensus.model.node import ConditionKind
from consensus.model.task import Task
from consensus.store.state import State
from runtime.network.nft import expressions, input_sanitizing
from runtime.network.nft.ruleset import (
    IPV4,
    IPV6,
    Chain,
    Expression,
    Family,
    Hook,
    Key,
    NamedSet,
    Ruleset,
    make_address_set,
)
from runtime.supervision.error_boundary import PersistentErrorBoundary

_CHECKS, _MEMBERS, _INTERNAL, _CONFINED = "networks", "isolated", "internal", "confined"
_NODE_CHECKS, _SEALED = "to_this_node", "sealed"
_NODES = "node_addresses"
_KNOWN, _UNREPORTED = "known_addresses", "unreported"
_STARTS_PROTECTED, _STARTS_INTERNAL, _STARTS_CONFINED = "starts_protected", "starts_internal", "starts_confined"
_STARTS_SEALED, _UNFILTERED = "starts_sealed", "unfiltered"
"""These five sets hold node subnets, each stored as its first address, because changing ranges would need the nft
command.
"""
_CACHED = 16384
"""The cache size for names and chains, which are cached because all rules are rebuilt whenever a container starts."""
_BEFORE_MASQUERADE = 80
"""The hook priority of the first chain that runs after a packet's destination container has been decided."""
_FROM_A_BRIDGE = expressions.equal({"meta": {"key": "iifkind"}}, "bridge")


class OverlayAddressRanges(Struct, frozen=True):
    """The overlay network in one IP family, as this node sees it.

    Attributes:
        subnet: the addresses of this node's containers.
        node_addresses: the addresses of the nodes themselves. A node's packets come from its bridge's or its tunnel's
            address, depending on their route.
        ranges: the addresses of all containers.
        service_range: the range of virtual addresses; empty for a family without them.
    """

    family: Family
    subnet: str
    node_addresses: frozenset[str]
    ranges: tuple[str, ...]
    service_range: str = ""


class _CoveredContainer(Struct, frozen=True):
    """A container that the isolation rules cover, with its addresses by IP family, if it has any yet.

    Attributes:
        starts_on: the node on which it may get an address at any moment; None if it has an address, or will not run.
        is_unreported: whether the addresses are not yet in the cluster state, so that only this node knows them.
    """

    addresses: Mapping[Family, str]
    isolation: Isolation
    starts_on: str | None = None
    is_unreported: bool = False


class _NodeContext(Struct, frozen=True):
    """The information about nodes that the isolation rules need, in addition to the member containers.

    Attributes:
        subnets: by node id, the IPv4 and IPv6 subnet of the nodes that start restricted containers or cannot isolate.
        unfiltered: the ids of the nodes whose nftables rules do not work, so that they cannot isolate containers.
        known: the IPv4 and IPv6 address of each container on the nodes that start restricted containers.
    """

    subnets: Mapping[str, tuple[str | None, str | None]] = {}
    unfiltered: frozenset[str] = frozenset()
    known: frozenset[tuple[str | None, str | None]] = frozenset()


_CLOSED = Isolation(frozenset(), admits=frozenset(), internal=True, confined=True)
"""The fail-closed isolation for containers whose networks are unknown because of an error."""


def _has_restricted_network(state: State, app: App) -> bool:
    isolation = state.find_network_isolation(app.spec)
    return isolation is not None and isolation.is_restrictive


class IsolationRuleBuilder:
    """Tracks the containers that are in isolated networks or may reach them, and builds their rules."""

    def __init__(self) -> None:
        self._by_app: dict[str, list[_CoveredContainer]] = {}
        self._apps = PersistentErrorBoundary("app")
        self._admitted: set[str] = set()
        """All isolation groups from which any container has ever accepted connections."""
        self._observed: Mapping[str, Task] = {}
        self._starting: set[str] = set()
        """The nodes on which restricted containers may get an address at any moment."""
        self._surroundings = _NodeContext()

    def update(self, state: State, touched_apps: Collection[str], observed: Mapping[str, Task]) -> bool:
        """Bring the member containers up to date, and return whether the rules may have changed.

        Args:
            touched_apps: the apps that have changed since the last call.
            observed: tasks by id for which this node has newer information than `state`.
        """
        observed_apps = {task.app for task in (*self._observed.values(), *observed.values())}
        self._observed = observed
        has_changed = self._update_members(state, {*touched_apps, *observed_apps, *self._apps.failed})
        if has_changed:
            self._starting = {
                each.starts_on for each in self._list_all_members() if each.starts_on and each.isolation.is_restrictive
            }
        before, self._surroundings = self._surroundings, self._collect_node_context(state)
        return has_changed or before != self._surroundings

    def _collect_node_context(self, state: State) -> _NodeContext:
        nodes = [node for node in state.nodes.values() if node.filters_packets]
        unfiltered = frozenset(node.id for node in nodes if node.condition(ConditionKind.NO_ISOLATION))
        listed = unfiltered | self._starting
        tasks = (task for node_id in self._starting for task in state.list_node_tasks(node_id))
        return _NodeContext(
            subnets={node.id: (node.subnet, node.subnet6) for node in nodes if node.id in listed},
            unfiltered=unfiltered,
            known=frozenset(self._observed.get(task.id, task).addresses for task in tasks),
        )

    def _make_member(self, stored: Task, isolation: Isolation) -> _CoveredContainer:
        task = self._observed.get(stored.id, stored)
        return _CoveredContainer(
            {family: address for family, address in zip((IPV4, IPV6), task.addresses, strict=True) if address},
            isolation,
            starts_on=task.node_id if task.awaits_address else None,
            is_unreported=task is not stored and task.addresses != stored.addresses,
        )

    def _update_members(self, state: State, touched_apps: Collection[str]) -> bool:
        if not self._recompute_app_members(state, touched_apps):
            return False
        admitted = {
            group
            for app in touched_apps
            for member in self._by_app.get(app, ())
            for group in member.isolation.admits or ()
        }
        if not admitted <= self._admitted:
            # Containers without networks may be in these groups, too.
            self._admitted |= admitted
            self._recompute_app_members(state, state.workload_names)
        return True

    def _recompute_app_members(self, state: State, apps: Iterable[str]) -> bool:
        has_changed = False
        for app in apps:
            with self._apps.guard(app):
                members = list(self._list_app_members(state, app)) if self._may_have_members(state, app) else []
            if app in self._apps.failed:
                members = [self._make_member(task, _CLOSED) for task in state.list_app_tasks(app)]
            if members != self._by_app.get(app, []):
                has_changed = True
                self._by_app[app] = members
            if not members:
                self._by_app.pop(app, None)
        return has_changed

    def _may_have_members(self, state: State, name: str) -> bool:
        """Return whether the isolation rules may cover any of the app's containers, without examining each one."""
        app = state.apps.get(name)
        return (
            bool(self._admitted)
            or name in self._by_app
            or name in state.changing_apps
            or (name in state.run_ids_by_owner if app is None else _has_restricted_network(state, app))
        )

    def _list_app_members(self, state: State, app: str) -> Iterator[_CoveredContainer]:
        isolations: dict[int, Isolation | None] = {}
        for task in state.list_app_tasks(app):
            if task.is_finished_job_attempt and task.addresses[0] is None:
                continue
            if task.revision not in isolations:
                isolations[task.revision] = state.find_network_isolation(state.specs[task.app, task.revision])
            isolation = isolations[task.revision]
            if isolation is None or not (isolation.is_restrictive or isolation.joins & self._admitted):
                continue
            yield self._make_member(task, isolation)

    def _list_all_members(self) -> Iterator[_CoveredContainer]:
        for members in self._by_app.values():
            yield from members

    def build_ruleset(self, network: OverlayAddressRanges) -> Ruleset:
        """Return the isolation sets and chains for `network`; empty if no member is restricted."""
        family, members = network.family, list(self._list_all_members())
        combinations = {each.isolation.admits for each in members if each.isolation.admits is not None}
        if not any(member.isolation.is_restrictive for member in members):
            return Ruleset(family=family)
        chains = {admits: _make_kernel_name("to", admits) for admits in combinations}
        groups: dict[str, dict[str, None]] = {group: {} for admits in combinations for group in admits}
        internal: dict[str, None] = {}
        confined: dict[str, None] = {}
        targets: dict[Key, str | None] = {}
        for member in members:
            address, isolation = member.addresses.get(family), member.isolation
            if address is None:
                continue
            for group in isolation.joins & groups.keys():
                groups[group][address] = None
            if isolation.internal:
                internal[address] = None
            if isolation.confined:
                confined[address] = None
            if isolation.admits is not None:
                targets[address] = chains[isolation.admits]
        sealed = [each.addresses.get(family) for each in members if each.isolation.sealed]
        checks = {
            _CHECKS: _make_isolation_chain(network),
            **({_NODE_CHECKS: _make_node_port_blocking_chain(network)} if sealed else {}),
        }
        return Ruleset(
            sets={
                _MEMBERS: NamedSet(type=(family.address,), elements=targets, verdicts=True),
                _NODES: make_address_set(sorted(network.node_addresses), family),
                _INTERNAL: make_address_set(internal, family),
                _CONFINED: make_address_set(confined, family),
                _SEALED: make_address_set(filter(None, sealed), family),
                **self._make_exception_sets(network, members),
                **{
                    _make_kernel_name("in", frozenset((group,))): make_address_set(addresses, family)
                    for group, addresses in groups.items()
                },
            },
            chains={**checks, **{name: _make_admission_chain(admits, family) for admits, name in chains.items()}},
            family=family,
        )

    def _make_exception_sets(
        self, network: OverlayAddressRanges, members: Collection[_CoveredContainer]
    ) -> dict[str, NamedSet]:
        """Return the nftables sets for containers that are still starting, and for nodes whose rules do not work."""
        family, around, index = network.family, self._surroundings, int(network.family is not IPV4)

        def list_subnets(node_ids: Iterable[str]) -> NamedSet:
            subnets = (around.subnets[node_id][index] for node_id in node_ids if node_id in around.subnets)
            return make_address_set((subnet.partition("/")[0] for subnet in subnets if subnet), family)

        starting = [(member.starts_on, member.isolation) for member in members if member.starts_on is not None]
        known = (address for addresses in around.known if (address := addresses[index]))
        unreported = (each.addresses[family] for each in members if each.is_unreported and family in each.addresses)
        return {
            _STARTS_PROTECTED: list_subnets(node_id for node_id, own in starting if own.admits is not None),
            _STARTS_INTERNAL: list_subnets(node_id for node_id, own in starting if own.internal),
            _STARTS_CONFINED: list_subnets(node_id for node_id, own in starting if own.confined),
            _STARTS_SEALED: list_subnets(node_id for node_id, own in starting if own.sealed),
            _UNFILTERED: list_subnets(around.unfiltered),
            _KNOWN: make_address_set((*known, *network.node_addresses), family),
            _UNREPORTED: make_address_set(unreported, family),
        }


def _match_unknown_address(network: OverlayAddressRanges, address: Expression, starts: str) -> tuple[Expression, ...]:
    """Return conditions that match an address that may belong to a starting container.

    Such an address is not known yet, and is in one of the node subnets in the set `starts`.
    """
    return expressions.equal(expressions.mask_to_subnet(address, network.subnet), f"@{starts}"), expressions.unequal(
        address, f"@{_KNOWN}"
    )


def _match_fully_isolated_sources(network: OverlayAddressRanges) -> list[tuple[Expression, ...]]:
    source = expressions.source_address(network.family)
    return [(expressions.equal(source, f"@{_SEALED}"),), _match_unknown_address(network, source, _STARTS_SEALED)]


def _make_node_port_blocking_chain(network: OverlayAddressRanges) -> Chain:
    """Return the chain that blocks fully isolated (`sealed`) containers from this node's own ports.

    HAProxy serves the production domains on those ports.
    """
    rules = expressions.make_accept_dns_rules(network.family, _NODES)
    if network.service_range:
        # The proxy of virtual addresses checks its clients itself.
        rules.append(
            (
                expressions.equal(expressions.ORIGINAL_TARGET, expressions.network(network.service_range)),
                expressions.ACCEPT,
            )
        )
    rules += ((*sealed, expressions.DROP) for sealed in _match_fully_isolated_sources(network))
    return Chain(tuple(rules), Hook("nat", "input", _BEFORE_MASQUERADE))


def _make_isolation_chain(network: OverlayAddressRanges) -> Chain:
    """Return the main isolation chain.

    It checks the connections of this node's containers, and any connections that other nodes could not check.
    """
    source, target = expressions.source_address(network.family), expressions.destination_address(network.family)
    outside = [expressions.unequal(target, expressions.network(range_)) for range_ in network.ranges]
    published: list[tuple[Expression, ...]] = []
    if network.service_range:
        # A published port is open to all, also to containers.
        is_published = expressions.unequal(expressions.ORIGINAL_TARGET, expressions.network(network.service_range))
        published.append((expressions.TRANSLATED, is_published))
    # The engine's other networks have the containers of builds and pipelines, which are in no group.
    foreign = (_FROM_A_BRIDGE, *(expressions.unequal(source, expressions.network(range_)) for range_ in network.ranges))
    is_unknown = partial(_match_unknown_address, network)
    from_containers = [expressions.equal(source, expressions.network(range_)) for range_ in network.ranges]
    to_containers = [expressions.equal(target, expressions.network(range_)) for range_ in network.ranges]
    is_remote = expressions.unequal(source, expressions.network(network.subnet))
    is_unreported = expressions.equal(target, f"@{_UNREPORTED}")
    rules: list[tuple[Expression, ...]] = [
        *expressions.make_drop_link_local_rules(network.family),
        *((*foreign, *conditions, expressions.ACCEPT) for conditions in published),
        (*foreign, expressions.goto_via_verdict_map(target, _MEMBERS)),
        (*foreign, *is_unknown(target, _STARTS_PROTECTED), expressions.DROP),
        (expressions.equal(source, f"@{_NODES}"), expressions.ACCEPT),
        *((each, *is_unknown(target, _STARTS_PROTECTED), expressions.DROP) for each in from_containers),
        *(
            (each, is_remote, is_unreported, expressions.goto_via_verdict_map(target, _MEMBERS))
            for each in from_containers
        ),
        (
            is_remote,
            expressions.unequal(expressions.mask_to_subnet(source, network.subnet), f"@{_UNFILTERED}"),
            expressions.ACCEPT,
        ),
        *expressions.make_accept_dns_rules(network.family, _NODES),
        (expressions.equal(source, f"@{_INTERNAL}"), *outside, expressions.DROP),
        (*is_unknown(source, _STARTS_INTERNAL), *outside, expressions.DROP),
        *(
            (*sealed, *conditions, expressions.DROP)
            for sealed in _match_fully_isolated_sources(network)
            for conditions in published
        ),
        *((*conditions, expressions.ACCEPT) for conditions in published),
        (expressions.goto_via_verdict_map(target, _MEMBERS),),
        *((expressions.equal(source, f"@{_CONFINED}"), each, expressions.DROP) for each in to_containers),
        *((*is_unknown(source, _STARTS_CONFINED), each, expressions.DROP) for each in to_containers),
    ]
    return Chain(tuple(rules), Hook("nat", "postrouting", _BEFORE_MASQUERADE))


@lru_cache(_CACHED)
def _make_admission_chain(groups: frozenset[str], family: Family) -> Chain:
    """Return the chain that drops connections from containers that are in none of `groups`."""
    source = expressions.source_address(family)
    allowed = (
        (expressions.equal(source, f"@{_make_kernel_name('in', frozenset((group,)))}"), expressions.ACCEPT)
        for group in sorted(groups)
    )
    return Chain((*allowed, (expressions.DROP,)))


@lru_cache(_CACHED)
def _make_kernel_name(prefix: str, groups: frozenset[str]) -> str:
    """Return the kernel name for a set or chain. It is a hash, because network names can be too long."""
    return input_sanitizing.make_hashed_object_name(prefix, " ".join(sorted(groups)))
