"""Buffer a followed container log, so that a slow reader does not lose lines to the engine's log rotation.

If the buffer fills up, the oldest lines are dropped, and a notice tells the reader how many.
"""

from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio

from runtime.container_access import LogLines
from runtime.engine.log_notices import make_missing_lines_notice

BUFFER_BYTES = 16 * 1024 * 1024
BATCH_BYTES = 256 * 1024
"""The approximate size of the batches that the reader gets."""
GATHER_S = 0.01
"""The minimum time between two batches, so that lines arriving in quick succession are coalesced."""
READ_PAUSE_S = 0.001
"""The pause between reads while lines arrive in quick succession, so that each read gets several. A Unix socket buffers
280 small writes and then blocks the engine, so a longer pause would slow it down."""
_LINE_BYTES = 200
"""The memory overhead of a line, in addition to its text."""


class LogBuffer:
    """A size-limited queue of batches of log lines."""

    def __init__(self, max_bytes: int = BUFFER_BYTES) -> None:
        self._max_bytes = max_bytes
        self._batches: deque[tuple[LogLines, int]] = deque()
        self._size = 0
        self._missing = 0

    def __bool__(self) -> bool:
        return bool(self._batches)

    @property
    def half_full(self) -> bool:
        return self._size > self._max_bytes / 2

    def put(self, lines: LogLines) -> None:
        """Add lines, and drop the oldest batches if the buffer is full."""
        size = sum(len(line.text) for line in lines) + _LINE_BYTES * len(lines)
        self._batches.append((lines, size))
        self._size += size
        while self._size > self._max_bytes and len(self._batches) > 1:
            dropped, size = self._batches.popleft()
            self._size -= size
            self._missing += len(dropped)

    def take_batch(self) -> LogLines:
        """Remove and return about `BATCH_BYTES` of the oldest lines, preceded by a notice if any lines were dropped."""
        taken: LogLines = []
        left = BATCH_BYTES
        while self._batches and left > 0:
            lines, size = self._batches.popleft()
            self._size -= size
            left -= size
            taken += lines
        if self._missing and taken:
            taken.insert(0, make_missing_lines_notice(self._missing, taken[0].timestamp_s))
            self._missing = 0
        return taken


@asynccontextmanager
async def read_ahead(
    lines: AsyncIterator[LogLines], now_s: Callable[[], float], buffer: LogBuffer | None = None
) -> AsyncIterator[AsyncIterator[LogLines]]:
    """Read `lines` into a buffer in the background, and yield an iterator over that buffer.

    An error from `lines` is raised by the iterator after the lines that preceded it.
    """
    reader = _ReadAheadIterator(lines, now_s(), LogBuffer() if buffer is None else buffer)
    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reader.run)
        try:
            yield reader
        except Exception as error:
            # Raised below: the nursery would wrap it into an exception group.
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


class _ReadAheadIterator(AsyncIterator[LogLines]):
    def __init__(self, lines: AsyncIterator[LogLines], began_s: float, buffer: LogBuffer) -> None:
        self._lines = lines
        self._began_s = began_s
        self._buffer = buffer
        self._changed = trio.Event()
        self._ended = False
        self._last_batch_s = float("-inf")
        self._failure: Exception | None = None

    async def run(self) -> None:
        last_read_s = 0.0
        try:
            async for lines in self._lines:
                # Lines older than this request cannot be lost, because the engine keeps their files open. So wait for
                # the reader.
                while self._buffer.half_full and lines[0].timestamp_s < self._began_s:
                    await self._changed.wait()
                self._buffer.put(lines)
                self._notify()
                if trio.current_time() - last_read_s < GATHER_S:
                    await trio.sleep(READ_PAUSE_S)
                last_read_s = trio.current_time()
        except Exception as error:
            self._failure = error
        self._ended = True
        self._notify()

    async def __anext__(self) -> LogLines:
        while not self._buffer:
            if self._failure is not None:
                raise self._failure
            if self._ended:
                raise StopAsyncIteration
            await self._changed.wait()
        await trio.sleep_until(self._last_batch_s + GATHER_S)
        self._last_batch_s = trio.current_time()
        taken = self._buffer.take_batch()
        self._notify()
        return taken

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
