"""Tests the rate limiter's sliding window against a list of all request times."""

from hypothesis import given
from hypothesis import strategies as st

from api.http.sliding_window import SlidingWindowLimiter

WINDOW_S = 60.0


@given(limit=st.integers(1, 20), pauses_s=st.lists(st.floats(0, 30), max_size=200))
def test_requests_within_any_window_never_exceed_twice_the_limit(limit: int, pauses_s: list[float]) -> None:
    """The window assumes that earlier requests were evenly spread, so a real minute may contain more than the limit."""
    window, now_s, passed = SlidingWindowLimiter(limit, WINDOW_S), 1000.0, []
    for pause_s in pauses_s:
        now_s += pause_s
        budget = window.spend("k", now_s)
        if budget.allowed:
            passed.append(now_s)
        recent = [t for t in passed if t > now_s - WINDOW_S]
        assert len(recent) <= 2 * limit
        assert 0 <= budget.remaining < limit
        assert 0 < budget.reset_s <= WINDOW_S
        if not budget.allowed:
            assert budget.retry_after_s <= 2 * WINDOW_S


@given(limit=st.integers(1, 50), start_s=st.floats(0, 1000))
def test_a_request_after_retry_after_is_allowed(limit: int, start_s: float) -> None:
    window, now_s = SlidingWindowLimiter(limit, WINDOW_S), start_s
    while (budget := window.spend("k", now_s)).allowed:
        pass
    assert window.spend("k", now_s + budget.retry_after_s + 0.001).allowed


def test_the_memory_use_of_the_rate_limiter_is_bounded() -> None:
    window = SlidingWindowLimiter(1, WINDOW_S, max_keys=10)
    for i in range(1000):
        assert window.spend(str(i), 0.0).allowed
    assert not window.spend("999", 0.0).allowed
    assert window.spend("0", 0.0).allowed
