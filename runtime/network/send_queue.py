"""Enlarge a TCP socket's limit on unsent data, so that the link stays full while the event loop is busy."""

import socket

import trio

UNSENT_BYTES = 256 * 1024
"""The limit on unsent data: 20 ms at 100 Mbit/s. trio's default of 16 KiB lasts only about a millisecond."""
_TCP_NOTSENT_LOWAT = 25
"""The option's number on Linux, since some builds of Python lack the constant."""


def widen_send_queue(connection: trio.socket.SocketType) -> None:
    """Prepare a connection for bulk data. Does nothing unless it is an open TCP connection."""
    if connection.family in (socket.AF_INET, socket.AF_INET6) and connection.fileno() >= 0:
        connection.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, UNSENT_BYTES)
