"""Merges the logs of all containers of an app or a job run, labelling each line with its container's name."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.containers.log_cursor import InsertedLogNotice
from consensus.model.job_run import Run
from consensus.model.task import Task, TaskState
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.container_access import ContainerGone, GatewayError, LogLine, LogSearch
from runtime.container_gateway.client import ContainerGateway

MAX_CONCURRENT_LOGS = 64
"""Maximum number of container logs that are read concurrently. The others wait until one of these ends."""


class LogQuery(Struct, frozen=True, kw_only=True):
    """The options for reading logs; see `ContainerGateway.logs`. `tail` applies to each container separately.

    If `container` is set, only the init containers or sidecars with that name are read.
    """

    tail: int | None
    since_s: float | None
    until_s: float | None
    follow: bool
    search: LogSearch | None = None
    container: str = ""


class LogSource(Struct, frozen=True):
    """Selects the containers whose logs are read.

    Attributes:
        tasks: returns the tasks of the app or run in a given state.
        over: returns whether the app is deleted or the run has finished, in which case no more tasks will be created.
    """

    tasks: Callable[[State], list[Task]]
    over: Callable[[State], bool]

    def list_tasks_with_logs(self, state: State) -> list[Task]:
        """Return the tasks that have a log, because a node has started them."""
        return [
            task for task in self.tasks(state) if task.node_id is not None and task.status.state >= TaskState.STARTING
        ]


def make_app_log_source(name: str) -> LogSource:
    return LogSource(
        lambda state: state.list_app_tasks(name), lambda state: name not in state.apps and name not in state.jobs
    )


def make_run_log_source(run: Run) -> LogSource:
    def over(state: State) -> bool:
        present = state.runs.get(run.id)
        return present is None or present.status.finished

    return LogSource(lambda state: state.list_run_tasks(run), over)


@asynccontextmanager
async def merge_logs(
    fsm: StateMachine,
    containers: ContainerGateway,
    source: LogSource,
    query: LogQuery,
    *,
    now_s: float,
    former: Sequence[Task] = (),
    notices: Sequence[LogLine] = (),
) -> AsyncIterator[AsyncIterator[list[LogLine]]]:
    """Stream the log lines of all containers, in order of arrival.

    With `follow`, containers that are created later are included. If a log cannot be read, for example because its node
    does not respond, a line reports that.

    `former` lists removed containers to include. Their lines are labelled with the container's ID, because other
    containers now have their names. `notices` are lines to send first.
    """
    send, receive = trio.open_memory_channel[list[LogLine]](0)
    reader = _MergedLogReader(fsm, containers, source, query, now_s, former)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reader.run, send, list(notices))
        async with receive:
            yield receive
        nursery.cancel_scope.cancel()


class _MergedLogReader:
    def __init__(
        self,
        fsm: StateMachine,
        containers: ContainerGateway,
        source: LogSource,
        query: LogQuery,
        now_s: float,
        former: Sequence[Task],
    ) -> None:
        self._fsm = fsm
        self._containers = containers
        self._source = source
        self._query = query
        self._now_s = now_s
        self._former = {task.id: task for task in former if query.container in ("", *task.containers)}
        self._limiter = trio.CapacityLimiter(MAX_CONCURRENT_LOGS)

    async def run(self, send: trio.MemorySendChannel[list[LogLine]], notices: list[LogLine]) -> None:
        known: set[str] = set()
        async with send, trio.open_nursery() as nursery:
            if notices:
                await send.send(notices)
            for task in self._former.values():
                nursery.start_soon(self._read_task_log, task, replace(self._query, follow=False), send)
            while True:
                index = self._fsm.watch.index
                readable = [
                    task
                    for task in self._source.list_tasks_with_logs(self._fsm.state)
                    if self._has_requested_container(task)
                ]
                over = self._source.over(self._fsm.state)
                for task in readable:
                    if task.id not in known:
                        # `tail` limits only the history: a container that starts later is read from its first line.
                        query = self._query if not known or not self._query.follow else replace(self._query, tail=None)
                        nursery.start_soon(self._read_task_log, task, query, send)
                known |= {task.id for task in readable}
                if not self._query.follow or over:
                    break
                await self._fsm.watch.wait_past_index(index)

    def _has_requested_container(self, task: Task) -> bool:
        name, spec = self._query.container, self._fsm.state.resolve_task_spec(task)
        return not name or any(side.name == name for side in spec.side_containers)

    async def _read_task_log(self, task: Task, query: LogQuery, send: trio.MemorySendChannel[list[LogLine]]) -> None:
        """Read the log of `task`. With `follow`, resume each time the container starts or restarts."""
        async with self._limiter:
            with suppress(trio.BrokenResourceError):  # The client has disconnected.
                last_s = await self._read_until_log_ends(task, query, send)
                while query.follow and (task_now := await self._wait_for_task_change(task)) is not None:
                    task = task_now
                    last_s = await self._read_until_log_ends(task, query, send, after_s=last_s)

    async def _wait_for_task_change(self, seen: Task) -> Task | None:
        """Wait until the task's record differs from `seen`, and return it, or None if no more lines can follow."""
        while True:
            index, state = self._fsm.watch.index, self._fsm.state
            task = state.tasks.get(seen.id)
            if task is None or task.status.final or self._source.over(state):
                return None
            if task is not seen:
                return task
            await self._fsm.watch.wait_past_index(index)

    async def _read_until_log_ends(
        self, task: Task, query: LogQuery, send: trio.MemorySendChannel[list[LogLine]], *, after_s: float | None = None
    ) -> float | None:
        """Read until the container's log ends. Return the time of the last line, or `after_s` if there was none."""
        if after_s is not None:
            query = replace(query, tail=None, since_s=after_s)
        last_s = after_s
        source = task.id if task.id in self._former else task.name
        try:
            async with self._containers.logs(
                task,
                tail=query.tail,
                since_s=query.since_s,
                until_s=query.until_s,
                follow=query.follow,
                search=query.search,
                container=query.container,
            ) as lines:
                async for batch in lines:
                    named = [
                        LogLine(line.stream, line.timestamp_s, line.text, source)
                        for line in batch
                        if after_s is None or line.timestamp_s > after_s
                    ]
                    if named:
                        last_s = named[-1].timestamp_s
                        await send.send(named)
        except GatewayError as error:
            if last_s is not None and isinstance(error, ContainerGone):
                return last_s  # its log was read before the container was removed
            notice = InsertedLogNotice(
                "stderr", self._now_s, f"cannot read the log of this container: {error}".encode(), source=source
            )
            await send.send([notice])
        return last_s
