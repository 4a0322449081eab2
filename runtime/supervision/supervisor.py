"""Starts the parts of the daemon, and starts each one again after an unexpected error."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from inspect import signature

import trio
from msgspec import Struct

from runtime.supervision.containment import current_part
from runtime.supervision.failures import Failures
from runtime.supervision.restarts import StartSignal, keep_running


class Part(Struct, frozen=True):
    """A task that the daemon runs for as long as it lives.

    Attributes:
        name: for alerts and metrics, in lower case with hyphens.
        run: does the work, and must be able to run again after an error at any point. If it has a `task_status`
            parameter, the next part starts only after this one has reported its start, or has failed.
        optional: whether safe mode leaves the part out.
        outbound: whether it acts outside the cluster, so that a restore rehearsal leaves it out.
    """

    name: str
    run: Callable[..., Awaitable[object]]
    optional: bool = True
    outbound: bool = False


class Supervisor:
    """Runs parts in `nursery`, and records their errors in `failures`. `safe_mode` leaves out the optional ones."""

    def __init__(self, nursery: trio.Nursery, failures: Failures, *, safe_mode: bool = False) -> None:
        self._nursery = nursery
        self._failures = failures
        self._safe_mode = safe_mode

    async def start(self, parts: Iterable[Part]) -> None:
        """Start the parts in order."""
        for part in parts:
            if not (part.optional and self._safe_mode):
                started = trio.Event()
                self._nursery.start_soon(self._supervise, part, started, name=part.name)
                await started.wait()

    async def _supervise(self, part: Part, started: trio.Event) -> None:
        current_part.set(self._failures.open_part(part.name))

        async def attempt() -> None:
            try:
                await self._run(part, started)
            except Exception:
                # Whatever ended the part, its next run does not know which lasting errors this one has recorded, so
                # they must expire. `keep_running` records this error and starts the part again.
                self._failures.release(part.name)
                raise
            finally:
                started.set()

        await keep_running("", attempt)

    async def _run(self, part: Part, started: trio.Event) -> None:
        if "task_status" in signature(part.run).parameters:
            await part.run(task_status=StartSignal(started.set))
        else:
            started.set()
            await part.run()
