"""The protocol between a daemon and a DNS standby, the process that answers queries while the daemon is down.

A daemon is connected to the standby that it started, and briefly also to the previous daemon's standby, which may be of
another version. So the socket's path, the `Greeting` and the commands `PAUSE` and `END` must never change.
"""

import socket
import struct

import msgspec
import trio
from msgspec import Struct

from runtime.network.dns.sockets import ResolverSockets

PAUSE = b"p"
"""The command to stop answering queries until this connection ends, because the daemon is taking over."""
END = b"e"
UPDATE = b"u"
"""The command that carries a state update from `standby_state.encode_updates`."""
CONFIRMATION = b"c"
"""The standby's acknowledgement of each commit."""
_HEAD = struct.Struct(">cI")
"""The frame header: a command and the length of its body."""
_GREETING_BYTES = 4096


class Greeting(Struct, frozen=True):
    """The first message that a standby sends on a new connection, together with the resolver's sockets.

    Attributes:
        owner: the cluster and the node for which it answers.
        index: the Raft log index of its copy of the state.
    """

    owner: str
    index: int


async def send_command(link: trio.SocketStream, order: bytes, body: bytes = b"") -> None:
    """Send a command and its body to the standby. Raises BrokenResourceError."""
    await link.send_all(_HEAD.pack(order, len(body)) + body)


async def receive_command(link: trio.SocketStream) -> tuple[bytes, bytes] | None:
    """Return the next command and its body, or None if the connection has ended, even in mid-command."""
    try:
        order, length = _HEAD.unpack(await _receive_exactly(link, _HEAD.size))
        return order, await _receive_exactly(link, length)
    except EOFError, trio.BrokenResourceError:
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
    """Send the greeting and the resolver's sockets. Does not block on a new connection. Raises OSError."""
    socket.send_fds(link, [msgspec.json.encode(greeting)], sockets.fds)


async def receive_greeting(link: socket.socket) -> tuple[Greeting, ResolverSockets]:
    """Receive the greeting and the resolver's sockets. Raises OSError, or EOFError if the standby has exited."""
    await trio.lowlevel.wait_readable(link)
    text, fds, _, _ = socket.recv_fds(link, _GREETING_BYTES, 2)
    if not text:
        raise EOFError
    return msgspec.json.decode(text, type=Greeting), ResolverSockets.from_fds(*fds)


def wrap_in_trio_stream(link: socket.socket) -> trio.SocketStream:
    """Wrap `link` in a trio stream, which takes ownership of it."""
    return trio.SocketStream(trio.socket.from_stdlib_socket(link))


def read_peer_credentials(link: socket.socket) -> tuple[int, int]:
    """Return the pid and user id of the process at the other end of a Unix socket."""
    credentials = struct.Struct("3i")
    pid, uid, _ = credentials.unpack(link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))
    return pid, uid
