"""A clock for tests within one process: only the time in which all tasks wait counts.

The machine may stop the whole process for seconds, or run it at a quarter of its speed. By the real clock, timeouts of
tasks would then pass although the other side, a task of the same process, had no chance to answer.
"""

import time
from typing import Any

import trio

STEP_S = 0.002
"""How much a turn of the event loop counts at most, without its wait for events."""


class SteadyClock(trio.abc.Clock):
    """Real time while the event loop waits, and at most `STEP_S` for everything between two readings."""

    def __init__(self) -> None:
        self._time_s = 0.0
        self._read_at_s = 0.0
        self._wait_s = 0.0
        """How long the event loop is about to wait at most."""

    def start_clock(self) -> None:
        self._read_at_s = time.perf_counter()

    def current_time(self) -> float:
        now_s = time.perf_counter()
        self._time_s += min(now_s - self._read_at_s, self._wait_s + STEP_S)
        self._read_at_s, self._wait_s = now_s, 0.0
        return self._time_s

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Called by trio just before it waits, and only if no task can run."""
        self._wait_s = max(0.0, deadline - self.current_time())
        return self._wait_s


def run_steadily(*args: Any, clock: trio.abc.Clock | None = None, **options: Any) -> Any:
    """As `trio.run`, with a SteadyClock unless the test has a clock of its own."""
    return trio.run(*args, clock=clock or SteadyClock(), **options)
