"""Test a firewall against the packets that a node must receive, and suggest commands to allow them.

Does no I/O.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from hivemind.machine.doctor_findings import VRRP, Finding, FindingSeverity, Port, format_ports
from hivemind.machine.firewall.packet_simulation import DroppingChain, Network, Packet, Table, find_dropping_chains
from runtime.network.overlay.plan import BRIDGE, DNS_PORT, ECHO_PORT

_MAX_SENDERS = 64
"""The maximum number of addresses from the rules to try as senders. Per-country lists have thousands."""
_ZONE = re.compile(r"(?:filter_)?IN_(?!policy_)(.+)")
"""Matches the input chain of a firewalld zone, with either of firewalld's back ends."""
_ANY_PORT = 8080
_UNPUBLISHED_PORT = 1
DEFAULT_BRIDGE = "docker0"
_FOR_EACH = "for the ADDRESS of each of them, if there are any:"


class PortGroup(Struct, frozen=True, kw_only=True):
    """A group of ports on this machine that other machines need to reach.

    Attributes:
        users: a description of who connects, for messages.
        address: this machine's address on the interface `link`.
        senders: the addresses of the machines that connect, or empty if they are unknown.
        is_public: whether anyone may connect. Otherwise the suggested rules allow one address at a time.
        if_closed: the severity of the finding if the packets are dropped.
    """

    users: str
    ports: tuple[Port, ...]
    link: str
    address: Network
    senders: tuple[Network, ...] = ()
    is_public: bool = False
    if_closed: FindingSeverity = FindingSeverity.PROBLEM


class OverlayRangesAndInterface(Struct, frozen=True):
    """The overlay network's address ranges, and the interface on which other nodes' container traffic arrives."""

    ranges: tuple[Network, ...]
    link: str


def evaluate_firewall(
    tables: Sequence[Table], doors: Sequence[PortGroup], overlay: OverlayRangesAndInterface | None
) -> list[Finding]:
    """Return a finding for each port group that is or may be blocked, and a single one for all that are open."""
    internal = () if overlay is None else overlay.ranges
    by_door = [(door, list(_evaluate_port_group(tables, door, internal))) for door in doors]
    found = [finding for _, findings in by_door for finding in findings]
    opened = [port for door, findings in by_door if not findings for port in door.ports]
    if opened:
        found.insert(0, Finding("firewall", FindingSeverity.OK, f"this machine's rules accept {format_ports(opened)}"))
    if overlay is None:
        return found
    # Check only native nftables tables. The daemon adds iptables rules for these packets, but cannot override other
    # tables.
    others = [table for table in tables if table.program == "nft"]
    return [*found, *_evaluate_overlay(others, overlay), *_evaluate_published_ports(others, overlay, doors[-1].link)]


def evaluate_default_bridge(tables: Sequence[Table], link: str, container: Network) -> list[Finding]:
    """Return a finding if machines on `link` can route to a `container` address on Docker's default bridge.

    Nodes without the overlay use that bridge, and have no rules of their own.
    """
    packet = Packet(
        protocol="tcp", port=_UNPUBLISHED_PORT, source=None, destination=container, link=link, out_link=DEFAULT_BRIDGE
    )
    if any(find_dropping_chains(tables, packet)):
        return []
    text = f"without the overlay, machines on {link} that route to this node can reach unpublished container ports"
    rule = f"iptables -I DOCKER-USER -i {link} -o {DEFAULT_BRIDGE} -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT"
    advice = f"upgrade to Docker 28, or run {_join_firewall_commands([f'{rule} -j DROP'])}"
    return [Finding("routing", FindingSeverity.NOTE, text, advice)]


