"""Computes replicas' CPU usage in cores for the autoscaler, from readings of their CPU counters. No I/O."""

from collections.abc import Iterable, Mapping, Set

from msgspec import Struct

from runtime.engine.base import CpuTime

WINDOW_S = 15.0
"""The window over which usage is averaged, as in Kubernetes' metrics server."""
MAX_READING_AGE_S = 15.0
"""Maximum age of a task's latest reading. Older readings are ignored."""
MIN_SAMPLE_SPAN_S = 0.5
"""The minimum time between two readings that are compared, because the counters advance in ticks."""


class _CpuCounterReading(Struct, frozen=True):
    heard_s: float
    time: CpuTime


class CpuUsageHistory:
    """The recent CPU counter readings of each task.

    `now_s` parameters are event loop time. The times inside the readings come from the clocks of their nodes.
    """

    def __init__(self) -> None:
        self._readings: dict[str, list[_CpuCounterReading]] = {}

    def add_readings(self, times: Mapping[str, CpuTime], now_s: float) -> None:
        """Add readings, by task id."""
        for task_id, time in times.items():
            known = self._readings.setdefault(task_id, [])
            # The counter of a restarted container begins at 0, and a node's clock may be set back.
            if known and (time.cpu_s < known[-1].time.cpu_s or time.at_s < known[-1].time.at_s):
                known.clear()
            if not known or time.at_s > known[-1].time.at_s:
                known.append(_CpuCounterReading(now_s, time))
            while len(known) > 2 and known[1].heard_s <= now_s - WINDOW_S:
                del known[0]

    def compute_cores_by_task(self, task_ids: Iterable[str], now_s: float) -> dict[str, float]:
        """Return each task's recent usage in cores. Tasks without enough readings are omitted.

        All tasks are averaged over the same period. Otherwise work that moves from one task to another would count
        twice.
        """
        known = {task_id: self._readings.get(task_id, []) for task_id in task_ids}
        known = {
            task_id: readings
            for task_id, readings in known.items()
            if readings
            and now_s - readings[-1].heard_s <= MAX_READING_AGE_S
            and _compute_mean_cores(readings, 0.0) is not None
        }
        since_s = max((readings[0].heard_s for readings in known.values()), default=0.0)
        rates = {task_id: _compute_mean_cores(readings, since_s) for task_id, readings in known.items()}
        return {task_id: rate for task_id, rate in rates.items() if rate is not None}

    def keep_only(self, task_ids: Set[str]) -> None:
        """Drop the readings of all other tasks."""
        self._readings = {task_id: known for task_id, known in self._readings.items() if task_id in task_ids}


def _compute_mean_cores(readings: list[_CpuCounterReading], since_s: float) -> float | None:
    """Return the mean usage in cores since `since_s`, or None if the readings are too close together."""
    first = next((reading.time for reading in readings if reading.heard_s >= since_s), None)
    last = readings[-1].time
    if first is None or last.at_s - first.at_s < MIN_SAMPLE_SPAN_S:
        return None
    return (last.cpu_s - first.cpu_s) / (last.at_s - first.at_s)
