"""Reads how much unsent data the kernel holds for a connection."""

import fcntl
import struct

import trio

_SIOCOUTQNSD = 0x894B


def count_unsent_bytes(connection: trio.socket.SocketType) -> int:
    """Return what the connection can still send while its process does not run."""
    return int(struct.unpack("i", fcntl.ioctl(connection.fileno(), _SIOCOUTQNSD, bytes(4)))[0])


async def wait_until_blocked(connection: trio.socket.SocketType) -> int:
    """Return the unsent bytes once the receiver's window is closed, and the sender has filled its queue."""
    before = -1
    with trio.fail_after(20):
        while not (unsent := count_unsent_bytes(connection)) or unsent != before:
            before = unsent
            await trio.sleep(0.1)
    return unsent
