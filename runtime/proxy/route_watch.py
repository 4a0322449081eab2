"""Decides from probes and from visitors' responses whether a route works. Pure.

Either may find a trouble alone: a broken front page may hide among static files that load, and a broken path is not the
one that is probed. A trouble is lasting after about half a minute, which is longer than a fail-over takes.
"""

from __future__ import annotations

from collections import deque

from msgspec import Struct

BUCKET_S = 15.0
"""The interval over which visitors' responses are added up. The history of usage shares its readings."""
LASTING_S = 28.0
"""How long probes must fail."""
RECHECK_S = 4.0
"""How often a route is probed from its first failure until that is lasting."""
SLOW_S = 5.0
_BUCKETS = 3
_BAD_SHARE, _GOOD_SHARE = 0.2, 0.1
_FEWEST_ERRORS = 8
"""In all buckets together: a crawler that finds a broken link on a quiet site wakes nobody."""
_FEWEST_SUSPECT_ERRORS = 3
_NOT_IMPLEMENTED = 501
"""Says that the app works, and has no GET."""


class Probe(Struct, frozen=True):
    """The result of a request of the node itself. `status` is 0 if none came in time. Times are by trio's clock."""

    status: int
    began_s: float
    ended_s: float

    @property
    def is_error(self) -> bool:
        return self.status >= 500 and self.status != _NOT_IMPLEMENTED

    @property
    def is_slow(self) -> bool:
        return not self.is_error and (not self.status or self.ended_s - self.began_s >= SLOW_S)


class Verdict(Struct, frozen=True):
    """What is wrong with a route. The fields are those of a `Trouble`."""

    reason: str
    is_slow: bool = False
    is_lasting: bool = False


class RouteWatch:
    """The recent responses of one route on one node.

    Attributes:
        has_worked: whether a response was ever good.
        verdict: None while all is well. A lasting one keeps its words until it ends, since each change is a log entry.
    """

    def __init__(self, *, has_worked: bool = False, verdict: Verdict | None = None) -> None:
        """Begin with what an earlier daemon has reported, which the next probe confirms or ends."""
        self.has_worked = has_worked
        self.verdict = verdict
        self._of_probes = verdict
        self._of_visitors: Verdict | None = None
        self._failing_since_s: float | None = None
        self._buckets: deque[tuple[int, int]] = deque(maxlen=_BUCKETS)
        """The numbers of responses and of errors."""
        self._open = 0, 0

    def reset(self) -> None:
        """Forget all responses."""
        self.has_worked, self._open = False, (0, 0)
        self.verdict = self._of_probes = self._of_visitors = self._failing_since_s = None
        self._buckets.clear()

    def note_probe(self, probe: Probe) -> None:
        if not (probe.is_error or probe.is_slow):
            self.has_worked, self._failing_since_s, self._of_probes = True, None, None
        elif self._of_probes is None or not self._of_probes.is_lasting:
            if self._failing_since_s is None:
                self._failing_since_s = probe.began_s
            is_lasting = probe.ended_s - self._failing_since_s >= LASTING_S
            self._of_probes = Verdict(_describe_probe(probe), probe.is_slow, is_lasting)
        self._conclude()

    def note_visitors(self, responses: int, errors: int, *, ends_bucket: bool) -> None:
        """Add the responses since the last call, of which `errors` had a status 5xx."""
        if not (responses or self._of_visitors or self._open[0] or self._buckets):
            return
        self.has_worked |= errors < _GOOD_SHARE * responses
        self._open = self._open[0] + responses, self._open[1] + errors
        if ends_bucket:
            self._buckets.append(self._open)
            self._open = 0, 0
        self._of_visitors = self._judge_visitors()
        if not any(count for count, _ in self._buckets):
            self._buckets.clear()
        self._conclude()

    def _judge_visitors(self) -> Verdict | None:
        buckets, known = list(self._buckets), self._of_visitors
        if known is not None and known.is_lasting:
            responses, errors = _add_up(buckets[-1:])
            return known if errors and errors >= _GOOD_SHARE * responses else None
        responses, errors = _add_up(buckets)
        if len(buckets) == _BUCKETS and errors >= _FEWEST_ERRORS and all(map(_is_bad, buckets)):
            return Verdict(f"{errors} of {responses} requests got a status 5xx", is_lasting=True)
        recent = _add_up([*buckets[-1:], self._open])
        return Verdict("requests get a status 5xx") if recent[1] >= _FEWEST_SUSPECT_ERRORS and _is_bad(recent) else None

    def _conclude(self) -> None:
        found = [each for each in (self._of_visitors, self._of_probes) if each is not None]
        worst = max(found, key=lambda each: (each.is_lasting, not each.is_slow), default=None)
        known = self.verdict
        if known is None or worst is None or (known.is_lasting, known.is_slow) != (worst.is_lasting, worst.is_slow):
            self.verdict = worst


def _describe_probe(probe: Probe) -> str:
    if probe.is_error:
        return f"the node's own requests get the status {probe.status}"
    took_s = probe.ended_s - probe.began_s
    return f"the node's own requests {'take' if probe.status else 'get no response within'} {took_s:.0f} s"


def _add_up(buckets: list[tuple[int, int]]) -> tuple[int, int]:
    return sum(count for count, _ in buckets), sum(errors for _, errors in buckets)


def _is_bad(bucket: tuple[int, int]) -> bool:
    return bucket[1] > 0 and bucket[1] >= _BAD_SHARE * bucket[0]
