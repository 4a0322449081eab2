"""Synchronisation primitives that let tasks wait for Raft progress without polling."""

import heapq
import itertools
import math
from collections.abc import Callable

import trio


class WaitableCounter:
    """An increasing counter on which tasks can wait for a target value."""

    def __init__(self) -> None:
        self.value = 0
        self._waiting: list[tuple[int, int, trio.Event]] = []
        self._order = itertools.count()

    def advance(self, value: int) -> None:
        """Set the counter, and wake the tasks whose target it has reached."""
        self.value = value
        while self._waiting and self._waiting[0][0] <= value:
            heapq.heappop(self._waiting)[2].set()

    async def wait(self, value: int) -> None:
        """Return once the number is at least `value`."""
        if self.value >= value:
            await trio.lowlevel.checkpoint()
            return
        event = trio.Event()
        heapq.heappush(self._waiting, (value, next(self._order), event))
        await event.wait()


class InterruptibleSleep:
    """An interruptible sleep for one task: other code can end it or bring its deadline forward."""

    def __init__(self) -> None:
        self._rung = trio.Event()
        self._scope = trio.CancelScope()

    def interrupt(self) -> None:
        """End the current sleep, or the next one if the task is awake."""
        self._rung.set()

    def wake_by(self, deadline_s: float) -> None:
        """End the current sleep no later than `deadline_s`, on trio's clock."""
        if deadline_s < self._scope.deadline:
            self._scope.deadline = deadline_s

    async def sleep(self, longest_s: float) -> None:
        """Sleep for at most `longest_s`."""
        with trio.CancelScope(deadline=trio.current_time() + longest_s) as self._scope:
            await self._rung.wait()
            self._rung = trio.Event()


class Deadlines:
    """A heap of timeouts, each of which sets an event. Most events are set elsewhere before they time out."""

    def __init__(self) -> None:
        self._waiting: list[tuple[float, int, trio.Event]] = []
        self._order = itertools.count()

    def add(self, deadline_s: float, over: trio.Event) -> None:
        """Register the event `over` to be set by `expire` at `deadline_s`, on trio's clock."""
        while self._waiting and self._waiting[0][2].is_set():
            heapq.heappop(self._waiting)
        heapq.heappush(self._waiting, (deadline_s, next(self._order), over))

    def expire(self) -> float:
        """Set the events whose deadline has passed. Returns the seconds until the next deadline."""
        now_s = trio.current_time()
        while self._waiting and (self._waiting[0][2].is_set() or self._waiting[0][0] <= now_s):
            heapq.heappop(self._waiting)[2].set()
        return self._waiting[0][0] - now_s if self._waiting else math.inf


class ConditionWaiters:
    """Tasks waiting for predicates, which are re-evaluated after every Raft tick."""

    def __init__(self) -> None:
        self._waiting: dict[trio.Event, Callable[[], bool]] = {}

    def wake_satisfied_waiters(self) -> None:
        for event, is_met in self._waiting.items():
            if is_met():
                event.set()

    async def wait(self, is_met: Callable[[], bool]) -> None:
        """Return once `is_met()` is true."""
        event = trio.Event()
        self._waiting[event] = is_met
        try:
            if is_met():
                await trio.lowlevel.checkpoint()
                return
            await event.wait()
        finally:
            del self._waiting[event]
