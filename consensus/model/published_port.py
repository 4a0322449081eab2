"""Published ports, which every node opens for clients outside the cluster."""

import ipaddress
from collections.abc import Iterable
from functools import lru_cache
from typing import Literal

from msgspec import Struct

from consensus.model.address_validation import parse_ip_address

PublishMode = Literal["ingress", "host"]
"""Whether a node forwards connections to replicas on any node, or only to its own. The names are Docker's."""
ALL_IPV4 = "0.0.0.0"
"""The bind address that means all of a node's IPv4 addresses, but no IPv6 address."""


class PublishedPort(Struct, frozen=True, order=True):
    """A port that is opened on every node. `protocol` is tcp or udp.

    If `address` is set, the port is bound only to that address, and only on nodes that have it. "" means all addresses.
    """

    host_port: int
    protocol: str
    address: str = ""

    def __str__(self) -> str:
        number = f"{self.host_port}/{self.protocol}"
        if not self.address:
            return number
        return f"[{self.address}]:{number}" if ":" in self.address else f"{self.address}:{number}"


def group_into_ranges(numbers: Iterable[int]) -> list[tuple[int, int]]:
    """Group `numbers` into consecutive ranges, and return the (first, last) pairs in ascending order."""
    known = set(numbers)
    firsts = sorted(number for number in known if number - 1 not in known)
    return list(zip(firsts, sorted(number for number in known if number + 1 not in known), strict=True))


@lru_cache(maxsize=64)
def check_host_address(text: str) -> None:
    """Raise ValueError unless `text` is "" or an IP address that `normalize_host_address` can normalize unambiguously.

    Aliases such as ``::1%0`` and ``::ffff:127.0.0.1`` would pass the port conflict check, and then compete with the
    port's owner for the socket at ``::1`` or ``127.0.0.1``.
    """
    if text and isinstance(address := parse_ip_address(text), ipaddress.IPv6Address) and address.ipv4_mapped:
        raise ValueError(f"expected {address.ipv4_mapped}, got {text!r}")


@lru_cache(maxsize=64)
def normalize_host_address(host_address: str | None) -> str:
    """Return the canonical form of an IP address, or "" for all addresses (None, ``0.0.0.0`` or ``::``).

    Raises:
        ValueError: `host_address` is not an IP address.
    """
    if host_address is None:
        return ""
    address = ipaddress.ip_address(host_address)
    return "" if address.is_unspecified else str(address)
