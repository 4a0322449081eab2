"""Merges the logs of all containers of an app or a job run, labelling each line with its container's name."""

import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.containers.log_cursor import MissingLog, MissingLogNotice
from api.containers.log_reader import LogReader
from consensus.model.job_run import Run
from consensus.model.node import NodeStatus
from consensus.model.task import DesiredState, Task, TaskState, TaskStatus
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.container_access import ContainerGone, EngineTrouble, GatewayError, LogLine, LogSearch, NodeUnreachable

MAX_CONCURRENT_LOGS = 64
"""Maximum number of container logs that are read concurrently. The others wait until one of these ends."""
RETRY_S = 2.0
"""The delay before a followed log that was interrupted is opened again."""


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


def list_logged_tasks(state: State, owner: str) -> list[Task]:
    """Return the tasks of an app or job, and the job's attempts whose containers were left on a lost node."""
    runs = state.list_runs(owner) if owner in state.jobs else ()
    return [*state.list_app_tasks(owner), *(task for run in runs for task in _list_lost_attempts(run))]


def _list_lost_attempts(run: Run) -> list[Task]:
    return [
        Task(
            id=each.task_id,
            app=run.owner,
            slot=each.slot,
            revision=run.revision,
            generation=1,
            created_at_s=run.created_at_s,
            run=run.id,
            node_id=each.node_id,
            status=TaskStatus(state=TaskState.LOST),
        )
        for each in run.lost_attempts
    ]


def make_app_log_source(name: str) -> LogSource:
    return LogSource(
        lambda state: list_logged_tasks(state, name), lambda state: name not in state.apps and name not in state.jobs
    )


def make_run_log_source(run: Run) -> LogSource:
    def over(state: State) -> bool:
        present = state.runs.get(run.id)
        return present is None or present.status.finished

    return LogSource(
        lambda state: [*state.list_run_tasks(run), *_list_lost_attempts(state.runs.get(run.id, run))], over
    )


