"""Encode IP packets for raw sockets. Does no I/O."""

import ipaddress
import socket
import struct

Endpoint = tuple[str, int]
"""An IP address and a port."""

_IPV4 = struct.Struct("!BxH4xBB2x4s4s")
_IPV6 = struct.Struct("!IHBB16s16s")
_TCP = struct.Struct("!HHIIBBHHH")
_HOPS, _ACK = 64, 0x10


def compute_checksum(data: bytes) -> int:
    """Return the internet checksum (RFC 1071) of an even number of bytes."""
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    return -total % 0xFFFF


def encode_tcp_ack_packet(source: Endpoint, target: Endpoint, sequence: int) -> bytes:
    """Return a packet with an empty TCP segment. The kernel fills in the checksum of an IPv4 header."""
    ours, theirs = (ipaddress.ip_address(address).packed for address, _ in (source, target))

    def encode_segment(checksum: int) -> bytes:
        return _TCP.pack(source[1], target[1], sequence, sequence, _TCP.size // 4 << 4, _ACK, 1024, checksum, 0)

    # The pseudo headers of both versions have the same sum.
    covered = ours + theirs + struct.pack("!HH", socket.IPPROTO_TCP, _TCP.size) + encode_segment(0)
    segment = encode_segment(compute_checksum(covered))
    if len(ours) == 4:
        return _IPV4.pack(0x45, _IPV4.size + _TCP.size, _HOPS, socket.IPPROTO_TCP, ours, theirs) + segment
    return _IPV6.pack(6 << 28, _TCP.size, socket.IPPROTO_TCP, _HOPS, ours, theirs) + segment
