"""Limits how many backups, verifications and restores a node works on at a time, and with that their memory."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import trio

_BYTES_PER_SLOT = 2 << 30
_MOST_SLOTS = 4


def count_slots(memory_bytes: int) -> int:
    """Return the regular slots of a machine. An upload to S3 takes about 60 MiB, and a read less."""
    return min(_MOST_SLOTS, max(1, memory_bytes // _BYTES_PER_SLOT))


class Slots:
    """`count` regular slots, and as many spare ones for work that has waited too long.

    So a target that hangs, or one large volume, does not hold up all the others.
    """

    def __init__(self, count: int) -> None:
        self._regular = trio.Semaphore(count)
        self._all = trio.Semaphore(2 * count)

    @asynccontextmanager
    async def take(self, patience_s: float) -> AsyncIterator[None]:
        """Hold a slot. After `patience_s` without a regular one, a spare one will do."""
        async with AsyncExitStack() as stack:
            with trio.move_on_after(patience_s):
                await stack.enter_async_context(self._regular)
            async with self._all:
                yield
