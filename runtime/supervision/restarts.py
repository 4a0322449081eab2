"""Restarts long-running work, with backoff, after an unexpected error."""

from collections.abc import Awaitable, Callable
from typing import Any

import trio

from runtime.backoff import Backoff
from runtime.supervision.error_boundary import current_component, report_error

FIRST_PAUSE_S = 0.5
LAST_PAUSE_S = 30.0
"""The maximum backoff.

It is shorter than `failures.QUIET_S`, so that the alert for work that keeps failing is not resolved between attempts.
"""


async def run_with_restarts(unit: str, run: Callable[[], Awaitable[object]]) -> None:
    """Call `run` until it returns normally. Report each error as a failure of `unit`, and retry with backoff.

    A unit that is cancelled, because its object was changed or deleted, no longer counts as failing.
    """
    pauses, has_failed = Backoff(first_s=FIRST_PAUSE_S, last_s=LAST_PAUSE_S), False
    try:
        while True:
            started_s = trio.current_time()
            try:
                await run()
            except Exception as error:
                report_error(unit, error)
            else:
                return
            has_failed = True
            if trio.current_time() - started_s > LAST_PAUSE_S:
                pauses.reset()
            await trio.sleep(pauses.next_delay_s())
    except trio.Cancelled:
        if has_failed and (part := current_component.get()) is not None:
            part.clear(unit)
        raise


class ReusableTaskStatus(trio.TaskStatus[Any]):
    """A `task_status` that calls a function. Unlike the one from `Nursery.start`, every attempt can reuse it."""

    def __init__(self, on_start: Callable[[], None]) -> None:
        self._on_start = on_start

    def started(self, value: Any = None) -> None:
        self._on_start()
