"""Tests the client's retry policy: when to retry, on which server, and after what delay."""

import random

import pytest

from hivemind.client.failover import LONGEST_PAUSE_S, Attempts, Failure, Servers

REFUSED, BROKEN, BUSY = Failure.REFUSED, Failure.BROKEN, Failure.BUSY


def _make_attempts(servers: int = 1, retry_for_s: float = 10.0) -> Attempts:
    return Attempts(servers, retry_for_s, random.Random(1))


def test_servers_are_tried_in_rotation() -> None:
    servers = Servers(["http://a:1/", "http://b:1/api", "http://a:1"])
    assert servers.urls == ("http://a:1", "http://b:1")
    servers.leave("http://a:1")
    servers.leave("http://a:1")  # another request failed at the same server
    assert servers.current == "http://b:1"
    servers.leave("http://b:1")
    assert servers.current == "http://a:1"


def test_at_least_one_server_is_required() -> None:
    with pytest.raises(ValueError, match="at least one server"):
        Servers([])


def test_a_server_that_was_never_reachable_is_not_retried() -> None:
    attempts = _make_attempts(servers=3)
    assert [attempts.pause_s(REFUSED, 0.0) for _ in range(3)] == [0.0, 0.0, None]


def test_a_previously_reachable_server_is_retried() -> None:
    """It may be restarting: broken first, then refused."""
    attempts = _make_attempts()
    assert attempts.pause_s(BROKEN, 0.0) is not None
    assert attempts.pause_s(REFUSED, 1.0) is not None
    assert attempts.pause_s(REFUSED, 10.0) is None


def test_the_other_servers_are_tried_before_any_backoff() -> None:
    attempts = _make_attempts(servers=3)
    assert [attempts.pause_s(BROKEN, 0.0) for _ in range(2)] == [0.0, 0.0]
    assert attempts.pause_s(BROKEN, 0.0) not in (0.0, None)


def test_the_retry_timeout_starts_at_the_first_failure() -> None:
    attempts = _make_attempts(retry_for_s=5.0)
    assert attempts.pause_s(BUSY, 100.0) is not None
    assert attempts.pause_s(BUSY, 104.0) is not None
    assert attempts.pause_s(BUSY, 105.0) is None


def test_retries_can_be_disabled() -> None:
    assert _make_attempts(retry_for_s=0.0).pause_s(BUSY, 0.0) is None


def test_retry_after_is_respected() -> None:
    assert _make_attempts().pause_s(BUSY, 0.0, retry_after_s=3.0) == 3.0
    assert _make_attempts().pause_s(BUSY, 0.0, retry_after_s=60.0) is None


def test_backoff_grows_and_is_bounded() -> None:
    attempts = _make_attempts(retry_for_s=1e6)
    pauses = [attempts.pause_s(BUSY, 0.0) or 0.0 for _ in range(30)]
    assert max(pauses) <= LONGEST_PAUSE_S
    assert pauses[0] <= 0.1 < max(pauses[10:])


@pytest.mark.parametrize("second", [BROKEN, BUSY])
def test_a_slow_server_does_not_cost_the_next_one_its_attempt(second: Failure) -> None:
    attempts = _make_attempts(servers=3)
    assert attempts.pause_s(BUSY, 0.0) is not None
    assert attempts.pause_s(second, 30.0) is not None
    assert attempts.pause_s(BUSY, 31.0) is None
