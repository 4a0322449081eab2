"""Restore the container engine's iptables rules after another program has deleted all of them. Does no I/O.

Many firewalls run `nft flush ruleset` when they reload, which deletes Docker's chains, or `iptables -F`, which empties
them. Docker fills them only when it starts, and cannot publish ports or create networks without them. Docker's rules
are: chains whose names begin with DOCKER; rules that jump to them; and rules for its bridges in the kernel's own
chains. DOCKER-USER is restored too, because published ports must not reopen without the administrator's rules that
restrict them. Its rules that admit a machine are not, because the administrator may have meant to remove them.
Other chains to which these rules jump are restored with them, since iptables rejects a jump to a missing chain.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from runtime.network.overlay.iptables_rules import (
    ROUTED,
    USER_CHAIN,
    USER_CHAIN_END,
    is_overlay_rule,
    list_rules,
    split_by_table,
)

GRACE_S = 2.0
"""How long to wait before restoring the rules: Docker does it itself when firewalld announces a reload."""
RULES_LOST_MESSAGE = (
    "the engine's iptables rules (chains DOCKER…) were deleted; if this message persists, restart the engine"
)

_OWN = "DOCKER"
_LINK = re.compile(r" -[io] (\S+)")
_TARGET = re.compile(r" -[jg] (\S+)$")
_REFUSAL = re.compile(r" -j (DROP|REJECT)\b")
_SINGLE_SOURCES = re.compile(r"(?<!!) (-s \S+/(32|128)|--match-set \S+ src) ")
_KERNEL_CHAINS = tuple(f"-A {name} " for name in ("PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"))
_HAIRPIN = re.compile(r"-A POSTROUTING -s (\S+) -d \1 .*-j MASQUERADE")
"""The rule for a container that reaches itself through a published port."""


class EngineTableRules(Struct, frozen=True):
    """The engine's rules in one table, as lines of iptables-save.

    Attributes:
        chains: the engine's chains, and FORWARD if its policy is DROP, which the engine sets.
        own: the rules in the engine's chains.
        entries: the engine's rules in the kernel's chains.
        called: the rules of the administrator's chains to which those rules lead, by chain.
        has_overlay_rules: whether the table also has rules of the overlay, whose loss is the mark of a flush.
    """

    chains: tuple[str, ...]
    own: tuple[str, ...]
    entries: tuple[str, ...]
    called: dict[str, tuple[str, ...]] = {}
    has_overlay_rules: bool = False

    @property
    def restrictions(self) -> list[str]:
        """The administrator's rules in DOCKER-USER that are restored; none unless one of them restricts."""
        rules = _omit_admissions(list_rules(self.own, USER_CHAIN))
        return [] if all(rule.endswith(" -j RETURN") for rule in rules) else rules

    @property
    def restricts_unlisted_clients(self) -> bool:
        """Whether the restrictions go beyond bans of listed machines, such as fail2ban adds."""
        rules = self.restrictions
        rules += (rule for each in _follow_jumps(rules, self.called.get).values() for rule in each)
        return any(_REFUSAL.search(rule) and not _SINGLE_SOURCES.search(rule) for rule in rules)

    def is_replaced_by(self, newer: EngineTableRules) -> bool:
        """Return whether DOCKER-USER in `newer` is the administrator's new version of these restrictions.

        Rules that only log, or admit or ban listed machines, are additions: programs make them without
        knowing the others.
        """
        if self.restricts_unlisted_clients:
            return newer.restricts_unlisted_clients
        return bool(newer.restrictions) or not self.restrictions

    @property
    def is_reached(self) -> bool:
        """Whether any of the kernel's chains jumps to one of the engine's."""
        return any(f" -j {_OWN}" in entry for entry in self.entries)


def engine_rules(saved: str) -> dict[str, EngineTableRules]:
    """Extract the engine's rules from the output of iptables-save, for each table that has chains of the engine."""
    by_table = split_by_table(saved)
    bridges = {
        link
        for lines in by_table.values()
        for rule in _select_engine_chain_rules(lines)
        for link in _LINK.findall(rule)
    }
    return {
        name: _extract_table_rules(lines, bridges)
        for name, lines in by_table.items()
        if any(line.startswith(f":{_OWN}") for line in lines)
    }


