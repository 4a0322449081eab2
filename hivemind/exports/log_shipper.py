"""The log shipper: buffers all containers' log lines, and sends them to the target one batch at a time."""

import sys
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

import trio
from msgspec import Struct

from hivemind.exports.delivery import RequestTooLarge, RetryingDelivery
from hivemind.exports.log_lines import LogChunk, estimate_memory_bytes
from hivemind.exports.log_targets import LogTarget

MAX_BUFFERED_BYTES = 16 * 1024 * 1024
"""The capacity of the in-memory buffer. Further lines stay in the engine's log files."""
BATCH_BYTES = 3 * 1024 * 1024
BATCH_DELAY_S = 0.2
"""How long to wait for more lines before sending, so that a quiet log does not cause one request per line."""


class _BufferedLines(Struct, frozen=True):
    part: LogChunk
    size: int
    taken: Callable[[], None]


class LogShipper:
    def __init__(self, target: LogTarget, delivery: RetryingDelivery) -> None:
        self._target = target
        self._delivery = delivery
        self._waiting: deque[_BufferedLines] = deque()
        self._size = 0
        self._most_bytes = sys.maxsize  # the largest request that the target accepts
        self._arrived = trio.Event()
        self._left = trio.Event()

    async def room(self) -> None:
        """Wait until the buffer has free capacity."""
        while self._size >= MAX_BUFFERED_BYTES:
            await self._left.wait()

    async def give(self, part: LogChunk, taken: Callable[[], None]) -> None:
        """Add `part` to the buffer, waiting for capacity if necessary.

        `taken` is called once the target has accepted or permanently rejected the lines. If this call is cancelled, the
        part was not added.
        """
        await self.room()
        size = estimate_memory_bytes(part.lines)
        self._waiting.append(_BufferedLines(part, size, taken))
        self._size += size
        self._arrived.set()

    async def run(self) -> None:
        """Send batches until cancelled."""
        while True:
            await self._arrived.wait()
            if self._size < BATCH_BYTES:
                await trio.sleep(BATCH_DELAY_S)
            batch = self._next_batch()
            await self.send_splitting_if_too_large([waiting.part for waiting in batch])
            for waiting in batch:
                waiting.taken()
            self._size -= sum(waiting.size for waiting in batch)
            self._left.set()
            self._left = trio.Event()

    async def send_splitting_if_too_large(self, parts: Sequence[LogChunk]) -> None:
        """Send `parts`, splitting them into smaller requests if the target rejects their size.

        Each request is retried separately, so that earlier requests are not sent again.
        """
        size, halves = sum(estimate_memory_bytes(part.lines) for part in parts), _split_in_half(parts)
        if halves is None or size <= self._most_bytes:
            count = sum(len(part.lines) for part in parts)
            try:
                await self._delivery.send_with_retries(
                    partial(self._target.send, parts), count, divisible=halves is not None
                )
            except RequestTooLarge:
                self._most_bytes = size // 2
            else:
                return
        for half in halves or ():
            await self.send_splitting_if_too_large(half)

    def _next_batch(self) -> list[_BufferedLines]:
        batch: list[_BufferedLines] = []
        size = 0
        while self._waiting and size < BATCH_BYTES:
            batch.append(self._waiting.popleft())
            size += batch[-1].size
        if not self._waiting:
            self._arrived = trio.Event()
        return batch


def _split_in_half(parts: Sequence[LogChunk]) -> tuple[Sequence[LogChunk], Sequence[LogChunk]] | None:
    """Split `parts` into two halves. Return None if there is only a single line."""
    if len(parts) > 1:
        return parts[: len(parts) // 2], parts[len(parts) // 2 :]
    if len(parts[0].lines) > 1:
        first, second = parts[0].split_in_half()
        return [first], [second]
    return None
