"""Sockets in a container's network namespace, to send probes exactly as the container would."""

import os
import socket
import struct
from contextlib import suppress

import dns.message
import dns.reversename

from runtime.network.namespaces import run_in_netns_of
from runtime.network.overlay.plan import DNS_PORT

_ECHO_REQUEST, _ECHO_REPLY = 8, 0
_ICMP_HEADER = struct.Struct("!BBHHH")
"""Type, code, checksum, identifier, sequence number (RFC 792)."""
_PACKET_BYTES = 4096


class ResolverProbe:
    """Checks whether a DNS resolver responds. `sender` is a non-blocking UDP socket."""

    def __init__(self, sender: socket.socket) -> None:
        self._sender = sender

    def query(self, address: str) -> None:
        """Ask a resolver for the name of its own address, which it can answer without forwarding. Raises OSError."""
        query = dns.message.make_query(dns.reversename.from_address(address), "PTR")
        self._sender.sendto(query.to_wire(), (address, DNS_PORT))

    def has_answered(self) -> bool:
        """Return whether an answer has arrived since the last call."""
        return bool(_read_queued_packets(self._sender))


class ContainerSockets:
    """Sends DNS queries (through `resolver`) and ICMP echo requests from the network namespace of a process."""

    def __init__(self, pid: int) -> None:
        """Open the sockets in the network namespace of `pid`. Blocks briefly: run it in a thread. Raises OSError."""
        self._dns, self._icmp = run_in_netns_of(pid, _open_sockets)
        self.resolver = ResolverProbe(self._dns)
        self._identifier = os.getpid() & 0xFFFF

    def __enter__(self) -> ContainerSockets:
        return self

    def __exit__(self, *error: object) -> None:
        self._dns.close()
        self._icmp.close()

    def ping(self, address: str) -> None:
        """Send an ICMP echo request. Raises OSError."""
        message = _ICMP_HEADER.pack(_ECHO_REQUEST, 0, 0, self._identifier, 0)
        message = _ICMP_HEADER.pack(_ECHO_REQUEST, 0, _checksum(message), self._identifier, 0)
        self._icmp.sendto(message, (address, 0))

    def has_ping_reply_from(self, address: str) -> bool:
        """Return whether `address` has replied to an echo request since the last call."""
        return any(
            sender == address and self._is_reply_to_own_ping(packet)
            for packet, sender in _read_queued_packets(self._icmp)
        )

    def _is_reply_to_own_ping(self, packet: bytes) -> bool:
        """Return whether an IP packet is a reply to one of our pings.

        The socket also receives replies to the container's own pings.
        """
        message = packet[(packet[0] & 15) * 4 :]
        if len(message) < _ICMP_HEADER.size:
            return False
        type_, _, _, identifier, _ = _ICMP_HEADER.unpack_from(message)
        return (type_, identifier) == (_ECHO_REPLY, self._identifier)


def _read_queued_packets(receiving: socket.socket) -> list[tuple[bytes, str]]:
    """Read all queued packets, with their senders' addresses."""
    packets = []
    with suppress(BlockingIOError):
        while True:
            packet, sender = receiving.recvfrom(_PACKET_BYTES)
            packets.append((packet, sender[0]))
    return packets


def _checksum(data: bytes) -> int:
    """Return the Internet checksum (RFC 1071) of an even number of bytes."""
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    total = (total >> 16) + (total & 0xFFFF)
    return ~(total + (total >> 16)) & 0xFFFF


def _open_sockets() -> tuple[socket.socket, socket.socket]:
    """Open a UDP socket and an ICMP socket. Raises OSError."""
    flags = socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC
    dns_socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | flags)
    try:
        return dns_socket, socket.socket(socket.AF_INET, socket.SOCK_RAW | flags, socket.IPPROTO_ICMP)
    except OSError:
        dns_socket.close()
        raise
