"""The connection between a daemon and a standby.

A daemon has one to the standby that it has started, and for a moment one to the standby of its predecessor. That one
may be of another version. So the socket's path, the `Greeting` and the orders PAUSE and END must stay as they are.
"""

from __future__ import annotations

import socket
import struct

import msgspec
import trio
from msgspec import Struct

from runtime.network.dns.sockets import ResolverSockets

PAUSE = b"p"
"""The daemon answers queries from now on, until the connection ends."""
END = b"e"
UPDATE = b"u"
"""Carries a message of `state_copy.encode_updates`."""
CONFIRMATION = b"c"
"""The standby's answer to each commit."""
_HEAD = struct.Struct(">cI")
"""An order, and the length of its body."""
_GREETING_BYTES = 4096


class Greeting(Struct, frozen=True):
    """What a standby sends to whoever connects, together with the resolver's sockets.

    Attributes:
        owner: the cluster and the node for which it answers.
        index: the log index of its records.
    """

    owner: str
    index: int


async def send_order(link: trio.SocketStream, order: bytes, body: bytes = b"") -> None:
    """Raises BrokenResourceError."""
    await link.send_all(_HEAD.pack(order, len(body)) + body)


async def receive_order(link: trio.SocketStream) -> tuple[bytes, bytes] | None:
    """The next order and its body; None when the connection has ended, also within an order."""
    try:
        order, length = _HEAD.unpack(await _receive_exactly(link, _HEAD.size))
        return order, await _receive_exactly(link, length)
    except (EOFError, trio.BrokenResourceError):
        return None


async def _receive_exactly(link: trio.SocketStream, count: int) -> bytes:
    received = bytearray()
    while len(received) < count:
        piece = await link.receive_some(count - len(received))
        if not piece:
            raise EOFError
        received += piece
    return bytes(received)


def send_greeting(link: socket.socket, greeting: Greeting, sockets: ResolverSockets) -> None:
    """Does not block on a new connection. Raises OSError."""
    socket.send_fds(link, [msgspec.json.encode(greeting)], sockets.fds)


async def receive_greeting(link: socket.socket) -> tuple[Greeting, ResolverSockets]:
    """Raises OSError, and EOFError if the standby has ended."""
    await trio.lowlevel.wait_readable(link)
    text, fds, _, _ = socket.recv_fds(link, _GREETING_BYTES, 2)
    if not text:
        raise EOFError
    return msgspec.json.decode(text, type=Greeting), ResolverSockets.adopt(*fds)


def as_stream(link: socket.socket) -> trio.SocketStream:
    """A stream that takes ownership of `link`."""
    return trio.SocketStream(trio.socket.from_stdlib_socket(link))


def read_peer(link: socket.socket) -> tuple[int, int]:
    """The process id and the user id at the other end."""
    credentials = struct.Struct("3i")
    pid, uid, _ = credentials.unpack(link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))
    return pid, uid
