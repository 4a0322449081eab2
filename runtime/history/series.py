"""The samples of one container, or of the requests of one app, in a compact form. Pure."""

from __future__ import annotations

import math
from array import array
from collections.abc import Sequence

FIGURES = 5
"""CPU, memory, bytes received and sent, and connections: see `runtime.history.usage.Usage`."""
CPU, MEMORY = 0, 1
REQUEST_FIGURES = 3
"""Requests, errors and time to response, as in the same Struct."""
NONE = math.nan
Sample = Sequence[float]
"""One value for each figure. NONE: unknown."""


class Series:
    """Samples at successive slots of time, from `start` on."""

    __slots__ = ("figures", "start")

    def __init__(self, start: int, figures: Sequence[array[float]] | None = None, *, count: int = FIGURES) -> None:
        """An empty series has `count` figures."""
        self.start = start
        self.figures = figures or tuple(array("f") for _ in range(count))

    @property
    def end(self) -> int:
        """The slot after the last sample."""
        return self.start + len(self.figures[0])

    def put(self, slot: int, sample: Sample) -> None:
        """Add the sample of a slot that is not before `end`; others are ignored."""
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
