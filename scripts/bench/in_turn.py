"""Compares two servers' CPU per request in small alternating blocks, so that other load affects both alike.

A block takes about 50 ms. Measuring each server for several seconds would be less reliable, because the load on the
machine changes within that time.
"""

import socket
import time
from collections.abc import Sequence
from statistics import median

from msgspec import Struct

REQUESTS_PER_BLOCK = 48
RECEIVE_BYTES = 1 << 17


class Server(Struct, frozen=True):
    """`request` is a complete HTTP/1.1 request; `pid` is the server's process."""

    address: tuple[str, int]
    request: bytes
    pid: int


class InTurn(Struct, frozen=True):
    """The CPU per request of each server, and the first divided by the second: medians over all blocks."""

    first_cpu_ms: float
    second_cpu_ms: float
    ratio: float


class _Clients:
    """Connections that each send a request, and wait until all have their answer."""

    def __init__(self, server: Server, clients: int) -> None:
        self._server = server
        self._sockets = [socket.create_connection(server.address) for _ in range(clients)]
        for each in self._sockets:
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def block(self) -> float:
        """Sends a block of requests, and returns the server's CPU per request in milliseconds."""
        turns = max(1, REQUESTS_PER_BLOCK // len(self._sockets))
        before_s = threads_cpu_s(self._server.pid)
        for _ in range(turns):
            for each in self._sockets:
                each.sendall(self._server.request)
            for each in self._sockets:
                _take_answer(each)
        return 1000 * (threads_cpu_s(self._server.pid) - before_s) / turns / len(self._sockets)

    def close(self) -> None:
        for each in self._sockets:
            each.close()


def threads_cpu_s(pid: int) -> float:
    """Return the CPU time of all threads of a process, also of ended ones; /proc/PID/stat has only ticks of 10 ms."""
    # Linux's id of the process's clock, as clock_getcpuclockid(3) makes it. Python does not offer that function.
    return time.clock_gettime(~pid << 3 | 2)


def in_turn(first: Server, second: Server, *, clients: int, blocks: int) -> InTurn:
    """Raises RuntimeError if an answer is not 200."""
    asked = [_Clients(server, clients) for server in (first, second)]
    try:
        for each in asked:
            each.block()
        pairs = [(asked[0].block(), asked[1].block()) for _ in range(blocks)]
    finally:
        for each in asked:
            each.close()
    ratio = median(one / other for one, other in pairs)
    return InTurn(_median(pairs, 0), _median(pairs, 1), ratio)


def _median(pairs: Sequence[tuple[float, float]], which: int) -> float:
    return median(pair[which] for pair in pairs)


def _take_answer(connection: socket.socket) -> None:
    data = b""
    while b"\r\n\r\n" not in data:
        data += _more(connection)
    head, _, body = data.partition(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.1 200"):
        raise RuntimeError(f"expected 200, got {head[:200]!r}")
    left = int(head.lower().partition(b"content-length:")[2].split(b"\r\n")[0]) - len(body)
    while left > 0:
        left -= len(_more(connection))


def _more(connection: socket.socket) -> bytes:
    data = connection.recv(RECEIVE_BYTES)
    if not data:
        raise RuntimeError("the server closed the connection")
    return data
