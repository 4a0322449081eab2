"""Gathers the lines of all containers, and gives them to the target in batches, one after the other."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

import trio
from msgspec import Struct

from hivemind.exports.delivery import Delivery, RequestTooLarge
from hivemind.exports.log_lines import LogPart, size_of
from hivemind.exports.log_targets import LogTarget

WAITING_BYTES = 16 * 1024 * 1024
"""The lines that wait in memory. All others wait in the files of the engine."""
BATCH_BYTES = 3 * 1024 * 1024
GATHER_S = 0.2
"""How long lines wait for others, so that few containers that write little do not cause a request for each line."""


class _Waiting(Struct, frozen=True):
    part: LogPart
    size: int
    taken: Callable[[], None]


class Courier:
    def __init__(self, target: LogTarget, delivery: Delivery) -> None:
        self._target = target
        self._delivery = delivery
        self._waiting: deque[_Waiting] = deque()
        self._size = 0
        self._most_bytes = sys.maxsize  # that the target takes in a request
        self._arrived = trio.Event()
        self._left = trio.Event()

    async def room(self) -> None:
        """Returns when there is room for a further part."""
        while self._size >= WAITING_BYTES:
            await self._left.wait()

    async def give(self, part: LogPart, taken: Callable[[], None]) -> None:
        """Hands over `part`, when there is room. `taken` is called when the target has it, or has refused it.

        If the call is cancelled, the part was not handed over.
        """
        await self.room()
        size = size_of(part.lines)
        self._waiting.append(_Waiting(part, size, taken))
        self._size += size
        self._arrived.set()

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await self._arrived.wait()
            if self._size < BATCH_BYTES:
                await trio.sleep(GATHER_S)
            batch = self._next_batch()
            await self.deliver([waiting.part for waiting in batch])
            for waiting in batch:
                waiting.taken()
            self._size -= sum(waiting.size for waiting in batch)
            self._left.set()
            self._left = trio.Event()

    async def deliver(self, parts: Sequence[LogPart]) -> None:
        """Deliver `parts`, in smaller requests if the target has refused one of their size.

        Each request is repeated by itself, so that the target does not get the earlier ones again.
        """
        size, halves = sum(size_of(part.lines) for part in parts), _halves(parts)
        if halves is None or size <= self._most_bytes:
            count = sum(len(part.lines) for part in parts)
            try:
                await self._delivery.insist(partial(self._target.send, parts), count, divisible=halves is not None)
            except RequestTooLarge:
                self._most_bytes = size // 2
            else:
                return
        for half in halves or ():
            await self.deliver(half)

    def _next_batch(self) -> list[_Waiting]:
        batch: list[_Waiting] = []
        size = 0
        while self._waiting and size < BATCH_BYTES:
            batch.append(self._waiting.popleft())
            size += batch[-1].size
        if not self._waiting:
            self._arrived = trio.Event()
        return batch


def _halves(parts: Sequence[LogPart]) -> tuple[Sequence[LogPart], Sequence[LogPart]] | None:
    """None for a single line."""
    if len(parts) > 1:
        return parts[: len(parts) // 2], parts[len(parts) // 2 :]
    if len(parts[0].lines) > 1:
        first, second = parts[0].halves()
        return [first], [second]
    return None
