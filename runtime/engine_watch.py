"""Watches the container engine: forwards its events, and detects when it stops and resumes responding."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping

import structlog
import trio

from consensus.model.node import ConditionKind
from runtime import labels
from runtime.agent_config import AgentConfig
from runtime.backoff import Backoff
from runtime.engine.base import Engine, EngineEvent
from runtime.engine.errors import EngineError, EngineUnavailable
from runtime.node.conditions import NodeConditions
from runtime.tasks.lifecycle import TaskLifecycle
from runtime.tasks.lifecycle_inputs import ContainerEvent, ProcessExited
from runtime.tasks.task_driver import TaskDriver

log = structlog.get_logger()

_SLOW_PING_S = 2.0


class EngineWatch:
    """Notifies the task lifecycles of the container engine's events and of its availability.

    Args:
        own: the labels of this node's containers.
        conditions: the node's conditions; ENGINE_UNAVAILABLE is set while the engine is not responding.

    Attributes:
        problem: the engine's error while it is not responding, otherwise None.
    """

    def __init__(self, engine: Engine, own: Mapping[str, str], config: AgentConfig, conditions: NodeConditions) -> None:
        self._engine = engine
        self._own = own
        self._config = config
        self._conditions = conditions
        self._doubted = trio.Event()
        self.problem: str | None = None

    def request_ping(self) -> None:
        """Request an immediate ping of the engine, because a request to it failed."""
        self._doubted.set()

    async def run(
        self,
        tasks: TaskDriver,
        list_containers: Callable[[], Awaitable[None]],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Run until cancelled. Calls `task_status.started` after the first attempt to connect.

        `list_containers` is called after each subscription to the engine's events, because earlier events may have been
        missed. It may raise EngineError.
        """
        backoff = Backoff(first_s=self._config.engine_retry_first_s, last_s=self._config.engine_retry_last_s)
        first = True
        while True:
            try:
                await self._ping(tasks)
                async with self._engine.events(self._own) as events:
                    await list_containers()
                    self._on_engine_reachable(tasks)
                    backoff.reset()
                    if first:
                        first = False
                        task_status.started()
                    await self._follow_events(tasks, events)
            except EngineUnavailable as error:
                await self._confirm_failure_with_ping(tasks, error)
            except EngineError as error:
                self._on_engine_unreachable(tasks, error)
            if first:
                first = False
                task_status.started()
            if self.problem is not None:
                _report_exited_containers(tasks, self._engine)
            await trio.sleep(backoff.next_delay_s())

    async def _follow_events(self, tasks: TaskDriver, events: AsyncIterator[EngineEvent]) -> None:
        """Feed the engine's events to the lifecycles until the event stream ends or the engine stops responding.

        A hung engine keeps its event stream open, so it is pinged regularly, and immediately after `request_ping` is
        called.

        Raises:
            EngineError: the engine is not responding.
        """
        problem: EngineError | None = None

        async def check() -> None:
            nonlocal problem
            while True:
                with trio.move_on_after(self._config.engine_ping_s):
                    await self._doubted.wait()
                self._doubted = trio.Event()
                try:
                    await self._ping(tasks)
                except EngineError as error:
                    problem = error
                    nursery.cancel_scope.cancel()
                else:
                    # The engine may have missed an exit, which an inspection reveals.
                    for lifecycle, engine_id in _list_ended_containers(tasks, self._engine):
                        tasks.send_if_lifecycle_current(lifecycle, ContainerEvent(engine_id, "die"))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(check)
            try:
                async for event in events:
                    _forward_engine_event(tasks, event)
                    # Hundreds of events may be queued, and processing them must not block the event loop.
                    await trio.lowlevel.checkpoint()
            except EngineError as error:
                problem = error
            nursery.cancel_scope.cancel()
        if problem is not None:
            raise problem

    async def _ping(self, tasks: TaskDriver) -> None:
        """Ping the engine, and report the containers that exit while it does not respond. Raises EngineError.

        systemd keeps the socket of a restarting engine open, so the ping may wait for the next engine and succeed.
        """
        problem: EngineError | None = None

        async def report_exits() -> None:
            while True:
                await trio.sleep(_SLOW_PING_S)
                _report_exited_containers(tasks, self._engine)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(report_exits)
            try:
                await self._engine.ping()
            except EngineError as error:
                problem = error
            nursery.cancel_scope.cancel()
        if problem is not None:
            raise problem

    async def _confirm_failure_with_ping(self, tasks: TaskDriver, error: EngineError) -> None:
        """Ping the engine before marking it unavailable, in case only one connection broke."""
        if self.problem is None:
            try:
                await self._ping(tasks)
            except EngineError as confirmation:
                error = confirmation
            else:
                return
        self._on_engine_unreachable(tasks, error)

    def _on_engine_reachable(self, tasks: TaskDriver) -> None:
        if self.problem is not None:
            log.info("engine_answers_again")
            self.problem = None
            self._conditions.clear(ConditionKind.ENGINE_UNAVAILABLE)
            tasks.on_engine_reachable()

    def _on_engine_unreachable(self, tasks: TaskDriver, error: EngineError) -> None:
        if self.problem is None:
            log.warning("engine_unavailable", reason=str(error))
            tasks.on_engine_unreachable(str(error))
        self.problem = str(error)
        self._conditions.set(ConditionKind.ENGINE_UNAVAILABLE, str(error))


def _list_ended_containers(tasks: TaskDriver, engine: Engine) -> list[tuple[TaskLifecycle, str]]:
    """Return the lifecycles whose container was last seen running but has ended, each with the container's id."""
    return [
        (lifecycle, container.engine_id)
        for lifecycle in tasks
        if (container := lifecycle.container)
        and container.status == "running"
        and engine.has_container_ended(container)
    ]


def _report_exited_containers(tasks: TaskDriver, engine: Engine) -> None:
    """Detect containers that have exited while the engine is unresponsive, so that they stop getting requests."""
    for lifecycle, _ in _list_ended_containers(tasks, engine):
        tasks.send_if_lifecycle_current(lifecycle, ProcessExited())


def _forward_engine_event(tasks: TaskDriver, event: EngineEvent) -> None:
    task_id = event.labels.get(labels.TASK)
    if task_id is not None and task_id in tasks:
        tasks.send_to_lifecycle(task_id, ContainerEvent(event.engine_id, event.action))
