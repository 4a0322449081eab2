"""The retry policy for transient backup store errors: retry for minutes, unless a caller is waiting."""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import structlog
import trio

from runtime.stores.store import StoreError

log = structlog.get_logger()

RETRY_S = 600.0
_MAX_PAUSE_S = 20.0
_fails_fast = ContextVar("fails_fast", default=False)


class StoreUnavailable(StoreError):
    """The store is unreachable, overloaded or failing, so the same request may succeed later."""


class ReadFailed(StoreUnavailable):
    """A download failed with a server error. If that persists for one object, the object is damaged."""


def are_retries_limited() -> bool:
    """Return whether the current task is inside a `limit_retries_to_seconds` block."""
    return _fails_fast.get()


@contextmanager
def limit_retries_to_seconds() -> Iterator[None]:
    """Limit retries to a few seconds, in this block and in the tasks that it starts."""
    token = _fails_fast.set(True)
    try:
        yield
    finally:
        _fails_fast.reset(token)


@contextmanager
def ignore_rejected_write(path: str) -> Iterator[None]:
    """Log and ignore the failure of an optional write to `path` that a full or locked store rejects.

    StoreUnavailable is still raised.
    """
    try:
        yield
    except StoreUnavailable:
        raise
    except StoreError as error:
        log.info("backup_write_refused", path=path, reason=str(error))


class Backoff:
    """Exponential backoff between the attempts of one request."""

    def __init__(self) -> None:
        self._deadline_s: float | None = None
        self._pause_s = 1.0

    async def sleep_or_raise(self, error: StoreError) -> None:
        """Sleep before the next attempt, or raise `error` if the request should not be retried."""
        if self._deadline_s is None:
            self._deadline_s = trio.current_time() + RETRY_S
        if not isinstance(error, StoreUnavailable) or _fails_fast.get() or trio.current_time() >= self._deadline_s:
            raise error
        log.info("backup_store_retried", reason=str(error))
        await trio.sleep(self._pause_s * random.uniform(0.5, 1))
        self._pause_s = min(2 * self._pause_s, _MAX_PAUSE_S)
