"""Polls a condition with a deadline, and reports the last value if the deadline passes."""

import time
from collections.abc import Awaitable, Callable

import trio

MAX_POLL_S = 0.05
"""Parallel runs raise this, because 20 requests per second take a tenth of a core. Benchmarks need the precision."""
PAUSE_SHARE = 0.0
"""The least pause of `wait_until`, as a share of the time that it has waited. Simulations raise it, because a request
costs them more than a pause does."""


class WaitTimeout(AssertionError):
    """The deadline has passed. The message contains the last value or error."""


def wait_until[T](
    predicate: Callable[[], T],
    timeout_s: float,
    what: str | Callable[[], str] = "the condition",
    *,
    poll_s: float | None = None,
    errors: tuple[type[Exception], ...] = (),
) -> T:
    """Call `predicate` until it returns a true value, and return that value.

    `what` is for the message of the error; a function is called for it.
    Exceptions in `errors` count as "not yet", such as a refused connection while a daemon starts; others are raised.
    Raises WaitTimeout after `timeout_s`.

    By default the pause grows up to `MAX_POLL_S`. Pass `poll_s` to catch a brief state, or if `predicate` checks
    an invariant.
    """
    began_s = time.monotonic()
    deadline_s = began_s + timeout_s
    while True:
        # Read first: the process may stand still between the two, and the condition be met meanwhile.
        is_over = time.monotonic() >= deadline_s
        last: object
        try:
            value = predicate()
            if value:
                return value
            last = value
        except errors as error:
            last = error
        if is_over:
            text = what if isinstance(what, str) else what()
            raise WaitTimeout(f"timed out after {timeout_s} s waiting for {text}; last: {last!r}")
        waited_s = time.monotonic() - began_s
        pause_s = min(max(0.05, waited_s / 8), MAX_POLL_S) if poll_s is None else poll_s
        time.sleep(max(pause_s, PAUSE_SHARE * waited_s))


async def wait_until_async[T](
    predicate: Callable[[], Awaitable[T]],
    timeout_s: float,
    what: str = "the condition",
    *,
    poll_s: float = 0.05,
    errors: tuple[type[Exception], ...] = (),
) -> T:
    """Like `wait_until` for async tests. It uses trio's clock, so it also works with a MockClock."""
    deadline_s = trio.current_time() + timeout_s
    while True:
        is_over = trio.current_time() >= deadline_s
        last: object
        try:
            value = await predicate()
            if value:
                return value
            last = value
        except errors as error:
            last = error
        if is_over:
            raise WaitTimeout(f"timed out after {timeout_s} s waiting for {what}; last: {last!r}")
        await trio.sleep(poll_s)
