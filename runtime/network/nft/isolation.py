"""Rules that keep containers in their networks (`consensus/model/isolation`). Pure.

The node of the client checks each connection when its backend is known. The chain is of type nat, which only the first
packet of a connection passes. Each group has a set with the addresses of its members, and each combination of groups
that containers admit has a chain. So the rules grow with the networks, and a container is one element of a few sets.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache

from msgspec import Struct

from consensus.model.app import App
from consensus.model.isolation import Isolation
from consensus.model.task import Task
from consensus.state import State
from runtime.network.nft import literals, match
from runtime.network.nft.ruleset import IPV4, IPV6, Chain, Expression, Family, Hook, Key, NamedSet, Ruleset, set_of
from runtime.supervision.containment import Units

_CHECKS, _MEMBERS, _INTERNAL, _CONFINED = "networks", "isolated", "internal", "confined"
_NODES = "node_addresses"
_CACHED = 16384
"""Names and chains that are kept, because all rules are made again when a container starts."""
_BEFORE_MASQUERADE = 80
"""The first chain after the decision to which container a packet goes."""
_FROM_A_BRIDGE = match.equal({"meta": {"key": "iifkind"}}, "bridge")


class Network(Struct, frozen=True):
    """One family of the overlay, as this node sees it.

    Attributes:
        subnet: the addresses of this node's containers.
        node_addresses: the addresses of the nodes themselves. A node's packets have that of its bridge or that of its
            tunnel, depending on their route.
        ranges: the addresses of all containers.
        service_range: that of virtual addresses; empty for a family without them.
    """

    family: Family
    subnet: str
    node_addresses: frozenset[str]
    ranges: tuple[str, ...]
    service_range: str = ""


class _Member(Struct, frozen=True):
    """A container: its addresses by family, as far as it has any yet."""

    addresses: Mapping[Family, str]
    isolation: Isolation


_CLOSED = Isolation(frozenset(), admits=frozenset(), internal=True, confined=True)
"""For containers whose networks are unknown after an error: they must not be more open than they should be."""


def _find_addresses(task: Task) -> dict[Family, str]:
    status = task.status
    given = () if status.state.terminal else ((IPV4, status.ip_address), (IPV6, status.ip6_address))
    return {family: address for family, address in given if address}


def _restricts(state: State, app: App) -> bool:
    isolation = state.isolation_of(app.spec)
    return isolation is not None and isolation.restricts


class Members:
    """The containers that are in networks, and those that may reach them."""

    def __init__(self) -> None:
        self._by_app: dict[str, list[_Member]] = {}
        self._apps = Units("app")
        self._admitted: set[str] = set()
        """All groups that containers have ever admitted."""

    def update(self, state: State, touched_apps: Collection[str]) -> bool:
        """Brings the members up to date, and returns whether they differ. `touched_apps`: see `Compiler.update`."""
        touched_apps = {*touched_apps, *self._apps.failed}
        if not self._update(state, touched_apps):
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
            self._update(state, state.workloads)
        return True

    def _update(self, state: State, apps: Iterable[str]) -> bool:
        has_changed = False
        for app in apps:
            with self._apps.guard(app):
                members = list(self._members(state, app)) if self._may_matter(state, app) else []
            if app in self._apps.failed:
                members = [_Member(_find_addresses(task), _CLOSED) for task in state.tasks_of_app(app)]
            if members != self._by_app.get(app, []):
                has_changed = True
                self._by_app[app] = members
            if not members:
                self._by_app.pop(app, None)
        return has_changed

    def _may_matter(self, state: State, name: str) -> bool:
        """Whether the app's containers can be members. To look at the containers themselves takes longer."""
        app = state.apps.get(name)
        return (
            bool(self._admitted)
            or name in self._by_app
            or name in state.changing_apps
            or (name in state.run_ids_by_owner if app is None else _restricts(state, app))
        )

    def _members(self, state: State, app: str) -> Iterator[_Member]:
        isolations: dict[int, Isolation | None] = {}
        for task in state.tasks_of_app(app):
            if task.ended:
                continue
            if task.revision not in isolations:
                isolations[task.revision] = state.isolation_of(state.specs[task.app, task.revision])
            isolation = isolations[task.revision]
            if isolation is None or not (isolation.restricts or isolation.joins & self._admitted):
                continue
            yield _Member(_find_addresses(task), isolation)

    def _all(self) -> Iterator[_Member]:
        for members in self._by_app.values():
            yield from members

    def rules(self, network: Network) -> Ruleset:
        """The sets and chains for `network`; empty without members."""
        family, members = network.family, list(self._all())
        combinations = {each.isolation.admits for each in members if each.isolation.admits is not None}
        if not any(member.isolation.restricts for member in members):
            return Ruleset(family=family)
        chains = {admits: _name("to", admits) for admits in combinations}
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
        return Ruleset(
            sets={
                _MEMBERS: NamedSet(type=(family.address,), elements=targets, verdicts=True),
                _NODES: set_of(sorted(network.node_addresses), family),
                _INTERNAL: set_of(internal, family),
                _CONFINED: set_of(confined, family),
                **{_name("in", frozenset((group,))): set_of(addresses, family) for group, addresses in groups.items()},
            },
            chains={_CHECKS: _checks(network), **{name: _admitting(admits, family) for admits, name in chains.items()}},
            family=family,
        )


def _checks(network: Network) -> Chain:
    """Checks connections of this node's containers. Other nodes have checked those of theirs."""
    source, target = match.source(network.family), match.target(network.family)
    outside = [match.unequal(target, match.network(range_)) for range_ in network.ranges]
    published: list[tuple[Expression, ...]] = []
    if network.service_range:
        # A published port is open to all, also to containers.
        is_published = match.unequal(match.ORIGINAL_TARGET, match.network(network.service_range))
        published.append((match.TRANSLATED, is_published))
    # The engine's other networks have the containers of builds and pipelines, which are in no group.
    foreign = (_FROM_A_BRIDGE, *(match.unequal(source, match.network(range_)) for range_ in network.ranges))
    rules: list[tuple[Expression, ...]] = [
        *((*foreign, *conditions, match.ACCEPT) for conditions in published),
        (*foreign, match.goto_by(target, _MEMBERS)),
        (match.unequal(source, match.network(network.subnet)), match.ACCEPT),
        (match.equal(source, f"@{_NODES}"), match.ACCEPT),
        *match.accept_name_queries(network.family, _NODES),
        (match.equal(source, f"@{_INTERNAL}"), *outside, match.DROP),
        *((*conditions, match.ACCEPT) for conditions in published),
        (match.goto_by(target, _MEMBERS),),
    ]
    is_confined = match.equal(source, f"@{_CONFINED}")
    rules += [(is_confined, match.equal(target, match.network(range_)), match.DROP) for range_ in network.ranges]
    return Chain(tuple(rules), Hook("nat", "postrouting", _BEFORE_MASQUERADE))


@lru_cache(_CACHED)
def _admitting(groups: frozenset[str], family: Family) -> Chain:
    """Drops connections of containers that are in none of `groups`."""
    source = match.source(family)
    allowed = ((match.equal(source, f"@{_name('in', frozenset((group,)))}"), match.ACCEPT) for group in sorted(groups))
    return Chain((*allowed, (match.DROP,)))


@lru_cache(_CACHED)
def _name(prefix: str, groups: frozenset[str]) -> str:
    """The kernel's name for a set or chain: names of networks can be too long."""
    return literals.encode_name(prefix, " ".join(sorted(groups)))
