"""Convert user-supplied text into safe nftables names and values. Does no I/O.

One transaction carries the rules of all users, so a single value that nft rejects would block all of them. JSON quoting
is not enough, because nft still interprets a string as a host name to resolve, a variable or a set. Stored objects may
also contain text that API validation now rejects. The functions for values raise ValueError, and the caller omits the
object.
"""

import hashlib
import ipaddress
from urllib.parse import quote

from runtime.network.nft.ruleset import Family

_MAX_PREFIX_LENGTH = 127
"""The maximum length of a log prefix: NF_LOG_PREFIXLEN without the final NUL."""


def make_hashed_object_name(prefix: str, text: str) -> str:
    """Return a set, chain or counter name for `text`. It is a secure hash, so nobody can cause a name collision."""
    return f"{prefix}_{hashlib.blake2s(text.encode(), digest_size=12).hexdigest()}"


def encode_log_prefix(*words: str) -> str:
    """Join `words` with spaces into a log prefix. Valid names are unchanged; other characters are URL-escaped."""
    return " ".join(quote(word, safe="") for word in words)[:_MAX_PREFIX_LENGTH]


def parse_address_range(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    """Parse an address range into a network whose `str` nft accepts. A range with an IPv6 zone is an error."""
    if "%" in text:
        raise ValueError(f"expected a range of addresses without a zone, got {text!r}")
    return ipaddress.ip_network(text)


def encode_protocol(text: str, family: Family) -> str:
    """Return the nft name in `family` for TCP, UDP or ICMP, which `text` may give in any letter case."""
    protocol = text.lower()
    if protocol not in ("tcp", "udp", "icmp"):
        raise ValueError(f"expected tcp, udp or icmp, got {text!r}")
    return family.icmp if protocol == "icmp" else protocol