class EngineRules:
    """Tracks the engine's iptables rules for one IP version.

    `known` holds the last known rules by table, from before any loss. `is_filter_lost` says whether the rules that
    were missing at the last call of `render_restore_input` include some of the filter table.
    """

    def __init__(self, known: Mapping[str, EngineTableRules] | None = None) -> None:
        self.known = known or {}
        self.is_filter_lost = False
        self._lost_at_s: float | None = None
        self._last_chains: set[tuple[str, str]] = set()

    @property
    def are_rules_missing(self) -> bool:
        """Whether rules were missing at the last call of `render_restore_input`."""
        return self._lost_at_s is not None

    def has_restrictions(self, saved: str) -> bool:
        """Return whether DOCKER-USER has restrictions in `saved`, the output of iptables-save, or in `known`."""
        return any("filter" in each and each["filter"].restrictions for each in (self.known, engine_rules(saved)))

    def render_restore_input(self, saved: str, now_s: float) -> str | None:
        """Return the input for `iptables-restore --noflush` that restores lost rules.

        Returns None if no rules are lost, or if the engine still has time to restore them itself. Call this with every
        output of iptables-save, as `saved`.
        """
        present = engine_rules(saved)
        lost = {
            name: _select_missing(rules, present.get(name))
            for name, rules in self.known.items()
            if name not in present or (rules.is_reached and not present[name].is_reached)
        }
        # An engine that starts after a flush makes its own rules again, but not the administrator's.
        before, now = self.known.get("filter"), present.get("filter")
        if before and now and "filter" not in lost:
            is_flushed = self._lost_at_s is not None or (before.has_overlay_rules and not now.has_overlay_rules)
            if is_flushed and not before.is_replaced_by(now):
                chains = (f":{USER_CHAIN} - [0:0]",)
                lost["filter"] = replace(before, chains=chains, own=tuple(before.restrictions), entries=())
        self.is_filter_lost = "filter" in lost
        if not lost:
            self.known, self._lost_at_s = present, None
            return None
        # Chains that come or go show that the engine is starting. It exits if one appears just before it creates it.
        seen = _list_engine_chains(present)
        if self._lost_at_s is None or (seen != self._last_chains and _list_engine_chains(lost)):
            self._lost_at_s, self._last_chains = now_s, seen
        if now_s < self._lost_at_s + GRACE_S:
            return None
        by_table = split_by_table(saved)
        lines = [
            line for name, rules in lost.items() for line in _render_table_restore(name, rules, by_table.get(name, []))
        ]
        return "\n".join([*lines, ""])


def _list_engine_chains(tables: Mapping[str, EngineTableRules]) -> set[tuple[str, str]]:
    """Return the (table, chain) pairs, without the chains that a firewall's script also sets up."""
    names = ((table, chain.split()[0][1:]) for table, rules in tables.items() for chain in rules.chains)
    return {(table, name) for table, name in names if name not in ("FORWARD", USER_CHAIN)}


def _select_missing(known: EngineTableRules, present: EngineTableRules | None) -> EngineTableRules:
    """Return the rules to restore. If the chains have survived, the policy and those that have rules stay."""
    if present is None:
        return known
    kept = {"FORWARD", *(rule.split()[1] for rule in present.own)}
    if not known.is_replaced_by(present):
        kept.discard(USER_CHAIN)
    chains = tuple(chain for chain in known.chains if chain.split()[0][1:] not in kept)
    return replace(known, chains=chains, own=tuple(rule for rule in known.own if rule.split()[1] not in kept))


def _select_engine_chain_rules(lines: Sequence[str]) -> Iterator[str]:
    """Yield the rules in the engine's chains, except the overlay's own rules."""
    return (line for line in lines if line.startswith(f"-A {_OWN}") and not is_overlay_rule(line))


