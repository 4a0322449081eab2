"""Lets tasks wait for changes of the replicated state, without polling.

A reader learns only that there is a newer `State`, and compares it with the one that it saw before. So a slow reader
skips intermediate states and blocks nothing. A reader that is interested in only a few log entries should use
`wait_until`.
"""

from collections.abc import Callable

import trio


class AppliedIndexWatch:
    """The index of the last applied entry, on which tasks can wait."""

    def __init__(self) -> None:
        self.index = 0
        self._moved = trio.Event()
        self._conditions: dict[trio.Event, Callable[[], object]] = {}

    def advance(self, index: int) -> None:
        self.index = max(self.index, index)
        if self._moved.statistics().tasks_waiting:
            self._moved.set()
            self._moved = trio.Event()
        met = []
        for woken, condition in self._conditions.items():
            try:
                if condition():
                    met.append(woken)
            except Exception:
                # Wake the waiting task, which evaluates the condition again and so raises the error itself.
                met.append(woken)
        for woken in met:
            del self._conditions[woken]
            woken.set()

    async def wait_past_index(self, after: int) -> int:
        """Return the applied index as soon as it is greater than `after`."""
        while self.index <= after:
            await self._moved.wait()
        return self.index

    async def wait_for(self, index: int) -> None:
        """Return as soon as the entry `index` is applied."""
        await self.wait_past_index(index - 1)

    async def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait until `condition` returns a true value. Its exceptions propagate to the caller.

        The condition is evaluated after each entry without waking the task, which would cost fifty times as much. So it
        must be quick and free of side effects.
        """
        while not condition():
            woken = trio.Event()
            self._conditions[woken] = condition
            try:
                await woken.wait()
            finally:
                self._conditions.pop(woken, None)
