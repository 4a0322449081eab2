"""Generate the iptables rules that let overlay packets pass, and that close unpublished ports to other machines.

The rules are in the format of iptables-save. This module does no I/O.

**Between containers** (`CHAIN` in the filter table). Docker sets the policy of FORWARD to DROP, and provides the chain
DOCKER-USER for third-party rules; the jump to `CHAIN` is there. If Docker's chains are missing, the jump is in FORWARD
instead, but only if the policy of FORWARD is DROP or the overlay is encrypted. Docker has its own rule for traffic
between the containers of one node, but that rule can be missing if other rules changed while Docker created the
network.

**Between nodes** (`NODES`). On a direct route, these packets share a link with outside clients, so an administrator's
restrictions in DOCKER-USER would drop them. They are accepted in FORWARD, before that chain is called. `CHAIN` accepts
them too, but its jump is never moved back to the top, because a script may insert rules into DOCKER-USER by number.

**From containers out of the cluster** (`CHAIN` in the nat table). Masquerading is done here instead of by Docker.
Docker knows only this node's subnet, and would also hide the addresses of containers that talk to other nodes.

**From clients to published ports** (`PUBLISHED`). The destination was already replaced by a container's address. The
jump comes after the jump to DOCKER-USER, so that administrators can refuse clients there, as for Docker's own published
ports.

**From other machines straight to containers or virtual addresses** (`ROUTED`). These connections are dropped, unless
`overlay.routed_from` or a rule in DOCKER-USER admits the machine. The jump is the first rule of FORWARD, so neither the
policy nor another program's rules matter, and a drop also overrides the tables of Docker's nftables back end. The rules
are in iptables because no other table can see that DOCKER-USER has accepted a packet.

A restarting Docker inserts its rules before that jump. So the end of DOCKER-USER, which Docker keeps and calls first,
jumps to the same rules (`CLOSED`); they are a copy, because `ROUTED` calls DOCKER-USER. INPUT jumps to `CLOSED` for the
proxy of virtual addresses.

**From the engine's other networks to containers** (`PUBLISHED`, too). Docker 28 and later accept all packets to an open
network. Where the policy of FORWARD is DROP, they are dropped here. On an upgraded node that has no `ROUTED` yet
(`open_routing`), this also applies to other machines.

**To networks made by an old Docker** (`CHAIN` in the raw table). Docker 28 and later drop packets to a container that
arrive by any other link than its bridge, unless the network was created as an open one, which itself requires Docker
28.

**To this node's own addresses in the overlay** (`INPUT`): its resolver, its proxy and its probes.

Rules of nftables tables that drop such packets are not visible here. The probes detect them.
"""

import ipaddress
from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.overlay_network import Encryption
from runtime.network.overlay.plan import BRIDGE, DNS_PORT, ECHO_PORT, OverlayPlan

CHAIN, PUBLISHED, INPUT = "HIVEMIND-OVERLAY", "HIVEMIND-PUBLISHED", "HIVEMIND-INPUT"
NODES, ROUTED, CLOSED = "HIVEMIND-NODES", "HIVEMIND-ROUTED", "HIVEMIND-CLOSED"
PASSED, RESTRICTED = "HIVEMIND-PASSED", "HIVEMIND-RESTRICTED"
OWN_CHAINS = (CHAIN, PUBLISHED, INPUT, NODES, ROUTED, CLOSED, PASSED, RESTRICTED)
"""The names of the overlay's own iptables chains. The module docstring describes each, or `marking_rules` does."""
USER_CHAIN = "DOCKER-USER"
USER_CHAIN_END = f"-A {USER_CHAIN} -j RETURN"
"""The rule with which older versions of Docker end the chain. They add it again if it is missing."""
_USER_CHAIN_JUMP = f"-A FORWARD -j {USER_CHAIN}"
_TRANSLATED = "-m conntrack --ctstate DNAT"
_UNTRANSLATED = "-m conntrack ! --ctstate DNAT"
_ESTABLISHED = "-m conntrack --ctstate RELATED,ESTABLISHED"
_NEW = "-m conntrack ! --ctstate RELATED,ESTABLISHED"
_REPLY = "-m conntrack --ctdir REPLY"
_PROXY_PORTS = "1024:65535"
"""The ports among which the kernel chooses for the proxy's sockets on the gateway address."""
_TO_BRIDGE = f"! -i {BRIDGE} -o {BRIDGE}"
_MULTICAST, _MULTICAST6 = "224.0.0.0/4", "ff00::/8"


