"""Starts the daemon's components, and restarts each one after an unexpected error."""

from collections.abc import Awaitable, Callable, Iterable
from inspect import signature

import trio
from msgspec import Struct

from runtime.supervision.error_boundary import current_component
from runtime.supervision.failures import FailureTracker
from runtime.supervision.restarts import ReusableTaskStatus, run_with_restarts


class Component(Struct, frozen=True):
    """A component: a supervised task that runs for the daemon's whole lifetime.

    Attributes:
        name: used in alerts and metrics; lower case with hyphens.
        run: does the work, and must be safe to call again after an error at any point. If it has a `task_status`
            parameter, the next component starts only after this one has started or failed.
        optional: whether the component is skipped in safe mode.
        outbound: whether the component acts on systems outside the cluster, and so is skipped in a recovery dry run.
    """

    name: str
    run: Callable[..., Awaitable[object]]
    optional: bool = True
    outbound: bool = False


class Supervisor:
    """Runs components in `nursery`, and records their errors in `failures`. `safe_mode` skips the optional ones."""

    def __init__(self, nursery: trio.Nursery, failures: FailureTracker, *, safe_mode: bool = False) -> None:
        self._nursery = nursery
        self._failures = failures
        self._safe_mode = safe_mode

    async def start(self, parts: Iterable[Component]) -> None:
        """Start the components in order."""
        for part in parts:
            if not (part.optional and self._safe_mode):
                started = trio.Event()
                self._nursery.start_soon(self._supervise, part, started, name=part.name)
                await started.wait()

    async def _supervise(self, part: Component, started: trio.Event) -> None:
        current_component.set(self._failures.make_component_sink(part.name))

        async def attempt() -> None:
            try:
                await self._run(part, started)
            except Exception:
                # The component's next run does not know which persistent errors this run recorded, so let them expire.
                # `run_with_restarts` records this error and restarts the component.
                self._failures.let_persistent_errors_expire(part.name)
                raise
            finally:
                started.set()

        await run_with_restarts("", attempt)

    async def _run(self, part: Component, started: trio.Event) -> None:
        if "task_status" in signature(part.run).parameters:
            await part.run(task_status=ReusableTaskStatus(started.set))
        else:
            started.set()
            await part.run()
