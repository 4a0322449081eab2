"""Make a UDP socket bound to all addresses reply from the address that its client sent to. Does no I/O.

Otherwise the kernel chooses the source address from the route to the client, which for a container on this node is the
bridge's address. Clients drop a reply that comes from another address. See IP_PKTINFO in ip(7), and RFC 3542 §6.
"""

import socket
from collections.abc import Iterable

_IP_PKTINFO = 8
_IPV6_MULTICAST = 0xFF
_ANY_LINK = bytes(4)
ANCILLARY_BYTES = socket.CMSG_SPACE(20)
"""The buffer size that `recvmsg` needs for the packet info."""

Ancillary = tuple[tuple[int, int, bytes], ...]


def get_pktinfo_option(family: int) -> tuple[int, int, int]:
    """Return the `setsockopt` arguments that make a socket report each datagram's destination address."""
    if family == socket.AF_INET6:
        return socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1
    return socket.IPPROTO_IP, _IP_PKTINFO, 1


def find_local_endpoint(bound: tuple[str, int], reply: Ancillary) -> tuple[str, int]:
    """Return the address and port that a client sent to, given the socket's own and the ancillary data for replies."""
    if not reply:
        return bound[:2]
    level, _, data = reply[0]
    family, packed = (socket.AF_INET, data[4:8]) if level == socket.IPPROTO_IP else (socket.AF_INET6, data[:16])
    return socket.inet_ntop(family, packed), bound[1]


def make_reply_ancillary(received: Iterable[tuple[int, int, bytes]]) -> Ancillary:
    """Return the ancillary data for replies to a datagram, given the ancillary data that it was received with."""
    for level, kind, data in received:
        if (level, kind) == (socket.IPPROTO_IP, _IP_PKTINFO):
            return ((level, kind, _ANY_LINK + data[4:8] + bytes(4)),)
        if (level, kind) == (socket.IPPROTO_IPV6, socket.IPV6_PKTINFO) and data[0] != _IPV6_MULTICAST:
            return ((level, kind, data[:16] + _ANY_LINK),)
    return ()
