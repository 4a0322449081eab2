"""Streams of bytes between the event loop and worker threads."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterator

import trio


class ThreadReader:
    """A blocking reader for a worker thread, whose data comes from an async iterator in the event loop."""

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces
        self._ahead = b""
        self._ended = False

    def read(self, size: int = -1) -> bytes:
        while not self._ahead and not self._ended:
            try:
                self._ahead = trio.from_thread.run(self._pieces.__anext__)
            except StopAsyncIteration:
                self._ended = True
        data, self._ahead = (self._ahead, b"") if size < 0 else (self._ahead[:size], self._ahead[size:])
        return data


async def in_turn(pieces: Iterator[bytes]) -> AsyncGenerator[bytes, None]:
    """Reads `pieces` in a thread."""
    while piece := await trio.to_thread.run_sync(next, pieces, b""):
        yield piece
