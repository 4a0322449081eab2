"""Runs a task for each member of a set that changes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Mapping
from typing import TypeVar

import trio

from runtime.supervision.restarts import keep_running

Key = TypeVar("Key", bound=Hashable)
Work = Callable[[], Awaitable[None]]


class Workers:
    """Tasks in `nursery`, one for each key.

    An unexpected error is reported as the failure of its unit, and starts that work again. Work that returns is done:
    it starts again only if its key leaves the set and comes back.
    """

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._scopes: dict[Hashable, trio.CancelScope] = {}

    def update(self, wanted: Mapping[Key, tuple[str, Work]]) -> None:
        """Cancel the tasks whose keys are not wanted, and start those of new keys. Values are the unit and the work."""
        for key in self._scopes.keys() - wanted.keys():
            self._scopes.pop(key).cancel()
        for key, (unit, work) in wanted.items():
            if key not in self._scopes:
                self._scopes[key] = trio.CancelScope()
                self._nursery.start_soon(_run, self._scopes[key], unit, work)


async def _run(scope: trio.CancelScope, unit: str, work: Work) -> None:
    with scope:
        await keep_running(unit, work)
