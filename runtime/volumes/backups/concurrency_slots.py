"""Limits how many backups, verifications and restores a node runs concurrently, to bound their memory use."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import trio

_BYTES_PER_SLOT = 2 << 30
_MAX_SLOTS = 4


def compute_slot_count(memory_bytes: int) -> int:
    """Return the number of regular slots for a machine. An upload to S3 takes about 60 MiB, and a read less."""
    return min(_MAX_SLOTS, max(1, memory_bytes // _BYTES_PER_SLOT))


class BackupSlots:
    """A concurrency limit with `count` regular slots, and as many spare slots for work that has waited too long.

    The spare slots keep a hanging target or one large volume from blocking all other work.
    """

    def __init__(self, count: int) -> None:
        self._regular = trio.Semaphore(count)
        self._all = trio.Semaphore(2 * count)

    @asynccontextmanager
    async def hold_slot(self, patience_s: float) -> AsyncIterator[None]:
        """Hold a slot for the block. If no regular slot is free within `patience_s`, use a spare one."""
        async with AsyncExitStack() as stack:
            with trio.move_on_after(patience_s):
                await stack.enter_async_context(self._regular)
            async with self._all:
                yield
