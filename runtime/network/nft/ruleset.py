"""Model nftables rulesets as values, and compute the commands that turn one ruleset into another.

The commands are in the format of libnftables-json(5). This module does no I/O.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any

from msgspec import Struct, field

TABLE = "hivemind"
Key = str | tuple[str | int, ...]
"""An address, a range (``10.0.0.0/8``), or the parts of a concatenation."""
Expression = dict[str, Any]
Command = dict[str, Any]


class NamedSet(Struct, frozen=True, kw_only=True):
    """A set of keys or, with `verdicts`, a map from keys to chains.

    Attributes:
        type: the nft types of a key's parts.
        elements: each key's target chain in a map; the values are None in a set.
        interval: whether keys may be address ranges.
    """

    type: tuple[str, ...]
    elements: Mapping[Key, str | None] = field(default_factory=dict)
    verdicts: bool = False
    interval: bool = False


class Hook(Struct, frozen=True):
    """The point in the kernel's packet processing that calls a chain. `kind` is filter or nat."""

    kind: str
    name: str
    priority: int


class Chain(Struct, frozen=True):
    """An nftables chain. Each rule is a sequence of expressions. A chain without a hook is called by other chains."""

    rules: tuple[tuple[Expression, ...], ...]
    hook: Hook | None = None


class Family(Struct, frozen=True):
    """An IP version, with the names that nft uses for its tables, its address type and its ICMP protocol."""

    table: str
    address: str
    icmp: str


IPV4, IPV6 = Family("ip", "ipv4_addr", "icmp"), Family("ip6", "ipv6_addr", "icmpv6")


class Ruleset(Struct, frozen=True):
    """The sets, chains and counters of one IP family's table, by name."""

    sets: Mapping[str, NamedSet] = field(default_factory=dict)
    chains: Mapping[str, Chain] = field(default_factory=dict)
    counters: frozenset[str] = frozenset()
    family: Family = IPV4


def make_remove_table_commands(family: Family = IPV4) -> list[Command]:
    """Return the commands that remove the table if it exists.

    They add it first, since deleting a missing table fails.
    """
    table = {"table": {"family": family.table, "name": TABLE}}
    return [{"add": table}, {"delete": table}]


def make_replace_table_commands(new: Ruleset) -> list[Command]:
    """Return the commands that replace the table and all its contents."""
    table = {"table": {"family": new.family.table, "name": TABLE}}
    return [*make_remove_table_commands(new.family), {"add": table}, *diff_rulesets(Ruleset(family=new.family), new)]


def diff_rulesets(old: Ruleset, new: Ruleset) -> list[Command]:
    """Return the commands that turn `old` into `new`, to be run in one transaction. Both must have the same family."""
    in_table = partial(_make_table_object, new.family)
    return [
        *({"add": in_table("counter", name=name)} for name in sorted(new.counters - old.counters)),
        *_plan_set_additions(old, new, in_table),
        *_plan_chain_changes(old, new, in_table),
        *_plan_set_element_changes(old, new, in_table),
        *_plan_removals(old, new, in_table),
    ]


InTable = Callable[..., Expression]
"""A function that builds the JSON for an object in the table, given its kind and fields."""


def _make_table_object(family: Family, kind: str, **fields: Any) -> Expression:
    return {kind: {"family": family.table, "table": TABLE, **fields}}


def _plan_set_additions(old: Ruleset, new: Ruleset, in_table: InTable) -> Iterator[Command]:
    """Yield the commands that create new sets, still empty.

    The elements come later, because rules refer to sets while the elements of a verdict map refer to chains.
    """
    for name in new.sets.keys() - old.sets.keys():
        added = new.sets[name]
        values = {"map": "verdict"} if added.verdicts else {}
        flags = {"flags": ["interval"]} if added.interval else {}
        type_ = list(added.type) if len(added.type) > 1 else added.type[0]
        yield {"add": in_table("map" if added.verdicts else "set", name=name, type=type_, **values, **flags)}


def _plan_chain_changes(old: Ruleset, new: Ruleset, in_table: InTable) -> Iterator[Command]:
    # Comparing identities first is fast: most chains are the same objects.
    changed = [
        name for name, chain in new.chains.items() if (known := old.chains.get(name)) is not chain and known != chain
    ]
    for name in changed:
        if name not in old.chains:
            hook = new.chains[name].hook
            yield {"add": in_table("chain", name=name, **({} if hook is None else _hook_fields(hook)))}
        else:
            yield {"flush": in_table("chain", name=name)}
    for name in changed:
        for rule in new.chains[name].rules:
            yield {"add": in_table("rule", chain=name, expr=list(rule))}


def _hook_fields(hook: Hook) -> dict[str, Any]:
    return {"type": hook.kind, "hook": hook.name, "prio": hook.priority, "policy": "accept"}


def _plan_set_element_changes(old: Ruleset, new: Ruleset, in_table: InTable) -> Iterator[Command]:
    for name, wanted in new.sets.items():
        existing = old.sets.get(name)
        if existing is wanted:
            continue
        known: Mapping[Key, str | None] = {} if existing is None else existing.elements
        if wanted.interval and known != wanted.elements:
            # The kernel merges adjacent ranges, so a single one cannot be deleted.
            if known:
                yield {"flush": in_table("set", name=name)}
            known = {}
        removed = [key for key in known if wanted.elements.get(key, "") != known[key]]
        added = {key: chain for key, chain in wanted.elements.items() if key not in known or known[key] != chain}
        if removed:
            yield {"delete": in_table("element", name=name, elem=[_key_to_json(key) for key in removed])}
        if added:
            yield {
                "add": in_table(
                    "element", name=name, elem=[_element_to_json(key, chain) for key, chain in added.items()]
                )
            }


def _plan_removals(old: Ruleset, new: Ruleset, in_table: InTable) -> Iterator[Command]:
    """Yield the commands that delete obsolete objects.

    Chains are flushed first, because their rules refer to sets, chains and counters.
    """
    chains = [name for name in old.chains if name not in new.chains]
    for name in chains:
        yield {"flush": in_table("chain", name=name)}
    for name in old.sets.keys() - new.sets.keys():
        yield {"delete": in_table("map" if old.sets[name].verdicts else "set", name=name)}
    for name in chains:
        yield {"delete": in_table("chain", name=name)}
    for name in sorted(old.counters - new.counters):
        yield {"delete": in_table("counter", name=name)}


def _element_to_json(key: Key, chain: str | None) -> Any:
    return _key_to_json(key) if chain is None else [_key_to_json(key), {"goto": {"target": chain}}]


def _key_to_json(key: Key) -> Any:
    if isinstance(key, tuple):
        return {"concat": list(key)}
    address, slash, length = key.partition("/")
    return {"prefix": {"addr": address, "len": int(length)}} if slash else address


def make_address_set(addresses: Iterable[str], family: Family = IPV4, *, interval: bool = False) -> NamedSet:
    return NamedSet(type=(family.address,), elements=dict.fromkeys(addresses), interval=interval)
