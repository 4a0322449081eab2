"""Generate the iptables rules that let overlay packets pass where other rules would drop them.

The rules are in the format of iptables-save. This module does no I/O.

**Between containers** (`CHAIN` in the filter table). Docker sets the policy of FORWARD to DROP, and provides the chain
DOCKER-USER for third-party rules; the jump to `CHAIN` is there. If Docker's chains are missing, the jump is in FORWARD
instead, but only if the policy of FORWARD is DROP or the overlay is encrypted. Docker has its own rule for traffic
between the containers of one node, but that rule can be missing if other rules changed while Docker created the
network.

**From containers out of the cluster** (`CHAIN` in the nat table). Masquerading is done here instead of by Docker.
Docker knows only this node's subnet, and would also hide the addresses of containers that talk to other nodes.

**From clients to published ports** (`PUBLISHED`). The destination was already replaced by a container's address. The
jump comes after the jump to DOCKER-USER, so that administrators can refuse clients there, as for Docker's own published
ports.

**From other machines straight to containers** (`PUBLISHED`, too). Docker 28 and later accept all packets to an open
network. Where the policy of FORWARD is DROP, they are dropped here, unless a rule in DOCKER-USER has accepted them.

**To networks made by an old Docker** (`CHAIN` in the raw table). Docker 28 and later drop packets to a container that
arrive by any other link than its bridge, unless the network was created as an open one, which itself requires Docker
28.

**To this node's own addresses in the overlay** (`INPUT`): its resolver, its proxy and its probes.

Rules of nftables tables that drop such packets are not visible here. The probes detect them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.overlay_network import Encryption
from runtime.network.overlay.plan import BRIDGE, DNS_PORT, ECHO_PORT, OverlayPlan

CHAIN, PUBLISHED, INPUT = OWN_CHAINS = "HIVEMIND-OVERLAY", "HIVEMIND-PUBLISHED", "HIVEMIND-INPUT"
"""The names of the overlay's own iptables chains. The module docstring describes each."""
_USER_CHAIN = "DOCKER-USER"
_TRANSLATED = "-m conntrack --ctstate DNAT"
_TO_BRIDGE = f"! -i {BRIDGE} -o {BRIDGE}"
_MULTICAST, _MULTICAST6 = "224.0.0.0/4", "ff00::/8"


class _DesiredChain(Struct, frozen=True, kw_only=True):
    """One of the overlay's iptables chains, with its desired rules.

    Attributes:
        jump: the rule that jumps to the chain; None if there should be none.
        after: the rule after which `jump` is inserted. Without such a rule `jump` comes first.
    """

    name: str
    rules: Sequence[str]
    jump: str | None
    after: str = ""


def convert_plan_to_ipv6(plan: OverlayPlan) -> OverlayPlan:
    """Return the plan with its IPv6 subnet and ranges in place of the IPv4 ones, for generating ip6tables rules."""
    return replace(plan, subnet=plan.subnet6, ranges=plan.ranges6, direct_nodes=None, excluded=())


def _list_inter_node_links(plan: OverlayPlan, underlay: str) -> tuple[str, ...]:
    """Return the links that carry packets to and from containers on other nodes."""
    tunnel = plan.tunnel_interface or underlay
    return (tunnel,) if plan.direct_nodes is None else (underlay, tunnel)


def make_filter_table_rules(plan: OverlayPlan, underlay: str) -> list[str]:
    """Return the rules of `CHAIN` in the filter table."""
    rules = [f"-A {CHAIN} -i {BRIDGE} -o {BRIDGE} -j ACCEPT"]
    for range_ in sorted(plan.ranges):
        for link in _list_inter_node_links(plan, underlay):
            rules.append(f"-A {CHAIN} -s {range_} -i {link} -o {BRIDGE} -j ACCEPT")
            rules.append(f"-A {CHAIN} -d {range_} -i {BRIDGE} -o {link} -j ACCEPT")
        if plan.encryption is not Encryption.OFF:
            # Unencrypted packets with a container's source address are forged.
            rules.append(f"-A {CHAIN} -s {range_} -i {underlay} -o {BRIDGE} -j DROP")
    return rules


def make_published_port_rules(plan: OverlayPlan) -> list[str]:
    """Return the rules of `PUBLISHED`, which accept clients' packets to containers on any node, and the replies."""
    return [
        f"-A {PUBLISHED} {direction} {range_} {_TRANSLATED} -j ACCEPT"
        for range_ in sorted(plan.ranges)
        for direction in ("-d", "-s")
    ]


