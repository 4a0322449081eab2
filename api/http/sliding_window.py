"""A sliding-window rate limiter. Pure: callers pass in the time.

Each key has two counters, one for the current fixed window and one for the previous. The previous counter is weighted
by its overlap with the sliding window. A key therefore needs only a few bytes, and no burst can slip through at a
window boundary.
"""

import math
from collections import OrderedDict

from msgspec import Struct

MAX_KEYS = 10_000
# Dividing Unix time by the window length has an error of about 1e-8 windows. Multiplied by the count, that stays far
# below this tolerance.
_ROUNDING = 1e-3


class RateLimitBudget(Struct, frozen=True):
    """The remaining rate limit allowance after a request.

    Attributes:
        reset_s: seconds until the current window ends.
        retry_after_s: seconds until a refused request would be allowed; 0 if the request was allowed.
    """

    limit: int
    remaining: int
    reset_s: float
    retry_after_s: float

    @property
    def allowed(self) -> bool:
        return self.retry_after_s == 0


class _WindowCounter(Struct):
    window: int
    count: int = 0
    before: int = 0


class SlidingWindowLimiter:
    """A limiter that allows `limit` requests per key in any `window_s`. It tracks the `max_keys` most recent keys."""

    def __init__(self, limit: int, window_s: float, *, max_keys: int = MAX_KEYS) -> None:
        self.limit = limit
        self._window_s = window_s
        self._max_keys = max_keys
        self._counters: OrderedDict[str, _WindowCounter] = OrderedDict()

    def spend(self, key: str, now_s: float, *, cost: int = 1) -> RateLimitBudget:
        """Count a request for `key` with weight `cost`, and return the remaining budget.

        A refused request is not counted. A `cost` of 0 is always allowed.
        """
        counter = self._get_counter(key, now_s)
        passed = now_s / self._window_s - counter.window
        used = counter.count + counter.before * (1 - passed)
        reset_s = (1 - passed) * self._window_s
        if cost and used + cost > self.limit + _ROUNDING:
            return RateLimitBudget(self.limit, 0, reset_s, self._compute_retry_after_s(counter, passed, cost))
        counter.count += cost
        return RateLimitBudget(self.limit, max(0, math.floor(self.limit - used - cost)), reset_s, 0.0)

    def refund(self, key: str, cost: int) -> None:
        """Undo a request for `key` that `spend` counted, unless the counter has been reset since."""
        if (counter := self._counters.get(key)) is not None:
            counter.count = max(0, counter.count - cost)

    def _get_counter(self, key: str, now_s: float) -> _WindowCounter:
        window = math.floor(now_s / self._window_s)
        counter = self._counters.get(key)
        if counter is None:
            counter = self._counters[key] = _WindowCounter(window)
            if len(self._counters) > self._max_keys:
                self._counters.popitem(last=False)
        elif counter.window != window:
            counter.before = counter.count if counter.window == window - 1 else 0
            counter.window, counter.count = window, 0
        self._counters.move_to_end(key)
        return counter

    def _compute_retry_after_s(self, counter: _WindowCounter, passed: float, cost: int) -> float:
        if counter.count + cost > self.limit:
            # Wait for the next window, and then until enough of this window's count has slid out.
            expired = 1 - (self.limit - cost) / max(counter.count, 1)
            return (1 - passed + max(0.0, expired)) * self._window_s
        needed = 1 - (self.limit - cost - counter.count) / max(counter.before, 1)
        return max(0.001, needed - passed) * self._window_s