def _evaluate_port_group(tables: Sequence[Table], door: PortGroup, internal: Sequence[Network]) -> Iterator[Finding]:
    dropped: dict[Port, list[DroppingChain]] = {}
    doubts: dict[str, list[Port]] = {}
    refused: list[Network] = []
    for port in door.ports:
        for sender in door.senders or (None,):
            packet = Packet(protocol=port[1], port=port[0], source=sender, destination=door.address, link=door.link)
            obstacles = list(find_dropping_chains(tables, packet))
            certain = [obstacle for obstacle in obstacles if not obstacle.doubt]
            if certain and sender is None and (admitted := _find_allowed_senders(tables, packet, certain, internal)):
                doubts.setdefault(f"the rules admit only {_format_addresses(admitted)}", []).append(port)
            elif certain:
                dropped.setdefault(port, []).extend(certain)
                refused += [] if sender is None else [sender]
            elif obstacles:
                doubts.setdefault(f"it depends on {obstacles[0].doubt}", []).append(port)
    if dropped:
        blocking = [obstacle for obstacles in dropped.values() for obstacle in obstacles]
        senders = f" ({_format_addresses(refused)})" if refused else ""
        text = (
            f"{_describe_firewalls(blocking)} drops {format_ports(list(dropped))} from {door.users}{senders}"
            f" on {door.link}"
        )
        advice = _join_firewall_commands(_list_commands_to_open_ports(door, dropped))
        yield Finding("firewall", door.if_closed, text, advice if door.is_public else f"{_FOR_EACH} {advice}")
    for reason, ports in doubts.items():
        text = f"cannot tell whether {door.users} reach {format_ports(list(dict.fromkeys(ports)))}: {reason}"
        yield Finding("firewall", FindingSeverity.NOTE, text, "try it from one of them")


def _find_allowed_senders(
    tables: Sequence[Table], packet: Packet, obstacles: Sequence[DroppingChain], internal: Sequence[Network]
) -> list[Network]:
    """Return the source addresses, among those that the rules name, from which `packet` might be accepted."""
    named = dict.fromkeys(
        sender
        for obstacle in obstacles
        for sender in obstacle.senders
        if sender.version == packet.destination.version
        and not (sender.is_loopback or sender.is_link_local or any(sender[0] in range_ for range_ in internal))
    )
    return [
        sender
        for sender in islice(named, _MAX_SENDERS)
        if all(obstacle.doubt for obstacle in find_dropping_chains(tables, replace(packet, source=sender)))
    ]


def _evaluate_overlay(tables: Sequence[Table], overlay: OverlayRangesAndInterface) -> Iterator[Finding]:
    traced = [
        (purpose, range_, obstacle)
        for range_ in overlay.ranges
        for purpose, packet in _list_overlay_packets(range_, overlay.link)
        for obstacle in find_dropping_chains(tables, packet)
    ]
    if certain := [each for each in traced if not each[2].doubt]:
        firewalls = _describe_firewalls([obstacle for _, _, obstacle in certain])
        purposes = ", ".join(dict.fromkeys(purpose for purpose, _, _ in certain))
        commands = _list_allow_overlay_commands([(range_, obstacle) for _, range_, obstacle in certain])
        yield Finding(
            "firewall",
            FindingSeverity.PROBLEM,
            f"{firewalls} drops the overlay's {purposes}",
            _join_firewall_commands(commands),
        )
    elif traced:
        purpose, _, obstacle = traced[0]
        text = f"cannot tell whether the overlay's {purpose} pass: it depends on {obstacle.doubt}"
        yield Finding("firewall", FindingSeverity.NOTE, text, "`hivemind overlay ls` shows the results of its probes")


def _evaluate_published_ports(
    tables: Sequence[Table], overlay: OverlayRangesAndInterface, link: str
) -> Iterator[Finding]:
    """Yield a note if a forward chain drops the clients of published ports. An admin may intend that."""
    packets = (
        Packet(
            protocol="tcp", port=_ANY_PORT, source=None, destination=range_, link=link, out_link=out, is_translated=True
        )
        for range_ in overlay.ranges
        if range_.version == 4
        for out in (BRIDGE, overlay.link)
    )
    traced = (obstacle for packet in packets for obstacle in find_dropping_chains(tables, packet))
    if blocking := [each for each in traced if each.entry.hook == "forward" and not each.doubt]:
        places = (f"{each.table.family} {each.table.name} {each.entry.chain}" for each in blocking)
        commands = _join_firewall_commands(f"nft insert rule {place} ct status dnat accept" for place in places)
        text = (
            f"{_describe_firewalls(blocking)} drops connections to published ports on {link}, unless a rule admits them"
        )
        yield Finding("firewall", FindingSeverity.NOTE, text, f"to open all published ports to everyone: {commands}")


def _list_overlay_packets(range_: Network, link: str) -> Iterator[tuple[str, Packet]]:
    packet = Packet(protocol="tcp", port=_ANY_PORT, source=range_, destination=range_, link=link)
    if range_.version == 4:
        yield f"probes ({ECHO_PORT}/udp)", replace(packet, protocol="udp", port=ECHO_PORT)
        for protocol in ("udp", "tcp"):
            for arrival in (link, BRIDGE):
                yield f"DNS queries ({DNS_PORT})", replace(packet, protocol=protocol, port=DNS_PORT, link=arrival)
    for arrival, departure in ((link, BRIDGE), (BRIDGE, link), (BRIDGE, BRIDGE)):
        yield "packets between containers", replace(packet, link=arrival, out_link=departure)


