"""Generate the iptables rules that mark the connections which DOCKER-USER lets pass. Does no I/O.

See `runtime.network.port_restrictions`. These rules accept and drop nothing, so they open no port that the host's
firewall closes, and close no port of another program.

**In FORWARD**, a new connection is marked before DOCKER-USER sees it, because an ACCEPT there ends the traversal. The
mark of a dropped packet vanishes with it. DOCKER-USER has a second jump for the time in which a restarted Docker's
rules precede the first. That jump is never moved, because an administrator's script may insert rules by number.

**In INPUT**, through which the daemon's clients pass, a new connection traverses copies of DOCKER-USER and the chains
that it calls, in which verdicts are replaced by marks. An ACCEPT in the original would skip the host's firewall.
"""

import re
from collections.abc import Iterator, Sequence

from runtime.network.overlay.iptables_rules import (
    CHAIN,
    CLOSED,
    PASSED,
    RESTRICTED,
    ROUTED,
    USER_CHAIN,
    is_overlay_rule,
    list_rules,
    split_by_table,
)
from runtime.network.overlay.plan import BRIDGE, VXLAN_PORT

PASSED_BIT, _REFUSED_BIT = 0x8000000, 0x4000000
"""Bits of the connection mark. They avoid those of Tailscale and kube-proxy, and the low numbers of policy routing."""

_PASSED, _REFUSED = (f"{bit:#x}/{bit:#x}" for bit in (PASSED_BIT, _REFUSED_BIT))
_COPY = "HIVEMIND-USER-"
_NEW = "-m conntrack --ctstate NEW"
_MARKING = f"-A {PASSED} -m connmark ! --mark {_REFUSED} -j CONNMARK --set-xmark {_PASSED}"
_TARGET = re.compile(r"(.*) (-[jg]) ([^\s\"]+)(?: --.*)?")
_NEEDS_OUTGOING_LINK = re.compile(r" --(dir out|dst-group|limit-iface-out)\b")
"""Conditions that the kernel does not allow in INPUT."""

SUPPORT_CHECK = f"*filter\n:{PASSED} - [0:0]\n{_MARKING}\nCOMMIT\n"
"""Input for `iptables-restore --noflush` that fails if the kernel has no connection marks."""


def render_restore_input(saved: str) -> str | None:
    """Return the input for `iptables-restore --noflush` that updates the rules, or None if they are up to date."""
    have = split_by_table(saved).get("filter", [])
    chains = {PASSED: [_MARKING], RESTRICTED: _make_input_rules(), **_copy_user_chains(have)}
    obsolete = [name for name in _list_own_chains(have) if name not in chains]
    changed = {name: rules for name, rules in chains.items() if list_rules(have, name) != rules}
    declared = [name for name in chains if name in changed or name not in _list_chains(have)]
    lines = [
        *(f":{name} - [0:0]" for name in (*declared, *obsolete)),
        *(rule for rules in changed.values() for rule in rules),
        *_render_first_jump(have, "FORWARD", PASSED, after=ROUTED),
        *_render_first_jump(have, "INPUT", RESTRICTED, after=CLOSED),
        *_render_user_chain_jump(have),
        *(f"-X {name}" for name in obsolete),
    ]
    return _render_filter_table(lines)


def render_removal_input(saved: str) -> str | None:
    """Return the input for `iptables-restore --noflush` that removes the rules, or None if there are none."""
    have = split_by_table(saved).get("filter", [])
    chains = _list_own_chains(have)
    jumps = [
        rule.replace("-A", "-D", 1)
        for chain in ("FORWARD", "INPUT", USER_CHAIN)
        for rule in list_rules(have, chain)
        if rule.endswith((f" -j {PASSED}", f" -j {RESTRICTED}"))
    ]
    return _render_filter_table([*jumps, *(f"{action} {name}" for action in ("-F", "-X") for name in chains)])


def _make_input_rules() -> list[str]:
    rules = (
        # Each packet of a one-way flow, such as the tunnel's, counts as new.
        f"-m connmark --mark {_PASSED} -j RETURN",
        f"-p udp -m udp --dport {VXLAN_PORT} -j RETURN",
        f"-j CONNMARK --set-xmark 0x0/{_REFUSED_BIT:#x}",
        *(f"-i {link} -g {PASSED}" for link in ("lo", BRIDGE)),
        f"-j {_COPY}0",
        f"-j {PASSED}",
    )
    return [f"-A {RESTRICTED} {rule}" for rule in rules]


def _copy_user_chains(have: Sequence[str]) -> dict[str, list[str]]:
    """Return the copies by name. The first verdict counts, because `PASSED` does not mark a refused connection."""
    chains, originals, copies = set(_list_chains(have)), [USER_CHAIN], {}
    # The loop appends the chains that it finds.
    for number, original in enumerate(originals):
        rules = []
        for rule in list_rules(have, original):
            if is_overlay_rule(rule) or _NEEDS_OUTGOING_LINK.search(rule):
                continue
            rest = rule.removeprefix(f"-A {original}")
            found = _TARGET.fullmatch(rest)
            if found is None or found[3] == "RETURN":
                rules.append(rest)
            elif found[3] == "ACCEPT":
                rules.append(f"{found[1]} -g {PASSED}")
            elif found[3] in ("DROP", "REJECT"):
                rules.append(f"{found[1]} -j CONNMARK --set-xmark {_REFUSED}")
            elif found[3] in chains:
                if found[3] not in originals:
                    originals.append(found[3])
                rules.append(f"{found[1]} {found[2]} {_COPY}{originals.index(found[3])}")
        copies[f"{_COPY}{number}"] = [f"-A {_COPY}{number}{rule}" for rule in rules]
    return copies


def _render_first_jump(have: Sequence[str], chain: str, target: str, *, after: str) -> Iterator[str]:
    """Yield the commands that put the jump before all rules of `chain`, except for a leading jump to `after`."""
    jump, rules = f"-A {chain} {_NEW} -j {target}", list_rules(have, chain)
    index = sum(rule.endswith(f" -j {after}") for rule in rules[:1])
    if rules[index : index + 1] != [jump]:
        yield from (rule.replace("-A", "-D", 1) for rule in rules if rule == jump)
        yield f"-I {chain} {index + 1} {_NEW} -j {target}"


def _render_user_chain_jump(have: Sequence[str]) -> Iterator[str]:
    rules, overlay = list_rules(have, USER_CHAIN), f"-A {USER_CHAIN} -j {CHAIN}"
    if overlay in rules and f"-A {USER_CHAIN} {_NEW} -j {PASSED}" not in rules:
        yield f"-I {USER_CHAIN} {rules.index(overlay) + 2} {_NEW} -j {PASSED}"


def _list_chains(have: Sequence[str]) -> list[str]:
    return [line.split()[0][1:] for line in have if line.startswith(":")]


def _list_own_chains(have: Sequence[str]) -> list[str]:
    return [name for name in _list_chains(have) if name in (PASSED, RESTRICTED) or name.startswith(_COPY)]


def _render_filter_table(lines: Sequence[str]) -> str | None:
    return "\n".join(["*filter", *lines, "COMMIT", ""]) if lines else None
