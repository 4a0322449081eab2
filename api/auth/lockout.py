"""Throttles password guessing: after several failures, the required wait doubles with each further failure.

Failures are counted per user and address, per address, and per user across all addresses. The per-user rule starts
later and has shorter waits, so that an attacker cannot lock a user out for long. Each node counts separately. This
module does no I/O; callers pass in the time.
"""

from collections import OrderedDict
from collections.abc import Iterator

from msgspec import Struct

from consensus.clock_steps import TOLERANCE_S

MAX_KEYS = 10_000
FAILURE_TTL_S = 900.0


class _BackoffRule(Struct, frozen=True):
    """A backoff rule. After `free` failures, the wait starts at 1 s, and then doubles up to `longest_s`."""

    free: int
    longest_s: float


_AT_ADDRESS = _BackoffRule(5, 300.0)
_ADDRESS = _BackoffRule(20, 300.0)
_USER = _BackoffRule(50, 30.0)


class _LoginFailureCount(Struct):
    count: int
    last_s: float
    until_s: float


class LoginThrottle:
    """Counts login failures, keeping only the `MAX_KEYS` users and addresses that failed most recently."""

    def __init__(self) -> None:
        self._failures: OrderedDict[str, _LoginFailureCount] = OrderedDict()

    def get_remaining_wait_s(self, username: str, address: str, now_s: float) -> float:
        """Return the seconds until the next attempt is allowed, or 0 if it is allowed now."""
        waits = (
            known.until_s - now_s
            for key, rule in _list_counter_keys(username, address)
            # Ignore longer waits, which date from before the clock was set back.
            if (known := self._failures.get(key)) is not None and known.until_s <= now_s + rule.longest_s + TOLERANCE_S
        )
        return max(0.0, *waits, 0.0)

    def record_login_failure(self, username: str, address: str, now_s: float) -> None:
        for key, rule in _list_counter_keys(username, address):
            known = self._failures.get(key)
            if known is None or known.last_s < now_s - FAILURE_TTL_S:
                known = self._failures[key] = _LoginFailureCount(0, now_s, now_s)
            known.count += 1
            known.last_s = now_s
            if known.count >= rule.free:
                known.until_s = now_s + min(rule.longest_s, 2.0 ** min(known.count - rule.free, 16))
            self._failures.move_to_end(key)
        while len(self._failures) > MAX_KEYS:
            self._failures.popitem(last=False)

    def record_login_success(self, username: str, address: str) -> None:
        """Record a successful login, resetting only the count for this user at this address.

        Otherwise an attacker could log in to their own account to get more attempts at other accounts.
        """
        self._failures.pop(_make_user_address_key(username, address), None)


def _make_user_address_key(username: str, address: str) -> str:
    return f"{username}@{address}"


def _list_counter_keys(username: str, address: str) -> Iterator[tuple[str, _BackoffRule]]:
    yield _make_user_address_key(username, address), _AT_ADDRESS
    yield f"@{address}", _ADDRESS
    yield f"{username}@", _USER
