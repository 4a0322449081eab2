"""Decides whether a proxy route is healthy, from probes and from the responses to visitors. Does no I/O.

Either source alone can detect a failure: a broken front page may be masked by static files that load, and a broken path
may not be the probed one. A failure counts as persistent after about half a minute, which is longer than a failover
takes.
"""

from collections import deque

from msgspec import Struct

BUCKET_S = 15.0
"""The interval over which responses to visitors are aggregated. The usage history shares the same counter reads."""
PERSISTENT_AFTER_S = 28.0
"""How long probes must fail before the failure counts as persistent."""
RECHECK_S = 4.0
"""Probe interval from a route's first failure until the failure counts as persistent."""
SLOW_S = 5.0
_BUCKETS = 3
_BAD_SHARE, _GOOD_SHARE = 0.2, 0.1
_MIN_ERRORS = 8
"""Minimum errors across all buckets, so that a crawler that hits a broken link on a quiet site raises no alert."""
_MIN_SUSPECT_ERRORS = 3
_NOT_IMPLEMENTED = 501
"""This status means that the app is working but does not implement GET."""


class ProbeResult(Struct, frozen=True):
    """The result of one of the node's own health probes. `status` is 0 on timeout. Times use trio's clock."""

    status: int
    began_s: float
    ended_s: float

    @property
    def is_error(self) -> bool:
        return self.status >= 500 and self.status != _NOT_IMPLEMENTED

    @property
    def is_slow(self) -> bool:
        return not self.is_error and (not self.status or self.ended_s - self.began_s >= SLOW_S)


class RouteFailure(Struct, frozen=True):
    """A diagnosed failure of a route.

    It records the reason, whether the route is merely slow, and whether the failure is persistent.
    """

    reason: str
    is_slow: bool = False
    is_lasting: bool = False


class RouteHealthTracker:
    """Tracks the health of one route on one node from its recent responses.

    Attributes:
        has_worked: whether the route has ever responded successfully.
        verdict: the current failure, or None if healthy. The message of a persistent failure stays unchanged until the
            failure ends, because each change costs a Raft log entry.
    """

    def __init__(self, *, has_worked: bool = False, verdict: RouteFailure | None = None) -> None:
        """Start from the state that an earlier daemon reported. The next probe confirms or clears it."""
        self.has_worked = has_worked
        self.verdict = verdict
        self._of_probes = verdict
        self._of_visitors: RouteFailure | None = None
        self._failing_since_s: float | None = None
        self._buckets: deque[tuple[int, int]] = deque(maxlen=_BUCKETS)
        """The response count and error count of each recent bucket."""
        self._open = 0, 0

    def reset(self) -> None:
        """Forget all responses."""
        self.has_worked, self._open = False, (0, 0)
        self.verdict = self._of_probes = self._of_visitors = self._failing_since_s = None
        self._buckets.clear()

    def record_probe(self, probe: ProbeResult) -> None:
        if not (probe.is_error or probe.is_slow):
            self.has_worked, self._failing_since_s, self._of_probes = True, None, None
        elif self._of_probes is None or not self._of_probes.is_lasting:
            if self._failing_since_s is None:
                self._failing_since_s = probe.began_s
            is_lasting = probe.ended_s - self._failing_since_s >= PERSISTENT_AFTER_S
            self._of_probes = RouteFailure(_describe_failed_probe(probe), probe.is_slow, is_lasting)
        self._update_verdict()

    def record_responses(self, responses: int, errors: int, *, ends_bucket: bool) -> None:
        """Record the responses to visitors since the last call, of which `errors` had a 5xx status."""
        if not (responses or self._of_visitors or self._open[0] or self._buckets):
            return
        self.has_worked |= errors < _GOOD_SHARE * responses
        self._open = self._open[0] + responses, self._open[1] + errors
        if ends_bucket:
            self._buckets.append(self._open)
            self._open = 0, 0
        self._of_visitors = self._evaluate_responses()
        if not any(count for count, _ in self._buckets):
            self._buckets.clear()
        self._update_verdict()

    def _evaluate_responses(self) -> RouteFailure | None:
        buckets, known = list(self._buckets), self._of_visitors
        if known is not None and known.is_lasting:
            responses, errors = _sum_buckets(buckets[-1:])
            return known if errors and errors >= _GOOD_SHARE * responses else None
        responses, errors = _sum_buckets(buckets)
        if len(buckets) == _BUCKETS and errors >= _MIN_ERRORS and all(map(_has_high_error_rate, buckets)):
            return RouteFailure(f"{errors} of {responses} requests got a status 5xx", is_lasting=True)
        recent = _sum_buckets([*buckets[-1:], self._open])
        return (
            RouteFailure("requests get a status 5xx")
            if recent[1] >= _MIN_SUSPECT_ERRORS and _has_high_error_rate(recent)
            else None
        )

    def _update_verdict(self) -> None:
        found = [each for each in (self._of_visitors, self._of_probes) if each is not None]
        worst = max(found, key=lambda each: (each.is_lasting, not each.is_slow), default=None)
        known = self.verdict
        if known is None or worst is None or (known.is_lasting, known.is_slow) != (worst.is_lasting, worst.is_slow):
            self.verdict = worst


def _describe_failed_probe(probe: ProbeResult) -> str:
    if probe.is_error:
        return f"the node's own requests get the status {probe.status}"
    took_s = probe.ended_s - probe.began_s
    return f"the node's own requests {'take' if probe.status else 'get no response within'} {took_s:.0f} s"


def _sum_buckets(buckets: list[tuple[int, int]]) -> tuple[int, int]:
    return sum(count for count, _ in buckets), sum(errors for _, errors in buckets)


def _has_high_error_rate(bucket: tuple[int, int]) -> bool:
    return bucket[1] > 0 and bucket[1] >= _BAD_SHARE * bucket[0]
