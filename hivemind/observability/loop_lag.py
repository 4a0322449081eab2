"""Measure how long individual task steps block the event loop, delaying all other tasks of the daemon."""

import math
import time

import trio
from msgspec import Struct

BUCKETS_S = (0.001, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5)
_CPU_READ_INTERVAL_S = 0.002


class LagReport(Struct, frozen=True):
    """Statistics about slow task steps on the event loop.

    `steps_over` counts the steps that took longer than each of BUCKETS_S. `longest_task` is the task with the longest
    step.

    `longest_cpu_s` is the highest CPU time of any step, of which up to 2 ms may belong to earlier steps. A long step
    with little CPU time means that the kernel was running another process.
    """

    longest_s: float
    longest_task: str
    longest_cpu_s: float
    longest_cpu_task: str
    steps_over: tuple[int, ...]


class LoopLagMonitor(trio.abc.Instrument):
    """A trio instrument that times every task step.

    It reads the clock once per step, and once before the loop waits for I/O. Reading the thread's CPU clock is a system
    call and ten times slower, so that happens only after long steps, and otherwise at most every 2 ms.

    Steps are counted only after `start_counting`. Before that, building the daemon's components blocks the loop, but no
    task is waiting.
    """

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = None
        self._began_s = math.inf
        self._longest_s = 0.0
        self._longest_task = ""
        self._cpu_s = 0.0
        self._cpu_read_at_s = -math.inf
        self._longest_cpu_s = 0.0
        self._longest_cpu_task = ""
        self._over = [0] * len(BUCKETS_S)
        self._counts = False

    def start_counting(self) -> None:
        """Start counting from the next step."""
        self._counts = True
        self._began_s = math.inf

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        now_s = time.perf_counter()
        if now_s - self._began_s > BUCKETS_S[0]:
            self._record_slow_step(now_s - self._began_s)
        self._began_s, self._task = now_s, task
        if now_s - self._cpu_read_at_s > _CPU_READ_INTERVAL_S:
            self._cpu_read_at_s = now_s
            self._cpu_s = time.thread_time()

    def before_io_wait(self, timeout: float) -> None:
        now_s = time.perf_counter()
        if now_s - self._began_s > BUCKETS_S[0]:
            self._record_slow_step(now_s - self._began_s)
        self._began_s, self._task = math.inf, None

    def _record_slow_step(self, step_s: float) -> None:
        """Record a slow step that `_task` has just finished."""
        if not self._counts or self._task is None:
            return
        for i, bound_s in enumerate(BUCKETS_S):
            if step_s > bound_s:
                self._over[i] += 1
        if step_s > self._longest_s:
            self._longest_s, self._longest_task = step_s, self._task.name
        cpu_s = min(step_s, time.thread_time() - self._cpu_s)
        if cpu_s > self._longest_cpu_s:
            self._longest_cpu_s, self._longest_cpu_task = cpu_s, self._task.name

    def get_lag_report(self) -> LagReport:
        return LagReport(
            longest_s=self._longest_s,
            longest_task=self._longest_task,
            longest_cpu_s=self._longest_cpu_s,
            longest_cpu_task=self._longest_cpu_task,
            steps_over=tuple(self._over),
        )
