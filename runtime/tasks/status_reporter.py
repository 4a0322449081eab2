"""Reports task status changes to the cluster in batches, sending only the latest status of each task."""

import math
from collections.abc import Callable, Mapping

import trio
from msgspec.structs import replace

from consensus.commands import ReportTasks, TaskReport
from consensus.log.feature_levels import FIELDS_SINCE, FINDINGS
from consensus.model.task import NETWORK_HOLDER, TaskState, TaskStatus
from consensus.model.task_wait_reasons import AwaitsWriter
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine

MAX_BATCH = 100
"""The maximum number of tasks per Raft log entry. Each node applies a report in 75 µs, so a full batch takes 8 ms."""
_RETRY_S = 1.0
_STARTING = (TaskState.PREPARING, TaskState.STARTING)


class StatusReporter:
    """Queues task statuses and sends them to the cluster. `put` and `queue_removal` never block; `run` sends.

    A status waits `batch_s` for others, because each log entry costs every node time. Two kinds of status are less
    urgent, and wait for `progress_batch_s` or the next urgent status. The first is that of a task that is preparing or
    starting: no node acts on it, and it is usually outdated by then. The second is that of a newly running task while
    others on this node are still starting, because clients usually wait for all of them.

    Reports are kept until the cluster accepts them. After an error, they are resent after a second, or as soon as the
    cluster state changes. The cluster rejects the reports of a node that it has declared lost, until the node's daemon
    has restarted. Rejected reports are resent when the cluster's record of this node changes.

    `noted` is called immediately with the task's id and each new status.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        *,
        batch_s: float,
        progress_batch_s: float,
        noted: Callable[[str, TaskStatus], None] | None = None,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._batch_s = batch_s
        self._progress_batch_s = progress_batch_s
        self._noted = noted
        self._reports: dict[str, TaskReport] = {}
        self._removed: dict[str, None] = {}
        self._starting: set[str] = set()
        self._due_s = math.inf
        self._sooner = trio.Event()

    @property
    def unreported_count(self) -> int:
        """The number of tasks with reports that the cluster has not accepted yet."""
        return len(self._reports) + len(self._removed)

    @property
    def unreported(self) -> Mapping[str, TaskReport]:
        """The reports that the cluster has not accepted yet, by task id."""
        return self._reports

    def put(
        self,
        task_id: str,
        status: TaskStatus,
        waits_for: AwaitsWriter | None = None,
        containers: Mapping[str, TaskStatus] | None = None,
    ) -> None:
        """Queue a task's status. `containers` has the statuses of its init containers and sidecars."""
        if self._noted is not None:
            self._noted(task_id, status)
        self._reports[task_id] = TaskReport(task_id, status, waits_for, dict(containers or {}))
        is_urgent = self._is_urgent(task_id, status) or self._has_new_address(task_id, containers or {})
        self._schedule_send(self._batch_s if is_urgent else self._progress_batch_s)

    def _has_new_address(self, task_id: str, containers: Mapping[str, TaskStatus]) -> bool:
        """Return whether the replica has a new address.

        The cluster must know the address before init containers can use DNS.
        """
        task = self._fsm.state.tasks.get(task_id)
        return (
            NETWORK_HOLDER in containers
            and task is not None
            and task.addresses[0] != containers[NETWORK_HOLDER].ip_address
        )

    def _is_urgent(self, task_id: str, status: TaskStatus) -> bool:
        if status.state in _STARTING:
            self._starting.add(task_id)
            return False
        has_started = task_id in self._starting and status.state is TaskState.RUNNING
        self._starting.discard(task_id)
        return not (has_started and self._starting)

    def queue_removal(self, task_id: str) -> None:
        self.discard_task_reports(task_id)
        self._removed[task_id] = None
        self._schedule_send(self._batch_s)

    def discard_task_reports(self, task_id: str) -> None:
        """Discard the reports of a task that the cluster's state no longer assigns to this node."""
        self._reports.pop(task_id, None)
        self._removed.pop(task_id, None)
        self._starting.discard(task_id)

    async def run(self) -> None:
        while True:
            await self._wait_until_due()
            self._due_s = math.inf
            if self.unreported_count and not await self._send_batch():
                self._schedule_send(0)

    def _schedule_send(self, wait_s: float) -> None:
        due_s = trio.current_time() + wait_s
        if due_s < self._due_s:
            self._due_s = due_s
            self._sooner.set()

    async def _wait_until_due(self) -> None:
        while trio.current_time() < self._due_s:
            self._sooner = trio.Event()
            with trio.move_on_at(self._due_s):
                await self._sooner.wait()

    async def _send_batch(self) -> bool:
        """Send up to `MAX_BATCH` statuses and as many removals. Return True if they were accepted and none are left."""
        waiting = dict(list(self._reports.items())[:MAX_BATCH])
        removed = list(self._removed)[:MAX_BATCH]
        index, state = self._fsm.watch.index, self._fsm.state
        node = state.nodes.get(self._node_id)
        reports = list(waiting.values())
        if state.feature_level < FIELDS_SINCE[TaskReport, "waits_for"]:
            reports = [replace(report, waits_for=None) for report in reports]
        if state.feature_level < FINDINGS:
            # All nodes then read the findings from the messages.
            reports = [_reset_fields_unknown_to_old_nodes(report, findings=None) for report in reports]
        if state.feature_level < FIELDS_SINCE[TaskStatus, "excused_restarts"]:
            reports = [_reset_fields_unknown_to_old_nodes(report, excused_restarts=0) for report in reports]
        attempt = await try_propose(self._proposer, ReportTasks(self._node_id, reports, removed))
        if not attempt.is_answered:
            with trio.move_on_after(_RETRY_S):
                await self._fsm.watch.wait_past_index(index)
            return False
        if attempt.is_refused:
            while self._fsm.state.nodes.get(self._node_id) is node:
                index = await self._fsm.watch.wait_past_index(index)
            return False
        for task_id, report in waiting.items():
            # Keep a newer report that arrived while this one was being sent.
            if self._reports.get(task_id) == report:
                del self._reports[task_id]
        for task_id in removed:
            self._removed.pop(task_id, None)
        return len(waiting) < MAX_BATCH and len(removed) < MAX_BATCH


def _reset_fields_unknown_to_old_nodes(report: TaskReport, **defaults: object) -> TaskReport:
    """Reset status fields that older nodes in the cluster do not know to the given defaults."""
    containers = {name: replace(status, **defaults) for name, status in report.containers.items()}
    return replace(report, status=replace(report.status, **defaults), containers=containers)