def _identify_firewall(obstacle: DroppingChain) -> str:
    table = obstacle.table
    if table.name == "firewalld" or "INPUT_ZONES" in obstacle.visited:
        return "firewalld"
    # Check ufw's user chains, because a disabled ufw leaves its top-level chains behind.
    if {"ufw-user-input", "ufw6-user-input"}.intersection(obstacle.visited):
        return "ufw"
    return f"the nftables table {table.family} {table.name}" if table.program == "nft" else table.program


def _describe_firewalls(obstacles: Iterable[DroppingChain]) -> str:
    first, *others = dict.fromkeys(map(_identify_firewall, obstacles))
    return f"{first} (like {' and '.join(others)})" if others else first


def _list_commands_to_open_ports(door: PortGroup, dropped: dict[Port, list[DroppingChain]]) -> Iterator[str]:
    by_zone: dict[str, dict[str, None]] = {}
    for port, obstacles in dropped.items():
        for obstacle in obstacles:
            firewall, table, chain = _identify_firewall(obstacle), obstacle.table, obstacle.entry.chain
            if firewall == "firewalld":
                zone = next((f" --zone={m[1]}" for name in obstacle.visited if (m := _ZONE.fullmatch(name))), "")
                by_zone.setdefault(zone, {})[_format_firewalld_rule(door, port)] = None
            elif firewall == "ufw":
                yield f"ufw allow {_format_ufw_rule(door, port)}"
            elif table.program == "nft":
                yield f"nft insert rule {table.family} {table.name} {chain} {_format_nft_rule(door, port)} accept"
            else:
                yield f"{table.program} -t {table.name} -I {chain} {_format_iptables_rule(door, port)} -j ACCEPT"
    yield from (f"firewall-cmd --permanent{zone} {' '.join(options)}" for zone, options in by_zone.items())


def _format_firewalld_rule(door: PortGroup, port: Port) -> str:
    if door.is_public:
        return f"--add-port={port[0]}/{port[1]}"
    packets = "protocol value=vrrp" if port == VRRP else f"port port={port[0]} protocol={port[1]}"
    return f"--add-rich-rule='rule family=ipv{door.address.version} source address=ADDRESS {packets} accept'"


def _format_ufw_rule(door: PortGroup, port: Port) -> str:
    if door.is_public:
        return f"{port[0]}/{port[1]}"
    return "from ADDRESS proto vrrp" if port == VRRP else f"from ADDRESS to any port {port[0]} proto {port[1]}"


def _format_nft_rule(door: PortGroup, port: Port) -> str:
    packets = f"meta l4proto {port[1]}" if port == VRRP else f"{port[1]} dport {port[0]}"
    return packets if door.is_public else f"{_get_nft_address_family(door.address)} saddr ADDRESS {packets}"


def _get_nft_address_family(network: Network) -> str:
    return "ip" if network.version == 4 else "ip6"


def _format_iptables_rule(door: PortGroup, port: Port) -> str:
    packets = f"-p {port[1]}" if port == VRRP else f"-p {port[1]} --dport {port[0]}"
    return packets if door.is_public else f"-s ADDRESS {packets}"


def _list_allow_overlay_commands(dropped: Iterable[tuple[Network, DroppingChain]]) -> Iterator[str]:
    for range_, obstacle in dropped:
        if _identify_firewall(obstacle) == "firewalld":
            yield f"firewall-cmd --permanent --zone=trusted --add-source={range_}"
        else:
            place = f"{obstacle.table.family} {obstacle.table.name} {obstacle.entry.chain}"
            yield f"nft insert rule {place} {_get_nft_address_family(range_)} saddr {range_} accept"


def _join_firewall_commands(commands: Iterable[str]) -> str:
    """Join the commands into one shell line, and add the step that applies or persists them."""
    line = list(dict.fromkeys(commands))
    programs = {command.partition(" ")[0] for command in line}
    if "firewall-cmd" in programs:
        line.append("firewall-cmd --reload")
    rest = ", and add that to the rules that this machine loads at boot" if programs - {"ufw", "firewall-cmd"} else ""
    return f"`{' && '.join(line)}`{rest}"


def _format_addresses(networks: Iterable[Network]) -> str:
    return ", ".join(dict.fromkeys(str(each[0] if each.num_addresses == 1 else each) for each in networks))
