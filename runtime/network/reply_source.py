"""Lets a UDP socket at all addresses answer from the address that its client has asked. Pure.

Otherwise the kernel chooses the source by the route to the client: for a container of this node, that is the address of
the bridge. Clients drop an answer from another address. See IP_PKTINFO in ip(7), and RFC 3542 §6.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable

_IP_PKTINFO = 8
_IPV6_MULTICAST = 0xFF
_ANY_LINK = bytes(4)
ANCILLARY_BYTES = socket.CMSG_SPACE(20)
"""The room that `recvmsg` needs for the report."""

Ancillary = tuple[tuple[int, int, bytes], ...]


def report_option(family: int) -> tuple[int, int, int]:
    """The arguments of `setsockopt` by which a socket reports the target of each datagram."""
    if family == socket.AF_INET6:
        return socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1
    return socket.IPPROTO_IP, _IP_PKTINFO, 1


def choose(received: Iterable[tuple[int, int, bytes]]) -> Ancillary:
    """The ancillary data for the answers to a datagram, given the ancillary data with which it was received."""
    for level, kind, data in received:
        if (level, kind) == (socket.IPPROTO_IP, _IP_PKTINFO):
            return ((level, kind, _ANY_LINK + data[4:8] + bytes(4)),)
        if (level, kind) == (socket.IPPROTO_IPV6, socket.IPV6_PKTINFO) and data[0] != _IPV6_MULTICAST:
            return ((level, kind, data[:16] + _ANY_LINK),)
    return ()