class _DesiredChain(Struct, frozen=True, kw_only=True):
    """One of the overlay's iptables chains, with its desired rules.

    Attributes:
        jump: the rule that jumps to the chain; None if there should be none.
        after: the rule after which `jump` is inserted. Without such a rule `jump` comes first.
        before: the rule that `jump` must precede.
    """

    name: str
    rules: Sequence[str]
    jump: str | None
    after: str = ""
    before: str = ""


def convert_plan_to_ipv6(plan: OverlayPlan) -> OverlayPlan:
    """Return the plan with its IPv6 subnet and ranges in place of the IPv4 ones, for generating ip6tables rules."""
    without_ipv4 = replace(plan, direct_nodes=None, excluded=(), service_range="", excluded_from_services=())
    return replace(without_ipv4, subnet=plan.subnet6, ranges=plan.ranges6)


def _list_inter_node_links(plan: OverlayPlan, underlay: str) -> tuple[str, ...]:
    """Return the links that carry packets to and from containers on other nodes."""
    tunnel = plan.tunnel_interface or underlay
    return (tunnel,) if plan.direct_nodes is None else (underlay, tunnel)


def make_filter_table_rules(plan: OverlayPlan, underlay: str, *, is_open: bool = False) -> list[str]:
    """Return the rules of `CHAIN` in the filter table."""
    rules = [f"-A {CHAIN} -i {BRIDGE} -o {BRIDGE} -j ACCEPT"]
    if not is_open:
        rules += [f"-A {CHAIN} -s {network} -j RETURN" for network in plan.excluded]
    rules += [f"-A {CHAIN} {condition} -j ACCEPT" for condition in _match_inter_node_packets(plan, underlay)]
    if plan.encryption is not Encryption.OFF:
        # Unencrypted packets with a container's source address are forged.
        rules += [f"-A {CHAIN} -s {range_} -i {underlay} -o {BRIDGE} -j DROP" for range_ in sorted(plan.ranges)]
    return rules


def _match_inter_node_packets(plan: OverlayPlan, underlay: str) -> Iterator[str]:
    """Yield the conditions for the overlay's packets to and from other nodes."""
    for range_ in sorted(plan.ranges):
        for link in _list_inter_node_links(plan, underlay):
            # Other nodes translate their connections themselves. One that this node translates is from a client of a
            # published port, whatever its source address.
            yield f"-s {range_} -i {link} -o {BRIDGE} {_UNTRANSLATED}"
            # This includes the replies that this node passes on to a client of a published port.
            yield f"-s {range_} -i {link} {_REPLY}"
            yield f"-d {range_} -i {BRIDGE} -o {link}"


def _make_nodes_chain(plan: OverlayPlan, underlay: str, entry: str | None) -> _DesiredChain:
    rules = [
        *(f"-A {NODES} {side} {network} -j RETURN" for network in plan.excluded for side in ("-s", "-d")),
        *(f"-A {NODES} {condition} -j ACCEPT" for condition in _match_inter_node_packets(plan, underlay)),
    ]
    jump = f"-A FORWARD -j {NODES}" if entry == USER_CHAIN else None
    return _DesiredChain(name=NODES, rules=rules, jump=jump, before=_USER_CHAIN_JUMP)


def make_published_port_rules(plan: OverlayPlan) -> list[str]:
    """Return the rules of `PUBLISHED`, which accept clients' packets to containers on any node, and the replies.

    They also accept the established connections of admitted machines, for which Docker may have no iptables rules.
    """
    rules = []
    for range_ in sorted(plan.ranges):
        rules += [f"{direction} {range_} {_TRANSLATED}" for direction in ("-d", "-s")]
        rules += [f"{source}-d {range_} {_ESTABLISHED}" for source in _match_admitted_networks(plan, "-s")]
        rules += [f"-s {range_} {target}{_ESTABLISHED}" for target in _match_admitted_networks(plan, "-d")]
    return [f"-A {PUBLISHED} {rule} -j ACCEPT" for rule in rules]


