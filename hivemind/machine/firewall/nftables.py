"""Parse the output of `nft --json list ruleset` (libnftables-json(5)) into firewall rules. Does no I/O."""

import json
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_address, summarize_address_range
from typing import Any

from hivemind.machine.firewall.packet_simulation import (
    Action,
    BaseChain,
    Condition,
    FieldMatch,
    PacketField,
    Rule,
    Table,
    UnknownCondition,
    Value,
    normalize_protocol,
    parse_network,
)

_ACTIONS = {action.name.lower(): action for action in Action} | {"reject": Action.DROP}
_PASSIVE = ("counter", "log", "mangle", "set", "notrack", "continue", "flow", "ct helper")
"""Statements that neither test a packet nor give a verdict."""
_DELEGATING_STATEMENTS = ("queue", "synproxy")
_FIELDS = {
    "meta nfproto": PacketField.VERSION,
    "meta l4proto": PacketField.PROTOCOL,
    "meta iif": PacketField.LINK,
    "meta iifname": PacketField.LINK,
    "meta oif": PacketField.OUT_LINK,
    "meta oifname": PacketField.OUT_LINK,
    "ip protocol": PacketField.PROTOCOL,
    "ip6 nexthdr": PacketField.PROTOCOL,
    "ip saddr": PacketField.SOURCE,
    "ip6 saddr": PacketField.SOURCE,
    "ip daddr": PacketField.DESTINATION,
    "ip6 daddr": PacketField.DESTINATION,
    "tcp dport": PacketField.PORT,
    "udp dport": PacketField.PORT,
    "th dport": PacketField.PORT,
    "ct state": PacketField.STATE,
    "ct status": PacketField.STATE,
    "fib daddr type": PacketField.DESTINATION_TYPE,
}
_REJECTED = {
    "icmp": FieldMatch(PacketField.VERSION, ("ipv4",)),
    "icmpv6": FieldMatch(PacketField.VERSION, ("ipv6",)),
    "tcp reset": FieldMatch(PacketField.PROTOCOL, ("tcp",)),
}
"""The condition that each kind of `reject` statement implies. nft omits these conditions when it lists the rules."""
_VERSIONS = {"ip": "ipv4", "ip6": "ipv6"}
_PROTOCOLS = ("tcp", "udp", "icmp", "icmpv6", "igmp", "sctp", "dccp", "udplite", "esp", "ah")

_Sets = Mapping[str, Sequence[Any]]
"""The elements of a table's sets and maps, by name, including the leading @."""


def parse_nft_ruleset(listed: str, known: Collection[tuple[str, str, str]] = ()) -> list[Table]:
    """Parse a ruleset, skipping the `known` chains, which are given as (family, table, chain).

    Raises ValueError if `listed` is not JSON.
    """
    objects: dict[tuple[str, str], dict[str, list[Any]]] = defaultdict(lambda: defaultdict(list))
    for item in json.loads(listed)["nftables"]:
        for kind, each in item.items():
            if kind in ("chain", "rule", "set", "map") and each["family"] not in ("bridge", "arp"):
                objects[each["family"], each["table"]][kind].append(each)
    found = []
    for (family, name), by_kind in objects.items():
        sets = {f"@{each['name']}": each.get("elem", ()) for each in (*by_kind["set"], *by_kind["map"])}
        own = [chain for chain in by_kind["chain"] if (family, name, chain["name"]) not in known]
        chains: dict[str, list[Rule]] = {chain["name"]: [] for chain in own}
        for rule in by_kind["rule"]:
            if rule["chain"] in chains:
                chains[rule["chain"]] += _parse_rule(rule["expr"], sets)
        entries = tuple(entry for chain in own if chain.get("type") == "filter" for entry in _parse_base_chains(chain))
        found.append(Table(name=name, family=family, program="nft", entries=entries, chains=chains))
    return found


def _parse_base_chains(chain: Mapping[str, Any]) -> Iterator[BaseChain]:
    hook = "prerouting" if chain["hook"] == "ingress" else chain["hook"]
    links = chain.get("dev", "")
    for link in links if isinstance(links, list) else [links]:
        yield BaseChain(chain["name"], hook, _ACTIONS[chain.get("policy", "accept")], link)


