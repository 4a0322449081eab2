"""Builders and constants for the libnftables-json(5) expressions that nftables rules are made of."""

import ipaddress
from typing import Any

from runtime.network.nft.ruleset import IPV4, Expression, Family
from runtime.network.overlay.plan import BRIDGE, DNS_PORT


def source_address(family: Family) -> Expression:
    return {"payload": {"protocol": family.table, "field": "saddr"}}


def destination_address(family: Family) -> Expression:
    return {"payload": {"protocol": family.table, "field": "daddr"}}


SOURCE, TARGET = source_address(IPV4), destination_address(IPV4)
PROTOCOL: Expression = {"meta": {"key": "l4proto"}}
PORT: Expression = {"payload": {"protocol": "th", "field": "dport"}}
ACCEPT: Expression = {"accept": None}
DROP: Expression = {"drop": None}
RETURN: Expression = {"return": None}
MASQUERADE: Expression = {"masquerade": None}
TRANSLATED: Expression = {"match": {"op": "in", "left": {"ct": {"key": "status"}}, "right": "dnat"}}
"""Matches connections whose destination was replaced by a rule."""
ORIGINAL_TARGET: Expression = {"ct": {"key": "ip daddr", "dir": "original"}}
"""The IPv4 address that the client connected to, before a rule replaced it."""
ESTABLISHED: Expression = {"match": {"op": "in", "left": {"ct": {"key": "state"}}, "right": ["established", "related"]}}
TARGET_IS_THIS_NODE: Expression = {
    "match": {"op": "==", "left": {"fib": {"result": "type", "flags": ["daddr"]}}, "right": "local"}
}
SOURCE_IS_THIS_NODE: Expression = {
    "match": {"op": "==", "left": {"fib": {"result": "type", "flags": ["saddr"]}}, "right": "local"}
}
NEIGHBOUR_DISCOVERY: Expression = {
    "match": {
        "op": "==",
        "left": {"payload": {"protocol": "icmpv6", "field": "type"}},
        "right": {"set": ["nd-router-solicit", "nd-router-advert", "nd-neighbor-solicit", "nd-neighbor-advert"]},
    }
}
"""The messages by which IPv6 hosts find each other's link addresses (RFC 4861), as ARP does for IPv4."""


def equal(left: Expression, right: Any) -> Expression:
    return {"match": {"op": "==", "left": left, "right": right}}


def unequal(left: Expression, right: Any) -> Expression:
    return {"match": {"op": "!=", "left": left, "right": right}}


def network(text: str) -> Expression:
    address, _, length = text.partition("/")
    return {"prefix": {"addr": address, "len": int(length)}}


def mask_to_subnet(address: Expression, subnet: str) -> Expression:
    """Return an expression that masks `address` to its subnet's first address, using the netmask of `subnet`."""
    return {"&": [address, str(ipaddress.ip_network(subnet).netmask)]}


def concatenation(*parts: Expression) -> Expression:
    return {"concat": list(parts)}


def goto_via_verdict_map(key: Expression, name: str) -> Expression:
    """Return a statement that goes to the chain for `key` in the verdict map `name`, or else to the next rule."""
    return {"vmap": {"key": key, "data": f"@{name}"}}


def make_accept_dns_rules(family: Family, nodes: str) -> list[tuple[Expression, ...]]:
    """Return rules that allow DNS queries to the addresses in the set `nodes`.

    A container's second resolver is on another node, and must be as reachable as the first. Resolvers have only IPv4.
    """
    protocols = ("udp", "tcp") if family is IPV4 else ()
    to_a_node = equal(destination_address(family), f"@{nodes}")
    return [(to_a_node, equal(PROTOCOL, protocol), equal(PORT, DNS_PORT), ACCEPT) for protocol in protocols]


def make_drop_link_local_rules(family: Family) -> list[tuple[Expression, ...]]:
    """Return rules that drop connections between containers' link-local IPv6 addresses, which are in no set."""
    to_containers = equal({"meta": {"key": "oifname"}}, BRIDGE)
    addresses = () if family is IPV4 else (source_address(family), destination_address(family))
    return [(equal(address, network("fe80::/10")), to_containers, DROP) for address in addresses]


def jump(chain: str) -> Expression:
    return {"jump": {"target": chain}}
