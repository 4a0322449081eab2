"""The simulation's clock and timers. Most of a simulated daemon's steps are sleeps, so these are made cheap."""

import heapq
import itertools
import math
from collections.abc import Callable

import trio
from trio.testing import MockClock

_LATE_S = 1e-9
"""Timers end a little late, as real ones do. Code that sleeps until `now > deadline` would otherwise spin for good."""


class Timers:
    """`clock` is for `trio.run`. Whenever it finds the loop idle, time jumps by `get_max_jump_s()` at most."""

    def __init__(self, get_max_jump_s: Callable[[], float]) -> None:
        self.now_s = 0.0
        self.clock = MockClock()
        self.clock.current_time = lambda: self.now_s  # type: ignore[method-assign]
        self.clock._autojump = self._jump  # type: ignore[method-assign]
        self._get_max_jump_s = get_max_jump_s
        self._numbers = itertools.count()
        self._deadlines: list[tuple[float, int]] = []
        self._sleepers: dict[int, trio.lowlevel.Task] = {}

    async def sleep(self, seconds: float) -> None:
        """As `trio.sleep` for a positive and finite time, without its cancel scope and its exception."""
        number = next(self._numbers)
        self._sleepers[number] = trio.lowlevel.current_task()
        heapq.heappush(self._deadlines, (self.now_s + seconds, number))

        def abort(_: object) -> trio.lowlevel.Abort:
            del self._sleepers[number]
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)
        # As with `trio.sleep`, a cancellation wins until the task runs. So a killed task that was held takes no step.
        await trio.lowlevel.checkpoint_if_cancelled()

    def _jump(self) -> None:
        deadlines, scopes = self._deadlines, trio._core._run.GLOBAL_RUN_CONTEXT.runner.deadlines
        while deadlines and deadlines[0][1] not in self._sleepers:
            heapq.heappop(deadlines)
        next_s = min(scopes.next_deadline(), deadlines[0][0] if deadlines else math.inf)
        if next_s == math.inf:
            return
        self.now_s += min(max(0.0, next_s - self.now_s), self._get_max_jump_s()) + _LATE_S
        scopes.expire(self.now_s)
        while deadlines and deadlines[0][0] <= self.now_s:
            if (task := self._sleepers.pop(heapq.heappop(deadlines)[1], None)) is not None:
                trio.lowlevel.reschedule(task)
