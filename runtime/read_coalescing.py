"""Coalesce socket reads of bulk data, to save CPU.

Every read costs about the same CPU, and bulk data arrives only a few packets at a time.
"""

import socket
from contextlib import suppress

import trio


async def wait_for_bytes(connection: trio.socket.SocketType, wanted_bytes: int, timeout_s: float) -> None:
    """Wait until `wanted_bytes` are readable, the connection ends, or `timeout_s` passes.

    The kernel enlarges its receive buffer as needed. Reaching the timeout costs more than several reads.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, wanted_bytes)
    try:
        with trio.move_on_after(timeout_s):
            await trio.lowlevel.wait_readable(connection)
    finally:
        with suppress(OSError):  # it may be closed by now
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