def make_input_chain_rules(plan: OverlayPlan, underlay: str) -> list[str]:
    """Return the rules of the `INPUT` chain.

    They admit any client to the userspace proxy, but only overlay addresses to the DNS resolver and the probe port.
    """
    rules = [f"-A {INPUT} {_TRANSLATED} -j ACCEPT"]
    if plan.encryption is not Encryption.OFF:
        rules.append(f"-A {INPUT} -i {underlay} -j RETURN")
    ports = (("udp", DNS_PORT), ("tcp", DNS_PORT), ("udp", ECHO_PORT))
    for range_ in sorted(plan.ranges):
        rules += [
            f"-A {INPUT} -s {range_} -p {protocol} -m {protocol} --dport {port} -j ACCEPT" for protocol, port in ports
        ]
        rules.append(f"-A {INPUT} -s {range_} -p icmp -m icmp --icmp-type 8 -j ACCEPT")
    return rules


def make_raw_table_rules(plan: OverlayPlan, underlay: str) -> list[str]:
    """Return the rules of `CHAIN` in the raw table."""
    links = _list_inter_node_links(plan, underlay)
    return [f"-A {CHAIN} -s {range_} -i {link} -j ACCEPT" for range_ in sorted(plan.ranges) for link in links]


def make_nat_table_rules(plan: OverlayPlan) -> list[str]:
    """Return the rules of `CHAIN` in the nat table."""
    multicast = _MULTICAST6 if ":" in plan.subnet else _MULTICAST
    to_excluded = [f"-A {CHAIN} -d {network} -j MASQUERADE" for network in plan.excluded]
    to_overlay = [f"-A {CHAIN} -d {range_} -j RETURN" for range_ in (*sorted(plan.ranges), multicast)]
    return [*to_excluded, *to_overlay, f"-A {CHAIN} ! -o {BRIDGE} -j MASQUERADE"]


def render_restore_input(saved: str, plan: OverlayPlan, underlay: str) -> str | None:
    """Return the input for `iptables-restore --noflush` that adds the missing rules, or None if there are none.

    `saved` is the output of iptables-save.
    """
    present = split_by_table(saved)
    filter_, nat, raw = (present.get(name, []) for name in ("filter", "nat", "raw"))
    entry = _choose_entry_chain(filter_, plan)
    between_nodes = _DesiredChain(
        name=CHAIN,
        rules=make_filter_table_rules(plan, underlay),
        jump=None if entry is None else f"-A {entry} -j {CHAIN}",
    )
    masquerading = _DesiredChain(
        name=CHAIN, rules=make_nat_table_rules(plan), jump=f"-A POSTROUTING -s {plan.subnet} -j {CHAIN}"
    )
    # The resolver and the probes use IPv4 only.
    ipv4_only = () if ":" in plan.subnet else (_make_input_chain(filter_, plan, underlay),)
    parts = [
        *_render_table_changes(
            "filter", filter_, (between_nodes, _make_published_chain(filter_, plan, entry), *ipv4_only)
        ),
        *_render_table_changes("nat", nat, (masquerading,)),
        *_render_table_changes("raw", raw, _make_raw_chain(raw, plan, underlay)),
    ]
    return "\n".join([*parts, ""]) if parts else None


def _make_raw_chain(have: Sequence[str], plan: OverlayPlan, underlay: str) -> tuple[_DesiredChain, ...]:
    """Return the raw table's chain that bypasses Docker's drop rules.

    It is omitted if there are no such rules, because every packet would have to traverse it.
    """
    if not any(line.endswith(f" ! -i {BRIDGE} -j DROP") for line in have) and f":{CHAIN}" not in _list_chain_names(
        have
    ):
        return ()
    return (
        _DesiredChain(
            name=CHAIN, rules=make_raw_table_rules(plan, underlay), jump=f"-A PREROUTING -d {plan.subnet} -j {CHAIN}"
        ),
    )


def _make_published_chain(have: Sequence[str], plan: OverlayPlan, entry: str | None) -> _DesiredChain:
    rules = make_published_port_rules(plan)
    if f"-A DOCKER {_TO_BRIDGE} -j ACCEPT" in have and any(line.startswith(":FORWARD DROP") for line in have):
        rules.append(f"-A {PUBLISHED} {_TO_BRIDGE} -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP")
    jump = None if entry is None or not rules else f"-A FORWARD -j {PUBLISHED}"
    return _DesiredChain(name=PUBLISHED, rules=rules, jump=jump, after=f"-A FORWARD -j {_USER_CHAIN}")