def _make_closing_rules(chain: str, plan: OverlayPlan, *, asks_user_chain: bool = False) -> list[str]:
    """Return the rules of `ROUTED` or `CLOSED`, which see only packets that belong to no established connection."""
    networks = _list_container_networks(plan)
    # On a direct route, a node masquerades its builds and the engine's other containers with its own address.
    nodes = [ipaddress.ip_network(peer.address) for peer in plan.peers]
    # iptables versions print a /32 after --ctorigdst differently, which would look like a changed rule.
    own = [ipaddress.ip_network(each) for each in plan.excluded_from_services]
    own = [each.supernet() if each.num_addresses == 1 else each for each in own]
    unaffected = [
        *(f"-i {link}" for link in (BRIDGE, "lo", *plan.engine_bridges)),
        *(f"-s {network}" for network in networks),
        *(f"-s {node}" for node in nodes if (node.version == 6) == (":" in plan.subnet)),
        # Published ports.
        f"{_TRANSLATED} ! --ctorigdst {plan.service_range}" if plan.service_range else _TRANSLATED,
        *(f"{_TRANSLATED} --ctorigdst {network}" for network in own),
    ]
    rules = [f"{condition} -j RETURN" for condition in unaffected]
    if plan.service_range:
        # Admitting a machine must not open the node's own ports, so these are left to the host's firewall.
        gateway = f"-d {plan.gateway}/32"
        rules += [
            f"{gateway} -p {protocol} -m {protocol} --dport {_PROXY_PORTS} {_UNTRANSLATED} -j DROP"
            for protocol in ("tcp", "udp")
        ]
        rules.append(f"{gateway} {_UNTRANSLATED} -j RETURN")
    # The containers of other nodes are closed here too, because masquerading could give a client this node's address.
    # Translated connections that have come this far are those to virtual addresses.
    for target in (*(f"-d {network}" for network in networks), _TRANSLATED):
        rules += [f"{target} -j {USER_CHAIN}"] if asks_user_chain else []
        rules += [f"{source}{target} -j ACCEPT" for source in _match_admitted_networks(plan, "-s")]
        rules.append(f"{target} -j DROP")
    return [f"-A {chain} {rule}" for rule in rules]


def _list_container_networks(plan: OverlayPlan) -> list[str]:
    """Return the overlay's ranges without the machine's own networks that lie within them."""
    if not plan.excluded:
        return sorted(plan.ranges)
    parts = [ipaddress.IPv4Network(each) for each in sorted(plan.ranges)]
    for hole in map(ipaddress.IPv4Network, plan.excluded):
        parts = [
            rest
            for part in parts
            if not part.subnet_of(hole)
            for rest in (part.address_exclude(hole) if hole.subnet_of(part) else (part,))
        ]
    return list(map(str, parts))


def _match_admitted_networks(plan: OverlayPlan, option: str) -> list[str]:
    """Return a condition for each admitted network of the plan's IP version. iptables-save omits that of a /0."""
    networks = (each for each in plan.routed_from or () if (":" in each) == (":" in plan.subnet))
    return ["" if each.endswith("/0") else f"{option} {each} " for each in networks]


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
    from_nodes = [f"-s {range_} -i {link} " for range_ in sorted(plan.ranges) for link in links]
    return [f"-A {CHAIN} {source}-j ACCEPT" for source in (*from_nodes, *_match_admitted_networks(plan, "-s"))]


def make_nat_table_rules(plan: OverlayPlan) -> list[str]:
    """Return the rules of `CHAIN` in the nat table."""
    multicast = _MULTICAST6 if ":" in plan.subnet else _MULTICAST
    to_excluded = [f"-A {CHAIN} -d {network} -j MASQUERADE" for network in plan.excluded]
    to_overlay = [f"-A {CHAIN} -d {range_} -j RETURN" for range_ in (*sorted(plan.ranges), multicast)]
    return [*to_excluded, *to_overlay, f"-A {CHAIN} ! -o {BRIDGE} -j MASQUERADE"]


