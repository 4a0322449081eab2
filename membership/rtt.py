"""Round-trip time statistics of direct probes: per-member averages, a late-ack threshold and a histogram."""

from bisect import bisect_left

GAIN = 1 / 8
DEVIATION_GAIN = 1 / 4
DEVIATIONS = 4
"""Number of deviations above the mean at which an ack counts as late (RFC 6298 §2).

`GAIN` and `DEVIATION_GAIN` are the weights of a new sample in the mean and in the deviation.
"""

SAMPLES_BEFORE_USUAL = 8
"""Minimum number of samples before `usual_s` is available."""

BUCKETS_S = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0)
"""The upper bounds of the histogram. One more bucket counts longer round trips."""


class RoundTrips:
    """Round-trip time statistics of this member's probes."""

    def __init__(self) -> None:
        self._smoothed_s: dict[str, float] = {}
        self._mean_s = 0.0
        self._deviation_s = 0.0
        self._samples = 0
        self.sum_s = 0.0
        self.buckets = [0] * (len(BUCKETS_S) + 1)
        """The number of samples up to each bound in BUCKETS_S, not cumulative."""

    def add(self, name: str, rtt_s: float) -> None:
        """Add a sample."""
        before_s = self._smoothed_s.get(name)
        self._smoothed_s[name] = rtt_s if before_s is None else before_s + GAIN * (rtt_s - before_s)
        self.sum_s += rtt_s
        self.buckets[bisect_left(BUCKETS_S, rtt_s)] += 1
        self._samples += 1
        if self._samples == 1:
            self._mean_s, self._deviation_s = rtt_s, rtt_s / 2
        else:
            self._deviation_s += DEVIATION_GAIN * (abs(rtt_s - self._mean_s) - self._deviation_s)
            self._mean_s += GAIN * (rtt_s - self._mean_s)

    def get(self, name: str) -> float | None:
        """Return a member's smoothed round-trip time in seconds, or None before the first sample."""
        return self._smoothed_s.get(name)

    @property
    def usual_s(self) -> float | None:
        """The time after which an ack is unusually late; None while there are too few samples.

        It is the same for all members. Distant members increase the deviation, and therefore this threshold.
        """
        if self._samples < SAMPLES_BEFORE_USUAL:
            return None
        return self._mean_s + DEVIATIONS * self._deviation_s

    def forget(self, name: str) -> None:
        """Drop the statistics of a departed member."""
        self._smoothed_s.pop(name, None)
