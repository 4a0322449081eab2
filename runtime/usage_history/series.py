"""A compact time series of one container's resource usage, or of one app's requests. Does no I/O."""

import math
from array import array
from collections.abc import Sequence

METRIC_COUNT = 5
"""The number of metrics per container: CPU, memory, bytes received and sent, and connections. See
`runtime.usage_history.usage.Usage`.
"""
CPU, MEMORY = 0, 1
REQUEST_METRIC_COUNT = 3
"""The number of request metrics: requests, errors and response time. See `runtime.usage_history.usage.Usage`."""
NONE = math.nan
Sample = Sequence[float]
"""One value for each metric, or `NONE` where unknown."""


class Series:
    """Samples for consecutive time slots (sampling intervals), beginning at slot `start`."""

    __slots__ = ("figures", "start")

    def __init__(self, start: int, figures: Sequence[array[float]] | None = None, *, count: int = METRIC_COUNT) -> None:
        """Create a series from the arrays in `figures`, or an empty series with `count` metrics."""
        self.start = start
        self.figures = figures or tuple(array("f") for _ in range(count))

    @property
    def end(self) -> int:
        """The slot after the last sample."""
        return self.start + len(self.figures[0])

    def put(self, slot: int, sample: Sample) -> None:
        """Append the sample for `slot`, filling any gap with `NONE`. A slot before `end` is ignored."""
        gap = slot - self.end
        if gap < 0:
            return
        for figure, value in zip(self.figures, sample, strict=True):
            if gap:
                figure.extend([NONE] * gap)
            figure.append(value)

    def drop_before(self, slot: int) -> None:
        count = min(slot, self.end) - self.start
        if count > 0:
            for figure in self.figures:
                del figure[:count]
            self.start += count
