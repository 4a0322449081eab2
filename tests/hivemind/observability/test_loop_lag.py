"""Tests the measurement of event loop lag."""

import pytest
import trio

from hivemind.observability import loop_lag
from hivemind.observability.loop_lag import BUCKETS_S, LoopLagMonitor


class Clocks:
    """Stands for the module `time`. Only `hold` takes time, and no step takes CPU time."""

    now_s = 100.0

    def perf_counter(self) -> float:
        return self.now_s

    def thread_time(self) -> float:
        return 1.0

    async def hold(self, seconds: float) -> None:
        """Holds the loop for one step of this length."""
        await trio.lowlevel.checkpoint()
        self.now_s += seconds
        await trio.lowlevel.checkpoint()


@pytest.fixture
def clocks(monkeypatch: pytest.MonkeyPatch) -> Clocks:
    clocks = Clocks()
    monkeypatch.setattr(loop_lag, "time", clocks)
    return clocks


def test_loop_steps_are_measured_after_begin_and_the_longest_is_reported(clocks: Clocks) -> None:
    lag = LoopLagMonitor()

    async def main() -> None:
        await clocks.hold(0.15)
        lag.start_counting()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(clocks.hold, 0.03)

    trio.run(main, instruments=[lag])
    report = lag.get_lag_report()
    assert report.longest_s == pytest.approx(0.03)
    assert report.longest_task.endswith("hold")
    assert report.steps_over == tuple(int(bound_s < 0.03) for bound_s in BUCKETS_S)
    assert report.longest_cpu_s == 0, "a step that waits for the kernel takes no CPU time"


def test_the_report_is_empty_before_begin(clocks: Clocks) -> None:
    lag = LoopLagMonitor()
    trio.run(clocks.hold, 0.02, instruments=[lag])
    assert lag.get_lag_report().longest_s == 0
    assert lag.get_lag_report().longest_task == ""
