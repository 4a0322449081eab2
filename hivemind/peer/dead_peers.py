"""Closes streams to machines that have lost power or network while data to them is still unacknowledged.

TCP keepalive works only when all data has been acknowledged; otherwise TCP retransmits for 15 minutes. TCP_USER_TIMEOUT
is no solution, because it would also close a stream whose reader merely pauses.
"""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import structlog
import trio

log = structlog.get_logger()

_POLL_S = 5.0
_MAX_UNACKNOWLEDGED = 7
"""The number of unacknowledged retransmissions or window probes after which the peer counts as dead.

With the kernel's exponential backoff, they take about 25 s.
"""
_TCP_INFO_BYTES = 8
_RETRANSMITS, _PROBES = 2, 3
"""Byte offsets in `struct tcp_info` (linux/tcp.h)."""


class DeadPeerDetector:
    def __init__(self, *, most_unanswered: int = _MAX_UNACKNOWLEDGED, look_s: float = _POLL_S) -> None:
        self._most_unanswered = most_unanswered
        self._look_s = look_s
        self._streams: set[trio.SocketStream] = set()

    @contextmanager
    def monitor_stream(self, stream: trio.SocketStream) -> Iterator[None]:
        """Monitor `stream` during the block, and shut it down if the peer dies. That also wakes a blocked thread."""
        self._streams.add(stream)
        try:
            yield
        finally:
            self._streams.remove(stream)

    async def run(self) -> None:
        """Poll the monitored streams until cancelled."""
        while hasattr(socket, "TCP_INFO"):
            await trio.sleep(self._look_s)
            for stream in self._streams:
                # The stream may already be closed.
                with suppress(OSError, trio.ClosedResourceError):
                    if count_unacknowledged_packets(stream) >= self._most_unanswered:
                        log.warning("peer_machine_lost", address=str(stream.socket.getpeername()[0]))
                        stream.socket.shutdown(socket.SHUT_RDWR)


def count_unacknowledged_packets(stream: trio.SocketStream) -> int:
    """Return how many consecutive packets the peer has not acknowledged. Raises OSError.

    A peer whose reader merely pauses still acknowledges them.
    """
    info = stream.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_BYTES)
    return max(info[_RETRANSMITS], info[_PROBES])
