"""Check whether other machines are up with ICMP echo (RFC 792, 4443), which works without their daemon."""

import secrets
import socket
import struct
from collections.abc import Collection
from contextlib import suppress

import trio

from runtime.network.packets import compute_checksum

_REQUEST_AND_REPLY = {False: (8, 0), True: (128, 129)}
_HEADER = struct.Struct("!BBH")
_TOKEN_BYTES = 12
_READ_BYTES = 128


async def ping(addresses: Collection[str], timeout_s: float, *, ipv6: bool = False, interface: str = "") -> set[str]:
    """Return the addresses that reply to a ping within `timeout_s`. Requires root, and raises OSError.

    Args:
        ipv6: True if all addresses are IPv6, False if all are IPv4.
        interface: the name of the interface to send through; with "", the routing table chooses it.
    """
    # A reply's source address does not identify the target: a router replies to an anycast address from its own
    # address.
    by_token, answered = {secrets.token_bytes(_TOKEN_BYTES): address for address in addresses}, set[str]()
    request, reply = _REQUEST_AND_REPLY[ipv6]
    family, protocol = (socket.AF_INET6, socket.IPPROTO_ICMPV6) if ipv6 else (socket.AF_INET, socket.IPPROTO_ICMP)
    with socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol) as raw:
        if interface:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
        for token, address in by_token.items():
            # For ICMPv6 the kernel replaces the checksum.
            checksum = compute_checksum(_HEADER.pack(request, 0, 0) + token)
            # An address without a route counts as not replying.
            with suppress(OSError):
                raw.sendto(_HEADER.pack(request, 0, checksum) + token, (address, 0))
        until_s, is_late = trio.current_time() + timeout_s, False
        while not is_late and len(answered) < len(addresses):
            with trio.move_on_at(until_s) as scope:
                await trio.lowlevel.wait_readable(raw)
            # Replies count no matter how late this process reads them.
            is_late = scope.cancelled_caught
            with suppress(BlockingIOError):
                while True:
                    packet = raw.recv(_READ_BYTES)
                    message = packet if ipv6 else packet[4 * (packet[0] & 0x0F) :]
                    if message[:1] == bytes([reply]) and message[_HEADER.size :] in by_token:
                        answered.add(by_token[message[_HEADER.size :]])
    return answered
