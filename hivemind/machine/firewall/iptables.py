"""Parse the output of iptables-save (iptables-extensions(8)) into firewall rules. Does no I/O.

nft also lists the rules of iptables-nft, but without the arguments of their extensions.
"""

import re
from collections.abc import Iterator, Sequence

from hivemind.machine.firewall.packet_simulation import (
    Action,
    BaseChain,
    Condition,
    FieldMatch,
    PacketField,
    Rule,
    Table,
    UnknownCondition,
    normalize_protocol,
    parse_network,
)
from runtime.network.overlay.iptables_rules import split_by_table

_WORD = re.compile(r'"(?:[^"\\]|\\.)*"|\S+')
_HOOKS = ("PREROUTING", "INPUT", "FORWARD")
_ACTIONS = {"ACCEPT": Action.ACCEPT, "DROP": Action.DROP, "REJECT": Action.DROP, "RETURN": Action.RETURN}
_DELEGATING_TARGETS = ("NFQUEUE", "QUEUE", "SYNPROXY", "TARPIT")
"""Targets that delegate the verdict to another program. Other extensions, such as LOG, give no verdict."""
_NAMES = {
    "-p": PacketField.PROTOCOL,
    "-i": PacketField.LINK,
    "-o": PacketField.OUT_LINK,
    "--ctstate": PacketField.STATE,
    "--state": PacketField.STATE,
    "--dst-type": PacketField.DESTINATION_TYPE,
}
_ADDRESSES = {"-s": PacketField.SOURCE, "-d": PacketField.DESTINATION}
_PARAMETERS = ("-m", "--comment", "--limit-burst", "--name", "--mask", "--rsource", "--seconds", "--hitcount")
_FIRST_PACKET_RESULTS = {"--limit": True, "--set": True, "--update": False, "--rcheck": False, "-f": False}
"""The results of rate limit, recent-sender and fragment matches for a first packet.

They assume a new sender and an idle machine.
"""
_FIRST_CLIENT_PORT = 1024


def parse_iptables_save(saved: str, program: str) -> list[Table]:
    """Parse the tables that can drop packets. `program` is the command that modifies them, such as ip6tables."""
    found = []
    for name, lines in split_by_table(saved).items():
        policies = dict(line[1:].split()[:2] for line in lines if line.startswith(":"))
        chains: dict[str, list[Rule]] = {chain: [] for chain in policies}
        for line in lines:
            if line.startswith("-A "):
                _, chain, *words = _WORD.findall(line)
                chains[chain] += _parse_rule(words, chains)
        entries = tuple(BaseChain(hook, hook.lower(), _ACTIONS[policies[hook]]) for hook in _HOOKS if hook in policies)
        family = "ip6" if program.startswith("ip6") else "ip"
        found.append(Table(name=name, family=family, program=program, entries=entries, chains=chains))
    return found


def _parse_rule(words: Sequence[str], chains: dict[str, list[Rule]]) -> Iterator[Rule]:
    end = next((index for index, word in enumerate(words) if word in ("-j", "-g")), None)
    if end is None:
        return
    conditions, target = tuple(_parse_conditions(words[:end])), words[end + 1]
    if target in _ACTIONS:
        yield Rule(conditions, _ACTIONS[target])
    elif target in chains:
        yield Rule(conditions, Action.JUMP if words[end] == "-j" else Action.GOTO, target)
    elif target in _DELEGATING_TARGETS:
        yield Rule((*conditions, UnknownCondition(f"`-j {target}`")), Action.DROP)
        yield Rule(conditions, Action.ACCEPT)


def _parse_conditions(words: Sequence[str]) -> Iterator[Condition]:
    starts = [index for index, word in enumerate(words) if word.startswith("-")]
    for start, end in zip(starts, [*starts[1:], len(words)], strict=False):
        option, *arguments = (word for word in words[start:end] if word != "!")
        if option in _PARAMETERS:
            continue
        try:
            yield _parse_condition(option, arguments, is_negated=start > 0 and words[start - 1] == "!")
        except ValueError, IndexError:
            yield UnknownCondition(f"`{' '.join([option, *arguments])}`")


def _parse_condition(option: str, arguments: Sequence[str], *, is_negated: bool) -> Condition:
    """Parse one match option of a rule. Raises ValueError or IndexError if it is not supported."""
    if option in _FIRST_PACKET_RESULTS:
        return _FIRST_PACKET_RESULTS[option] != is_negated
    values = arguments[0].split(",")
    if option in ("-i", "-o"):
        return FieldMatch(_NAMES[option], (re.sub(r"\+$", "*", arguments[0]),), is_negated)
    if option == "-p":
        return FieldMatch(_NAMES[option], (normalize_protocol(arguments[0].lower()),), is_negated)
    if option in _NAMES:
        return FieldMatch(_NAMES[option], tuple(value.lower() for value in values), is_negated)
    if option in _ADDRESSES:
        return FieldMatch(_ADDRESSES[option], (parse_network(arguments[0]),), is_negated)
    if option in ("--dport", "--dports"):
        return FieldMatch(PacketField.PORT, tuple(map(_parse_port_range, values)), is_negated)
    if option in ("--sport", "--sports") and all(
        _parse_port_range(value).stop <= _FIRST_CLIENT_PORT for value in values
    ):
        return is_negated
    if option == "--tcp-flags":
        return (set(values) & {"SYN"} == set(arguments[1].split(",")) - {"NONE"}) != is_negated
    raise ValueError(option)


def _parse_port_range(text: str) -> range:
    first, _, last = text.partition(":")
    return range(int(first), int(last or first) + 1)