def _parse_rule(statements: Sequence[Any], sets: _Sets) -> Iterator[Rule]:
    """Yield a rule for each verdict: none for a rule that only counts, several for a verdict map."""
    conditions: list[Condition] = []
    for statement in statements:
        # Old versions of nft emit a plain string for a statement that they cannot express in JSON.
        kind, body = next(iter(statement.items())) if isinstance(statement, dict) else (str(statement), {})
        if kind == "reject" and body and body.get("type") in _REJECTED:
            conditions.append(_REJECTED[body["type"]])
        if kind in _ACTIONS:
            yield Rule(tuple(conditions), _ACTIONS[kind], body["target"] if kind in ("jump", "goto") else "")
        elif kind == "vmap":
            for key, verdict in _list_set_elements(body["data"], sets):
                test = {"match": {"op": "==", "left": body["key"], "right": key}}
                for rule in _parse_rule([test, verdict], sets):
                    yield Rule((*conditions, *rule.conditions), rule.action, rule.target)
        elif kind == "match":
            conditions += _parse_match(body, sets)
        elif kind == "limit" and isinstance(body, dict):
            conditions.append(not body.get("inv", False))
        elif kind in _DELEGATING_STATEMENTS or (kind == "xt" and statement is statements[-1]):
            # An iptables extension at the end of a rule is the rule's target.
            yield Rule((*conditions, UnknownCondition(f"`{kind}`")), Action.DROP)
            yield Rule((*conditions, UnknownCondition(f"`{kind}`")), Action.ACCEPT)
        elif kind not in _PASSIVE:
            conditions.append(UnknownCondition(f"`{kind}`"))


def _parse_match(match: Mapping[str, Any], sets: _Sets) -> Iterator[Condition]:
    name, operator = _format_expression(match["left"]), match["op"]
    header = name.partition(" ")[0]
    if header in _VERSIONS:
        yield FieldMatch(PacketField.VERSION, (_VERSIONS[header],))
    elif header in _PROTOCOLS:
        yield FieldMatch(PacketField.PROTOCOL, (header,))
    if name.startswith("fib saddr") and match["right"] is False:
        # A reverse path filter. Assume that it passes, because a real sender has a route.
        yield operator == "!="
    elif name in _FIELDS and operator in ("==", "!=", "in"):
        field = _FIELDS[name]
        try:
            values = tuple(
                value for each in _list_set_elements(match["right"], sets) for value in _parse_set_element(field, each)
            )
        except ValueError, TypeError, KeyError:
            yield UnknownCondition(f"`{name}`")
        else:
            yield FieldMatch(field, values, operator == "!=")
    else:
        yield UnknownCondition(f"`{name}`")


def _format_expression(expression: Any) -> str:
    """Return the expression roughly as nft prints it, such as `tcp dport`."""
    match expression:
        case {"payload": {"protocol": protocol, "field": field}}:
            return f"{protocol} {field}"
        case {"meta": {"key": key}}:
            return f"meta {key}"
        case {"ct": {"key": key}}:
            return f"ct {key}"
        case {"fib": {"result": result, "flags": flags}}:
            return f"fib {' . '.join(flags) if isinstance(flags, list) else flags} {result}"
        case {"&": [left, mask]}:
            return f"{_format_expression(left)} & {mask if isinstance(mask, int) else 'a mask'}"
        case {"concat": parts}:
            return f"({' . '.join(map(_format_expression, parts))})"
    return "an expression"


def _list_set_elements(value: Any, sets: _Sets) -> Sequence[Any]:
    match value:
        case str() if value in sets:
            return sets[value]
        case {"set": list() as elements} | (list() as elements):
            return elements
        case {"set": element}:
            return [element]
    return [value]


def _parse_set_element(field: PacketField, element: Any) -> Iterator[Value]:
    """Parse a set element or match operand for `field`.

    Raises ValueError, TypeError or KeyError if unsupported.
    """
    is_address = field in (PacketField.SOURCE, PacketField.DESTINATION)
    match element:
        case {"elem": {"val": value}}:
            yield from _parse_set_element(field, value)
        case {"prefix": {"addr": address, "len": length}}:
            yield parse_network(f"{address}/{length}")
        case {"range": [first, last]} if is_address:
            yield from summarize_address_range(ip_address(first), ip_address(last))
        case {"range": [first, last]} if field is PacketField.PORT:
            yield range(first, last + 1)
        case int() if field is PacketField.PORT:
            yield range(element, element + 1)
        case int() | str() if field is PacketField.PROTOCOL:
            yield normalize_protocol(str(element))
        case str() if field is not PacketField.PORT:
            yield parse_network(element) if is_address else element
        case _:
            raise ValueError(element)