@asynccontextmanager
async def merge_logs(
    fsm: StateMachine,
    containers: LogReader,
    source: LogSource,
    query: LogQuery,
    *,
    now_s: float,
    former: Sequence[Task] = (),
    notices: Sequence[LogLine] = (),
) -> AsyncIterator[AsyncIterator[list[LogLine]]]:
    """Stream the log lines of all containers, in order of arrival.

    With `follow`, containers that are created later are included. If a log cannot be read, for example because its node
    does not respond, a `MissingLogNotice` reports that.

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


class _ReadProgress(Struct):
    """How far one container's log has been read.

    Attributes:
        last_s: the time of the last line that was sent.
        skips_history: whether the lines from before the request have been dealt with, although none was sent.
        is_interrupted: whether the last read failed because the node or its engine did not respond.
        is_reported: whether a notice was sent since the last line.
    """

    last_s: float | None = None
    was_opened: bool = False
    skips_history: bool = False
    is_interrupted: bool = False
    is_reported: bool = False


class _MergedLogReader:
    def __init__(
        self,
        fsm: StateMachine,
        containers: LogReader,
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
        name = self._query.container
        return not name or any(side.name == name for side in self._fsm.state.resolve_task_spec(task).side_containers)

    async def _read_task_log(self, task: Task, query: LogQuery, send: trio.MemorySendChannel[list[LogLine]]) -> None:
        """Read the log of `task`. With `follow`, resume when the container restarts or its node responds again."""
        progress = _ReadProgress()
        with suppress(trio.BrokenResourceError):  # The client has disconnected.
            await self._read_until_log_ends(task, query, send, progress)
            while query.follow and (task_now := await self._wait_for_more_lines(task, query, progress)) is not None:
                task = task_now
                await self._resume(task, query, send, progress)

    async def _wait_for_more_lines(self, seen: Task, query: LogQuery, progress: _ReadProgress) -> Task | None:
        """Wait until the log may have more lines. Return the task's current record, or None if no lines can follow."""
        if progress.is_interrupted:
            if self._source.over(self._fsm.state):
                return None
            # The cluster may replace the task meanwhile, but its node retains the log when it returns.
            await trio.sleep(RETRY_S)
            return seen
        # The log of a running container also ends when its node's daemon stops, which changes no record.
        is_running = seen.status.state is TaskState.RUNNING and query.until_s is None
        with trio.move_on_after(RETRY_S if is_running else math.inf):
            return await self._wait_for_task_change(seen)
        return seen

    async def _wait_for_task_change(self, seen: Task) -> Task | None:
        """Wait until the task's record differs from `seen`, and return it, or None if no more lines can follow."""
        while True:
            index, state = self._fsm.watch.index, self._fsm.state
            task = state.tasks.get(seen.id)
            if task is None or task.node_id is None or task.status.final or self._source.over(state):
                return None
            if task is not seen:
                return task
            await self._fsm.watch.wait_past_index(index)

    async def _resume(
        self, task: Task, query: LogQuery, send: trio.MemorySendChannel[list[LogLine]], progress: _ReadProgress
    ) -> None:
        """Read the lines that the client lacks. `tail` limits only the lines from before the request."""
        if query.tail and not progress.was_opened and progress.is_interrupted:
            history = replace(query, follow=False, until_s=min(self._now_s, query.until_s or math.inf))
            await self._read_until_log_ends(task, history, send, progress)
            if progress.is_interrupted:
                return
            progress.skips_history = True
        since_s = query.since_s
        if progress.last_s is not None:
            since_s = progress.last_s
        elif query.tail == 0 or progress.skips_history:
            since_s = max(since_s or 0.0, self._now_s)
        await self._read_until_log_ends(task, replace(query, tail=None, since_s=since_s), send, progress)

    async def _read_until_log_ends(
        self, task: Task, query: LogQuery, send: trio.MemorySendChannel[list[LogLine]], progress: _ReadProgress
    ) -> None:
        """Send the container's lines after `progress`, and update it. A failure is reported once per outage."""
        after_s = progress.last_s
        source = task.id if task.id in self._former else task.name
        try:
            async with (
                self._limiter,
                self._containers.logs(
                    self._require_member_node(task),
                    tail=query.tail,
                    since_s=query.since_s,
                    until_s=query.until_s,
                    follow=query.follow,
                    search=query.search,
                    container=query.container,
                ) as lines,
            ):
                progress.was_opened, progress.is_interrupted = True, False
                async for batch in lines:
                    named = [
                        LogLine(line.stream, line.timestamp_s, line.text, source)
                        for line in batch
                        if after_s is None or line.timestamp_s > after_s
                    ]
                    if named:
                        progress.last_s, progress.is_reported = named[-1].timestamp_s, False
                        await send.send(named)
        except GatewayError as error:
            progress.is_interrupted = isinstance(error, NodeUnreachable | EngineTrouble)
            if progress.is_reported or (isinstance(error, ContainerGone) and self._is_absence_expected(task, progress)):
                return
            progress.is_reported = True
            missing = MissingLog(container_id=task.id, node_id=task.node_id or "", message=str(error))
            text = f"cannot read the log of this container: {error}".encode()
            await send.send([MissingLogNotice("stderr", self._now_s, text, source, missing, progress.is_interrupted)])

    def _require_member_node(self, task: Task) -> Task:
        """Return `task`, or raise ContainerGone if its node was removed from the cluster."""
        node = self._fsm.state.nodes.get(task.node_id or "")
        if node is None or node.status is NodeStatus.LEFT:
            raise ContainerGone(f"node {task.node_id} was removed")
        return task

    def _is_absence_expected(self, task: Task, progress: _ReadProgress) -> bool:
        """Return whether a container that its node does not have is no loss: not created yet, or removed on request."""
        current = self._fsm.state.tasks.get(task.id)
        if progress.last_s is not None:
            return True
        if current is None:
            return not task.run
        return current.desired_state is DesiredState.REMOVED or current.status.state is TaskState.STARTING