def render_restore_input(saved: str, plan: OverlayPlan, underlay: str, *, is_open: bool = False) -> str | None:
    """Return the input for `iptables-restore --noflush` that adds the missing rules, or None if there are none.

    `saved` is the output of iptables-save. With `is_open`, routed connections are left to the host's firewall.
    """
    present = split_by_table(saved)
    filter_, nat, raw = (present.get(name, []) for name in ("filter", "nat", "raw"))
    entry = _choose_entry_chain(filter_, plan)
    between_containers = _DesiredChain(
        name=CHAIN,
        rules=make_filter_table_rules(plan, underlay, is_open=is_open),
        jump=None if entry is None else f"-A {entry} -j {CHAIN}",
    )
    masquerading = _DesiredChain(
        name=CHAIN, rules=make_nat_table_rules(plan), jump=f"-A POSTROUTING -s {plan.subnet} -j {CHAIN}"
    )
    # The resolver and the probes use IPv4 only.
    ipv4_only = () if ":" in plan.subnet else (_make_input_chain(filter_, plan, underlay),)
    # The jump to `PUBLISHED` is inserted by number, so it has to be in place before that to `NODES` moves.
    forwarding = (
        between_containers,
        _make_published_chain(filter_, plan, entry),
        _make_nodes_chain(plan, underlay, entry),
    )
    opening = _render_changes(filter_, (*forwarding, *ipv4_only))
    closing = (
        _render_chain_removal(filter_, (ROUTED, CLOSED))
        if is_open
        else _render_closing_changes(filter_, plan, is_displaced=bool(opening))
    )
    parts = [
        *_render_table("filter", [*opening, *closing]),
        *_render_table("nat", _render_changes(nat, (masquerading,))),
        *_render_table("raw", _render_changes(raw, _make_raw_chain(raw, plan, underlay))),
    ]
    return "\n".join([*parts, ""]) if parts else None


def _render_closing_changes(have: Sequence[str], plan: OverlayPlan, *, is_displaced: bool) -> list[str]:
    """Return the commands that rewrite `ROUTED`, `CLOSED` and the jumps to them, unless all are correct.

    `is_displaced` says that earlier commands of the transaction may insert rules before the jumps.
    """
    has_user_chain = f":{USER_CHAIN}" in _list_chain_names(have)
    rules = {
        ROUTED: _make_closing_rules(ROUTED, plan, asks_user_chain=has_user_chain),
        CLOSED: _make_closing_rules(CLOSED, plan),
    }
    first = {"FORWARD": f"-A FORWARD {_NEW} -j {ROUTED}"}
    if plan.service_range:
        first["INPUT"] = f"-A INPUT -d {plan.gateway}/32 {_NEW} -j {CLOSED}"
    user_rules = list_rules(have, USER_CHAIN)
    ending = [USER_CHAIN_END] if user_rules[-1:] == [USER_CHAIN_END] and user_rules.count(USER_CHAIN_END) == 1 else []
    last = [f"-A {USER_CHAIN} {_NEW} -j {CLOSED}", *ending] if has_user_chain else []
    jumps = [line for line in have if _jumps_to(line, ROUTED) or _jumps_to(line, CLOSED)]
    if (
        not is_displaced
        and all(list_rules(have, chain) == wanted for chain, wanted in rules.items())
        and all(list_rules(have, chain)[:1] == [jump] for chain, jump in first.items())
        and user_rules[len(user_rules) - len(last) :] == last
        and len(jumps) == len(first) + has_user_chain
    ):
        return []
    return [
        *(line for chain, wanted in rules.items() for line in (f":{chain} - [0:0]", *wanted)),
        *(line.replace("-A", "-D", 1) for line in (*jumps, *ending)),
        *(jump.replace("-A", "-I", 1) for jump in first.values()),
        *last,
    ]


def list_rules(lines: Sequence[str], chain: str) -> list[str]:
    """Return the rules of one chain."""
    return [line for line in lines if line.startswith(f"-A {chain} ")]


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


def has_open_network_under_drop_policy(lines: Sequence[str]) -> bool:
    """Return whether Docker accepts all packets to the bridge in a filter table whose FORWARD policy is DROP."""
    return f"-A DOCKER {_TO_BRIDGE} -j ACCEPT" in lines and any(line.startswith(":FORWARD DROP") for line in lines)


