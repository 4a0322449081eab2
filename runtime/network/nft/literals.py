"""Turns users' text into the names and values of nftables. Pure.

One transaction carries the rules of all users, so one value that nft refuses would stop all of them. JSON quotes a
string, but nft still interprets it: as a host name to resolve, as a variable or as a set. Stored objects may have text
that requests are refused for today. The functions for values raise ValueError, and the caller leaves the object out.
"""

from __future__ import annotations

import hashlib
import ipaddress
from urllib.parse import quote

from runtime.network.nft.ruleset import Family

_LONGEST_PREFIX = 127
"""NF_LOG_PREFIXLEN without the final NUL."""


def encode_name(prefix: str, text: str) -> str:
    """The name of a set, chain or counter for `text`. Nobody can choose a text that gets the name of another one."""
    return f"{prefix}_{hashlib.blake2s(text.encode(), digest_size=12).hexdigest()}"


def encode_log_prefix(*words: str) -> str:
    """Joins `words` by spaces. Valid names stay as they are; other characters are escaped as in a URL."""
    return " ".join(quote(word, safe="") for word in words)[:_LONGEST_PREFIX]


def encode_address(text: str) -> str:
    """An IPv4 address in dotted decimal form."""
    return str(ipaddress.IPv4Address(text))


def parse_range(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    """A range of addresses whose `str` nft accepts. Packet rules have no zones, so a range with one is an error."""
    if "%" in text:
        raise ValueError(f"expected a range of addresses without a zone, got {text!r}")
    return ipaddress.ip_network(text)


def encode_protocol(text: str, family: Family) -> str:
    """The name in `family` of TCP, UDP or ICMP, which `text` has in any letter case."""
    protocol = text.lower()
    if protocol not in ("tcp", "udp", "icmp"):
        raise ValueError(f"expected tcp, udp or icmp, got {text!r}")
    return family.icmp if protocol == "icmp" else protocol
