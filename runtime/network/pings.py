"""Asks other machines' kernels whether they run, by ICMP echo (RFC 792). They answer without a daemon."""

from __future__ import annotations

import secrets
import socket
import struct
from collections.abc import Collection
from contextlib import suppress

import trio

from runtime.network.packets import compute_checksum

_REQUEST, _REPLY = 8, 0
_HEADER = struct.Struct("!BBH")
_TOKEN_BYTES = 12
_READ_BYTES = 128


async def ping(addresses: Collection[str], timeout_s: float) -> set[str]:
    """Return those of the IPv4 `addresses` that answer within `timeout_s`. Needs root, and raises OSError."""
    token, answered = secrets.token_bytes(_TOKEN_BYTES), set[str]()
    request = _HEADER.pack(_REQUEST, 0, compute_checksum(_HEADER.pack(_REQUEST, 0, 0) + token)) + token
    with socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMP) as raw:
        for address in addresses:
            # An address without a route is one that does not answer.
            with suppress(OSError):
                raw.sendto(request, (address, 0))
        until_s, is_late = trio.current_time() + timeout_s, False
        while not is_late and len(answered) < len(addresses):
            with trio.move_on_at(until_s) as scope:
                await trio.lowlevel.wait_readable(raw)
            # Answers count however late this process reads them.
            is_late = scope.cancelled_caught
            with suppress(BlockingIOError):
                while True:
                    packet, (sender, _) = raw.recvfrom(_READ_BYTES)
                    message = packet[4 * (packet[0] & 0x0F) :]
                    if message[:1] == bytes([_REPLY]) and message[_HEADER.size :] == token and sender in addresses:
                        answered.add(sender)
    return answered