def _make_published_chain(have: Sequence[str], plan: OverlayPlan, entry: str | None) -> _DesiredChain:
    rules = make_published_port_rules(plan)
    if has_open_network_under_drop_policy(have):
        rules.append(f"-A {PUBLISHED} {_TO_BRIDGE} -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP")
    jump = None if entry is None or not rules else f"-A FORWARD -j {PUBLISHED}"
    return _DesiredChain(name=PUBLISHED, rules=rules, jump=jump, after=_USER_CHAIN_JUMP)


def _make_input_chain(have: Sequence[str], plan: OverlayPlan, underlay: str) -> _DesiredChain:
    """Return the `INPUT` chain.

    Every packet to this machine would traverse the chain, so the jump to it is added only if other rules or the policy
    may drop packets.
    """
    has_other_rules = any(line.startswith("-A INPUT ") and not is_overlay_rule(line) for line in have)
    may_drop = has_other_rules or any(line.startswith(":INPUT DROP") for line in have)
    jump = f"-A INPUT -d {plan.subnet} -j {INPUT}" if may_drop else None
    return _DesiredChain(name=INPUT, rules=make_input_chain_rules(plan, underlay), jump=jump)


def render_removal_input(saved: str) -> str | None:
    """Return the input for `iptables-restore --noflush` that removes the overlay's rules, or None if there are none."""
    parts = [
        line
        for table, have in split_by_table(saved).items()
        for line in _render_table(table, _render_chain_removal(have, OWN_CHAINS))
    ]
    return "\n".join([*parts, ""]) if parts else None


def _render_chain_removal(have: Sequence[str], chains: Sequence[str]) -> list[str]:
    """Return the commands that remove those of `chains` that exist, and the jumps to them."""
    present = [name for name in chains if f":{name}" in _list_chain_names(have)]
    jumps = [line.replace("-A", "-D", 1) for line in have if any(_jumps_to(line, name) for name in present)]
    return [*jumps, *(f"{action} {name}" for name in present for action in ("-F", "-X"))]


_OWN_RULES = tuple(f"-A {name} " for name in OWN_CHAINS)


def is_overlay_rule(line: str) -> bool:
    """Return whether a rule is in one of the overlay's own chains, or jumps to one."""
    return line.startswith(_OWN_RULES) or any(_jumps_to(line, name) for name in OWN_CHAINS)


def _jumps_to(line: str, chain: str) -> bool:
    return line.startswith("-A ") and line.endswith(f" -j {chain}")


def _choose_entry_chain(lines: Sequence[str], plan: OverlayPlan) -> str | None:
    """Return the chain from which to jump to the overlay's chain, or None if no filtering is needed."""
    if f":{USER_CHAIN}" in _list_chain_names(lines):
        return USER_CHAIN
    dropping = any(line.startswith(":FORWARD DROP") for line in lines)
    return "FORWARD" if dropping or plan.encryption is not Encryption.OFF else None


def _render_table(table: str, lines: Sequence[str]) -> list[str]:
    # A chain must exist before a rule jumps to it.
    return [f"*{table}", *sorted(lines, key=lambda line: not line.startswith(":")), "COMMIT"] if lines else []


def _render_changes(have: Sequence[str], chains: Sequence[_DesiredChain]) -> list[str]:
    return [line for chain in chains for line in _render_chain_changes(have, chain)]


def _render_chain_changes(have: Sequence[str], chain: _DesiredChain) -> Iterator[str]:
    jumps = [line for line in have if _jumps_to(line, chain.name)]
    wanted = [] if chain.jump is None else [chain.jump]
    is_jump_correct = jumps == wanted and not _is_jump_misplaced(have, chain)
    if is_jump_correct and list_rules(have, chain.name) == list(chain.rules):
        return
    yield f":{chain.name} - [0:0]"
    yield from chain.rules
    if not is_jump_correct:
        yield from (line.replace("-A", "-D", 1) for line in jumps)
        if chain.jump is not None:
            yield _render_jump_insertion(have, chain.jump, chain)


def _is_jump_misplaced(have: Sequence[str], chain: _DesiredChain) -> bool:
    """Return whether the jump precedes the rule that it should follow, or follows the one that it should precede."""
    return any(
        first in have and second in have and have.index(second) < have.index(first)
        for first, second in ((chain.after, chain.jump), (chain.jump, chain.before))
    )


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
