"""Ports that every node opens for clients from outside."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from functools import lru_cache
from typing import Literal

from msgspec import Struct

from consensus.model.urls import parse_address

PublishMode = Literal["ingress", "host"]
"""Whether a node leads clients to the replicas of all nodes, or only to its own. The names are those of Docker."""
ALL_IPV4 = "0.0.0.0"
"""As the address of a published port: all IPv4 addresses of a node, and none of IPv6."""


class PublishedPort(Struct, frozen=True, order=True):
    """A port opened on every node; `protocol` is tcp or udp.

    `address` is the only address at which it is opened, by the nodes that have it; "" for all addresses.
    """

    host_port: int
    protocol: str
    address: str = ""

    def __str__(self) -> str:
        number = f"{self.host_port}/{self.protocol}"
        if not self.address:
            return number
        return f"[{self.address}]:{number}" if ":" in self.address else f"{self.address}:{number}"


def number_ranges(numbers: Iterable[int]) -> list[tuple[int, int]]:
    """The first and last number of each run of consecutive `numbers`, in ascending order."""
    known = set(numbers)
    firsts = sorted(number for number in known if number - 1 not in known)
    return list(zip(firsts, sorted(number for number in known if number + 1 not in known), strict=True))


@lru_cache(maxsize=64)
def check_host_address(text: str) -> None:
    """Raises ValueError unless `text` is "" or an address that `canonical` gives one spelling.

    ``::1%0`` and ``::ffff:127.0.0.1`` would pass the check for conflicts, and then compete with the port's owner for
    the socket at ``::1`` or ``127.0.0.1``.
    """
    if text and isinstance(address := parse_address(text), ipaddress.IPv6Address) and address.ipv4_mapped:
        raise ValueError(f"expected {address.ipv4_mapped}, got {text!r}")


@lru_cache(maxsize=64)
def canonical(host_address: str | None) -> str:
    """The one spelling of an address; "" for all addresses: none, ``0.0.0.0`` or ``::``.

    Raises:
        ValueError: `host_address` is not an IP address.
    """
    if host_address is None:
        return ""
    address = ipaddress.ip_address(host_address)
    return "" if address.is_unspecified else str(address)
