"""A clock that skips idle time, for tests of code that hands short calls to worker threads."""

from collections.abc import Callable
from typing import Any

import pytest
import trio
from trio.testing import MockClock


def clock_without_threads(monkeypatch: pytest.MonkeyPatch) -> MockClock:
    """Return an autojumping clock, and make `trio.to_thread.run_sync` call its function in the event loop.

    Trio counts a task that waits for a thread as idle, so the clock would jump while the thread works.
    """

    async def without_thread(function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", without_thread)
    return MockClock(autojump_threshold=0)
