"""Wakes long-running responses when the server shuts down, so that they can tell the client why they end."""

from collections.abc import Iterator
from contextlib import contextmanager

import trio


class ShutdownSignal:
    """The server's shutdown signal. Long-running responses wait inside `wait_scope`, and `close` wakes them all."""

    def __init__(self) -> None:
        self.closed = False
        self._waiting: set[trio.CancelScope] = set()

    @property
    def waiting(self) -> int:
        """The number of responses that are currently waiting."""
        return len(self._waiting)

    def close(self) -> None:
        self.closed = True
        for scope in self._waiting:
            scope.cancel()

    @contextmanager
    def wait_scope(self, timeout_s: float) -> Iterator[trio.CancelScope]:
        """Open a cancel scope that ends after `timeout_s`, or when the server shuts down.

        An async generator must not `yield` inside it.
        """
        with trio.CancelScope(deadline=trio.current_time() + timeout_s) as scope:
            if self.closed:
                scope.cancel()
            self._waiting.add(scope)
            try:
                yield scope
            finally:
                self._waiting.discard(scope)
