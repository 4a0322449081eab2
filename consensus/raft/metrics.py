"""Metrics of one Raft node."""

from bisect import bisect_left

from msgspec import Struct

LATENCY_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)


class Histogram:
    """A latency histogram with the bounds `LATENCY_BUCKETS_S`, plus an overflow bucket."""

    def __init__(self) -> None:
        self._counts = [0] * (len(LATENCY_BUCKETS_S) + 1)
        self._sum_s = 0.0

    def add(self, latency_s: float) -> None:
        self._counts[bisect_left(LATENCY_BUCKETS_S, latency_s)] += 1
        self._sum_s += latency_s

    def freeze(self) -> HistogramSnapshot:
        return HistogramSnapshot(tuple(self._counts), self._sum_s)


class HistogramSnapshot(Struct, frozen=True):
    """A snapshot of a `Histogram`. The counts are not cumulative."""

    counts: tuple[int, ...]
    sum_s: float


class RaftMetrics(Struct, frozen=True, kw_only=True):
    """A node's counters and sizes at one moment."""

    elections: int
    """Number of elections that this node has started."""
    proposals: int
    proposals_failed: int
    commit_latency: HistogramSnapshot
    """Time from proposing an entry to applying it, measured at the leader."""
    sync_latency: HistogramSnapshot
    """The duration of a flush: writes and fdatasync."""
    journal_bytes: int
    journal_entries: int
    journal_segments: int
    snapshot_index: int
    snapshot_bytes: int
    snapshot_write_s: float
    follower_lag_entries: dict[str, int]
    """How many committed entries each follower lacks. Empty unless this node is the leader."""
    storage_full: bool
