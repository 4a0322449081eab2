"""Connection limits for the peer server: caps unfinished handshakes and open streams. Does no I/O.

Handshakes are limited in total and per IP address, and streams per IP address.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from hivemind.peer.config import PeerConfig


class ConnectionLimiter:
    """Counts incoming connections, and rejects those over a limit.

    A connection counts as unauthenticated until its handshake (the hello exchange) completes. Members' calls and links
    are not limited, so that users' streams cannot lock them out.
    """

    def __init__(self, config: PeerConfig) -> None:
        self._config = config
        self._strangers: Counter[str] = Counter()
        self._streams: Counter[str] = Counter()

    @property
    def unauthenticated_count(self) -> int:
        """The number of connections whose handshake has not completed."""
        return self._strangers.total()

    def admit_connection(self, address: str) -> str | None:
        """Count a new connection and return None, or return the reason to close it immediately."""
        if self.unauthenticated_count >= self._config.max_handshakes:
            return "too many handshakes at once"
        if self._strangers[address] >= self._config.max_handshakes_per_address:
            return "too many handshakes at once from this address"
        self._strangers[address] += 1
        return None

    def end_handshake(self, address: str) -> None:
        """Stop counting a connection as unauthenticated, because its handshake completed or it was closed."""
        _decrement_and_drop_zero(self._strangers, address)

    def accepts_stream(self, address: str) -> bool:
        return self._streams[address] < self._config.max_streams_per_address

    @contextmanager
    def count_open_stream(self, address: str) -> Iterator[None]:
        """Count a stream against its address's limit for the duration of the block."""
        self._streams[address] += 1
        try:
            yield
        finally:
            _decrement_and_drop_zero(self._streams, address)


class LogRateLimiter:
    """A token bucket for log lines, so that invalid connections cannot fill the disk."""

    def __init__(self, *, burst: int = 20, per_s: float = 1.0) -> None:
        self._burst = burst
        self._per_s = per_s
        self._left = float(burst)
        self._last_s: float | None = None
        self.suppressed = 0

    def may_log_now(self, now_s: float) -> bool:
        """Return whether a line may be logged now. If not, count it in `suppressed`."""
        if self._last_s is not None:
            self._left = min(self._burst, self._left + (now_s - self._last_s) * self._per_s)
        self._last_s = now_s
        if self._left < 1:
            self.suppressed += 1
            return False
        self._left -= 1
        return True


def _decrement_and_drop_zero(counter: Counter[str], key: str) -> None:
    counter[key] -= 1
    if counter[key] <= 0:
        del counter[key]
