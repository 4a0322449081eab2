"""Timers that make the orchestrator re-examine an app or job at a set time, such as a job's next run."""

import heapq
from collections.abc import Iterable


class Timers:
    """A set of named timers, each with one due time in Unix seconds."""

    def __init__(self) -> None:
        self._at_s: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []

    def set_timer(self, name: str, at_s: float) -> None:
        """Set or replace the timer for `name`. A time of infinity removes it."""
        if at_s == float("inf"):
            self._at_s.pop(name, None)
        elif self._at_s.get(name) != at_s:
            self._at_s[name] = at_s
            heapq.heappush(self._heap, (at_s, name))

    def list_due(self, wall_s: float) -> Iterable[str]:
        """Return the names whose timers have expired. They stay due until `set_timer` sets a new time."""
        if self.next_s > wall_s:
            return ()
        return [name for name, at_s in self._at_s.items() if at_s <= wall_s]

    @property
    def next_s(self) -> float:
        """The earliest due time, or infinity if there are no timers."""
        # Entries that `set_timer` replaced stay in the heap until they reach the top.
        while self._heap and self._at_s.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else float("inf")
