"""Runs one supervised background task for each key of a changing set."""

from collections.abc import Awaitable, Callable, Hashable, Mapping

import trio

from runtime.supervision.restarts import run_with_restarts

Work = Callable[[], Awaitable[None]]


class KeyedTaskSet:
    """A set of tasks in `nursery`, one for each key.

    After an unexpected error, the failure is reported and the task is restarted. A task that returns is finished: it
    runs again only if its key is removed and added back.
    """

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._scopes: dict[Hashable, trio.CancelScope] = {}

    def update[Key: Hashable](self, wanted: Mapping[Key, tuple[str, Work]]) -> None:
        """Start tasks for new keys in `wanted`, and cancel the tasks of keys that are gone.

        Each value is the unit name for error reports and the function to run.
        """
        for key in self._scopes.keys() - wanted.keys():
            self._scopes.pop(key).cancel()
        for key, (unit, work) in wanted.items():
            if key not in self._scopes:
                self._scopes[key] = trio.CancelScope()
                self._nursery.start_soon(_run, self._scopes[key], unit, work)


async def _run(scope: trio.CancelScope, unit: str, work: Work) -> None:
    with scope:
        await run_with_restarts(unit, work)