def _make_input_chain(have: Sequence[str], plan: OverlayPlan, underlay: str) -> _DesiredChain:
    """Return the `INPUT` chain.

    Every packet to this machine would traverse the chain, so the jump to it is added only if other rules or the policy
    may drop packets.
    """
    has_other_rules = any(line.startswith("-A INPUT ") and not _jumps_to(line, INPUT) for line in have)
    may_drop = has_other_rules or any(line.startswith(":INPUT DROP") for line in have)
    jump = f"-A INPUT -d {plan.subnet} -j {INPUT}" if may_drop else None
    return _DesiredChain(name=INPUT, rules=make_input_chain_rules(plan, underlay), jump=jump)


def render_removal_input(saved: str) -> str | None:
    """Return the input for `iptables-restore --noflush` that removes the overlay's rules, or None if there are none."""
    parts = []
    for table, lines in split_by_table(saved).items():
        own_chains = [name for name in OWN_CHAINS if f":{name}" in _list_chain_names(lines)]
        if own_chains:
            delete_jumps = [
                line.replace("-A", "-D", 1)
                for line in lines
                if is_overlay_rule(line) and not line.startswith(_OWN_RULES)
            ]
            delete_chains = [f"{action} {name}" for name in own_chains for action in ("-F", "-X")]
            parts += [f"*{table}", *delete_jumps, *delete_chains, "COMMIT"]
    return "\n".join([*parts, ""]) if parts else None


_OWN_RULES = tuple(f"-A {name} " for name in OWN_CHAINS)


def is_overlay_rule(line: str) -> bool:
    """Return whether a rule is in one of the overlay's own chains, or jumps to one."""
    return line.startswith(_OWN_RULES) or any(_jumps_to(line, name) for name in OWN_CHAINS)


def _jumps_to(line: str, chain: str) -> bool:
    return line.startswith("-A ") and line.endswith(f" -j {chain}")


def _choose_entry_chain(lines: Sequence[str], plan: OverlayPlan) -> str | None:
    """Return the chain from which to jump to the overlay's chain, or None if no filtering is needed."""
    if f":{_USER_CHAIN}" in _list_chain_names(lines):
        return _USER_CHAIN
    dropping = any(line.startswith(":FORWARD DROP") for line in lines)
    return "FORWARD" if dropping or plan.encryption is not Encryption.OFF else None


def _render_table_changes(table: str, have: Sequence[str], chains: Sequence[_DesiredChain]) -> list[str]:
    lines = [line for chain in chains for line in _render_chain_changes(have, chain)]
    # A chain must exist before a rule jumps to it.
    lines.sort(key=lambda line: not line.startswith(":"))
    return [f"*{table}", *lines, "COMMIT"] if lines else []


def _render_chain_changes(have: Sequence[str], chain: _DesiredChain) -> Iterator[str]:
    jumps = [line for line in have if _jumps_to(line, chain.name)]
    wanted = [] if chain.jump is None else [chain.jump]
    is_jump_correct = jumps == wanted and not _is_jump_misplaced(have, chain)
    if is_jump_correct and [line for line in have if line.startswith(f"-A {chain.name} ")] == list(chain.rules):
        return
    yield f":{chain.name} - [0:0]"
    yield from chain.rules
    if not is_jump_correct:
        yield from (line.replace("-A", "-D", 1) for line in jumps)
        if chain.jump is not None:
            yield _render_jump_insertion(have, chain.jump, chain)


def _is_jump_misplaced(have: Sequence[str], chain: _DesiredChain) -> bool:
    """Return whether the jump comes before the rule that it should follow."""
    return chain.jump in have and chain.after in have and have.index(chain.jump) < have.index(chain.after)


def _render_jump_insertion(have: Sequence[str], jump: str, chain: _DesiredChain) -> str:
    """Convert the rule `jump` into a command that inserts it at the right position."""
    start = " ".join(jump.split()[:2])
    others = [line for line in have if line.startswith(f"{start} ") and not _jumps_to(line, chain.name)]
    position = others.index(chain.after) + 2 if chain.after in others else 1
    return jump.replace(start, f"{start.replace('-A', '-I', 1)} {position}", 1)


def _list_chain_names(lines: Sequence[str]) -> set[str]:
    return {line.partition(" ")[0] for line in lines if line.startswith(":")}


def split_by_table(saved: str) -> dict[str, list[str]]:
    """Split the output of iptables-save into lines by table: chains first, then rules."""
    by_table: dict[str, list[str]] = {}
    for line in saved.splitlines():
        if line.startswith("*"):
            current = by_table.setdefault(line[1:], [])
        elif line and not line.startswith("#") and line != "COMMIT":
            current.append(line)
    return by_table
