"""The time of a history on real hosts."""

import os
import time

import trio

PACE = float(os.environ.get("HIVEMIND_HISTORY_PACE", 2))
"""Real seconds per second of a history. It stretches pauses, migrations, progress deadlines and the checks' limits."""


class PacedClock(trio.abc.Clock):
    """Starts at 0, like the simulation's clock."""

    def __init__(self) -> None:
        self.start_clock()

    def start_clock(self) -> None:
        self.began_at, self._began_s = time.time(), time.monotonic()

    def current_time(self) -> float:
        return (time.monotonic() - self._began_s) / PACE

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return (deadline - self.current_time()) * PACE