def _extract_table_rules(lines: Sequence[str], bridges: set[str]) -> EngineTableRules:
    chains = tuple(_zero_chain_counters(line) for line in lines if line.startswith((f":{_OWN}", ":FORWARD DROP ")))
    rules = [line for line in lines if line.startswith("-A ") and not is_overlay_rule(line)]
    entries = tuple(rule for rule in rules if rule.startswith(_KERNEL_CHAINS) and _is_engine_rule(rule, bridges))
    own = tuple(_select_engine_chain_rules(lines))
    others = {line.split()[0][1:] for line in lines if line.startswith(":") and not line.startswith(f":{_OWN}")}
    called = _follow_jumps((*own, *entries), lambda name: tuple(list_rules(rules, name)) if name in others else None)
    return EngineTableRules(chains, own, entries, called, any(map(is_overlay_rule, lines)))


def _follow_jumps(
    rules: Sequence[str], find_rules: Callable[[str], tuple[str, ...] | None]
) -> dict[str, tuple[str, ...]]:
    """Return the rules of each chain that `rules` reach, directly or not. `find_rules` returns None to skip one."""
    reached: dict[str, tuple[str, ...]] = {}
    waiting = list(rules)
    while waiting:
        target = _TARGET.search(waiting.pop())
        if target and target[1] not in reached and (found := find_rules(target[1])) is not None:
            reached[target[1]] = found
            waiting += found
    return reached


def _is_engine_rule(rule: str, bridges: set[str]) -> bool:
    return f" -j {_OWN}" in rule or _HAIRPIN.match(rule) is not None or not bridges.isdisjoint(_LINK.findall(rule))


def _zero_chain_counters(chain: str) -> str:
    return f"{chain.rpartition(' ')[0]} [0:0]"


def _render_table_restore(table: str, rules: EngineTableRules, have: Sequence[str]) -> list[str]:
    # The last rule comes first, so that they keep their order.
    insertions = [_render_insertion(entry, have) for entry in reversed(rules.entries) if entry not in have]
    own = _omit_admissions(rules.own)
    # A chain that has rules again is the administrator's newer version.
    called = _follow_jumps((*own, *insertions), lambda name: None if list_rules(have, name) else rules.called.get(name))
    # Without a later restriction, returning has the same effect as accepting, except that it admits nobody.
    targets = [rule.split()[-1] for rule in list_rules(own, USER_CHAIN) if not rule.endswith(" -j RETURN")]
    copies = [rule for each in called.values() for rule in each]
    if targets and called.keys().isdisjoint(targets[:-1]) and targets[-1] in called:
        copies = [re.sub(" -j ACCEPT$", " -j RETURN", rule) for rule in copies]
    declared = (f":{name} - [0:0]" for name in called)
    if any(chain.startswith(f":{USER_CHAIN} ") for chain in rules.chains):
        own = _prepend_added_rules(own, have)
    return [f"*{table}", *rules.chains, *declared, *copies, *own, *insertions, "COMMIT"]


def _prepend_added_rules(restored: Sequence[str], have: Sequence[str]) -> list[str]:
    """Keep the rules that were added to DOCKER-USER since the flush. They replace their own restored versions."""
    added = [rule for rule in list_rules(have, USER_CHAIN) if rule != USER_CHAIN_END and not is_overlay_rule(rule)]
    replaced = {re.sub(" -j ACCEPT$", " -j RETURN", rule) for rule in added}
    return [*added, *(rule for rule in restored if rule not in replaced)]


def _render_insertion(entry: str, have: Sequence[str]) -> str:
    """Insert at the top, as the engine does, but below the rule that closes unpublished ports."""
    _, chain, rest = entry.split(maxsplit=2)
    is_closed = any(rule.endswith(f" -j {ROUTED}") for rule in list_rules(have, chain)[:1])
    return f"-I {chain} {1 + is_closed} {rest}"


def _omit_admissions(rules: Sequence[str]) -> list[str]:
    """Return `rules` without those of DOCKER-USER that accept. One before a restriction still exempts from that."""
    kept, is_before_restriction = [], False
    for rule in reversed(rules):
        if not rule.startswith(f"-A {USER_CHAIN} ") or rule.endswith(" -j RETURN"):
            kept.append(rule)
        elif not rule.endswith(" -j ACCEPT"):
            kept.append(rule)
            is_before_restriction = True
        elif is_before_restriction:
            kept.append(f"{rule.removesuffix('ACCEPT')}RETURN")
    return kept[::-1]
