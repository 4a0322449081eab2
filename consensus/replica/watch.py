"""Waits for changes of the replica, without polling.

A reader only learns that there is a newer State, and compares it with the one that it saw before. So a slow reader
skips the States in between, and delays nothing.
"""

from __future__ import annotations

import trio


class Watch:
    """The index of the last applied entry. Tasks can wait until it changes."""

    def __init__(self) -> None:
        self.index = 0
        self._moved = trio.Event()

    def advance(self, index: int) -> None:
        self.index = max(self.index, index)
        if self._moved.statistics().tasks_waiting:
            self._moved.set()
            self._moved = trio.Event()

    async def wait_past(self, after: int) -> int:
        """Return the applied index as soon as it is greater than `after`."""
        while self.index <= after:
            await self._moved.wait()
        return self.index

    async def wait_for(self, index: int) -> None:
        """Return as soon as the entry `index` is applied."""
        await self.wait_past(index - 1)
