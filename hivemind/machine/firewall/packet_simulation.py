"""A model of packet filter chains and rules, which simulates the first packet of a connection. Does no I/O.

An unsupported condition may be true or false. The simulation follows both cases, and its result is certain only if they
agree.
"""

import enum
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network

from msgspec import Struct

Network = IPv4Network | IPv6Network
Value = str | range | Network
"""A value that a rule matches: a name, which may end in the wildcard `*`, a port range, or a network."""


class PacketField(enum.Enum):
    """A property of a packet that rules can test."""

    VERSION = enum.auto()
    PROTOCOL = enum.auto()
    PORT = enum.auto()
    SOURCE = enum.auto()
    DESTINATION = enum.auto()
    DESTINATION_TYPE = enum.auto()
    LINK = enum.auto()
    OUT_LINK = enum.auto()
    STATE = enum.auto()


class Packet(Struct, frozen=True, kw_only=True):
    """The first packet of a connection.

    Attributes:
        source: the sender, or None for an arbitrary address that appears in no rule.
        out_link: the interface that it is forwarded to, or empty if it is addressed to this machine.
        is_translated: whether DNAT has replaced its destination, as for a published port.
    """

    protocol: str
    port: int
    source: Network | None
    destination: Network
    link: str
    out_link: str = ""
    is_translated: bool = False


class FieldMatch(Struct, frozen=True):
    """A condition that holds if the field has one of the values."""

    field: PacketField
    values: tuple[Value, ...]
    is_negated: bool = False


class UnknownCondition(Struct, frozen=True):
    """A condition that cannot be evaluated. `text` describes it for users."""

    text: str


Condition = FieldMatch | UnknownCondition | bool


class Action(enum.Enum):
    """The verdict of a rule. `DROP` also stands for reject."""

    ACCEPT = enum.auto()
    DROP = enum.auto()
    RETURN = enum.auto()
    JUMP = enum.auto()
    GOTO = enum.auto()


class Rule(Struct, frozen=True):
    """A firewall rule: `action` applies if all `conditions` hold. `target` is the chain for JUMP and GOTO."""

    conditions: tuple[Condition, ...]
    action: Action
    target: str = ""


class BaseChain(Struct, frozen=True):
    """A base chain, which the kernel calls at `hook`: prerouting, input or forward.

    If `link` is set, the chain sees only packets from that interface.
    """

    chain: str
    hook: str
    policy: Action
    link: str = ""


class Table(Struct, frozen=True, kw_only=True):
    """A packet filter table. If one base chain drops a packet, no other can accept it.

    Attributes:
        family: ip, ip6, inet or netdev.
        program: the command that modifies the table, such as nft or ip6tables.
    """

    name: str
    family: str
    program: str
    entries: tuple[BaseChain, ...]
    chains: Mapping[str, Sequence[Rule]]


class DroppingChain(Struct, frozen=True):
    """A base chain that drops a packet, or might drop it.

    Attributes:
        visited: the chains that the packet traversed, in order.
        doubt: an unsupported condition on which the verdict depends, or empty if the packet is certainly dropped.
        senders: source addresses from the rules for which the verdict might be different.
    """

    table: Table
    entry: BaseChain
    visited: tuple[str, ...]
    doubt: str
    senders: tuple[Network, ...]


def find_dropping_chains(tables: Sequence[Table], packet: Packet) -> Iterator[DroppingChain]:
    """Trace `packet` through all tables, and yield each base chain that drops it or might drop it."""
    hooks = ("prerouting", "forward" if packet.out_link else "input")
    other_family = "ip6" if packet.destination.version == 4 else "ip"
    for table in tables:
        for entry in table.entries:
            if table.family == other_family or entry.hook not in hooks or entry.link not in ("", packet.link):
                continue
            trace = _PacketTrace(table, packet)
            ends = {entry.policy if end is Action.RETURN else end for end in trace.compute_chain_verdicts(entry.chain)}
            if Action.DROP in ends:
                doubt = trace.doubts[0] if Action.ACCEPT in ends else ""
                yield DroppingChain(table, entry, tuple(trace.ends), doubt, tuple(trace.senders))


def normalize_protocol(text: str) -> str:
    """Normalise an IP protocol's name. Depending on /etc/protocols, tools print VRRP by name or by number."""
    return {"6": "tcp", "17": "udp", "vrrp": "112"}.get(text, text)


def parse_network(text: str) -> Network:
    """Parse an address, or a network with a prefix length. Raises ValueError."""
    return ip_network(text, strict=False)


class _PacketTrace:
    """The traversal of one table by one packet.

    `ends` holds the possible verdicts of each chain that it entered.
    """

    def __init__(self, table: Table, packet: Packet) -> None:
        self._table = table
        self._packet = packet
        self.ends: dict[str, set[Action]] = {}
        self.doubts: list[str] = []
        self.senders: list[Network] = []

    def compute_chain_verdicts(self, chain: str) -> set[Action]:
        """Return the possible verdicts of a chain: any of ACCEPT, DROP and RETURN."""
        if chain in self.ends:
            return self.ends[chain]
        ends = self.ends[chain] = set()
        for rule in self._table.chains.get(chain, ()):
            if not self._may_rule_apply(rule):
                continue
            results = self.compute_chain_verdicts(rule.target) if rule.target else {rule.action}
            comes_back = rule.action is Action.JUMP and Action.RETURN in results
            decided = results - {Action.RETURN} if comes_back else results
            ends |= decided
            unknown = [condition.text for condition in rule.conditions if isinstance(condition, UnknownCondition)]
            if unknown and decided:
                self.doubts.append(f"{unknown[0]} in the chain {chain}")
            if not unknown and not comes_back:
                return ends
        ends.add(Action.RETURN)
        return ends

    def _may_rule_apply(self, rule: Rule) -> bool:
        failed = [condition for condition in rule.conditions if not _condition_may_match(condition, self._packet)]
        if len(failed) == 1 and isinstance(only := failed[0], FieldMatch) and only.field is PacketField.SOURCE:
            if rule.action is not Action.DROP:
                self.senders += [value for value in only.values if isinstance(value, Network)]
        elif not failed and rule.action is Action.DROP:
            exceptions = [
                each for each in rule.conditions if isinstance(each, FieldMatch) and each.field is PacketField.SOURCE
            ]
            self.senders += [value for each in exceptions for value in each.values if isinstance(value, Network)]
        return not failed


def _condition_may_match(condition: Condition, packet: Packet) -> bool:
    if not isinstance(condition, FieldMatch):
        return condition is not False
    actual: Mapping[PacketField, str | int | Network | None] = {
        PacketField.VERSION: f"ipv{packet.destination.version}",
        PacketField.PROTOCOL: packet.protocol,
        PacketField.PORT: packet.port,
        PacketField.SOURCE: packet.source,
        PacketField.DESTINATION: packet.destination,
        PacketField.DESTINATION_TYPE: "unicast" if packet.out_link else "local",
        PacketField.LINK: packet.link,
        PacketField.OUT_LINK: packet.out_link,
        PacketField.STATE: "new",
    }
    is_dnat = condition.field is PacketField.STATE and packet.is_translated and "dnat" in condition.values
    matches = is_dnat or any(_value_matches(value, actual[condition.field]) for value in condition.values)
    return matches != condition.is_negated


def _value_matches(value: Value, actual: str | int | Network | None) -> bool:
    if isinstance(value, str):
        return str(actual).startswith(value[:-1]) if value.endswith("*") else actual == value
    if isinstance(value, range):
        return actual in value
    if not isinstance(actual, Network):
        return value.prefixlen == 0
    return actual[0] in value and actual[-1] in value
