"""Create trace spans for the containers that a traced API request starts on this node.

A span lasts from the container's creation until it serves. Every node sees the request's span ID in its Raft log entry,
so no extra cluster state is needed.
"""

import random
from collections.abc import Callable

from msgspec import Struct

from consensus.model.task import Task, TaskState, TaskStatus
from consensus.replica.state_machine import StateMachine, WrittenRows
from hivemind.exports.spans import Span, SpanId
from runtime.supervision.error_boundary import catch_and_report

TRACE_WINDOW_S = 600.0
"""How long after a request the new containers of its apps are attributed to its trace."""
MAX_CLOCK_SKEW_S = 60.0
"""The tolerated clock skew between nodes."""
MAX_TRACED_SLOT = 20
"""The highest replica slot that is traced."""
PHASES = ("place", "pull", "start", "become healthy")


class _TracedRequest(Struct, frozen=True):
    span: SpanId
    at_s: float


class _TracedContainer(Struct):
    """A traced container that is starting. `ends_s` holds the end times of the phases completed so far."""

    request: _TracedRequest
    task: Task
    ends_s: list[float]


class ContainerStartupTracer:
    """Creates spans for the startup of this node's containers.

    Args:
        enabled: returns whether trace export is configured.
        keep: called with each finished span.
        now_s: returns the Unix time.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        enabled: Callable[[], bool],
        keep: Callable[[Span], None],
        *,
        rng: random.Random,
        now_s: Callable[[], float],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._enabled = enabled
        self._keep = keep
        self._rng = rng
        self._now_s = now_s
        self._requests: dict[str, _TracedRequest] = {}
        self._containers: dict[str, _TracedContainer] = {}
        # Catch errors, because an exception in a listener would stop the state machine.
        fsm.add_trace_listener(catch_and_report("traces of containers")(self._on_traced_request))
        fsm.add_write_listener(catch_and_report("traces of containers")(self._on_state_written))

    def _on_traced_request(self, span: str, rows: WrittenRows) -> None:
        """Record a traced request against each app that it changed."""
        if not self._enabled():
            return
        state, now_s = self._fsm.state, self._now_s()
        self._requests = {
            app: request for app, request in self._requests.items() if request.at_s > now_s - TRACE_WINDOW_S
        }
        for table, key in rows:
            if table == "apps":
                self._requests[key] = _TracedRequest(SpanId.parse(span), now_s)
            elif table == "deployments" and key in state.deployments:
                self._requests[state.deployments[key].app] = _TracedRequest(SpanId.parse(span), now_s)

    def _on_state_written(self, rows: WrittenRows | None) -> None:
        if rows is None:
            self._containers.clear()
        elif self._requests or self._containers:
            for table, key in rows:
                if table == "tasks":
                    self._on_task_changed(key)

    def _on_task_changed(self, task_id: str) -> None:
        """Handle a change to a task: start tracing it once it is placed on this node, and stop when it is removed."""
        task, request = self._fsm.state.tasks.get(task_id), None
        if task is None or not task.wanted:
            self._containers.pop(task_id, None)
        elif task_id not in self._containers and task.node_id == self._node_id:
            request = self._requests.get(task.app)
        if task is None or request is None or task.slot > MAX_TRACED_SLOT or task.run:
            return
        if task.created_at_s >= request.at_s - MAX_CLOCK_SKEW_S and task.status.state <= TaskState.ASSIGNED:
            self._containers[task_id] = _TracedContainer(request, task, [self._now_s()])

    @catch_and_report("traces of containers")
    def on_status_change(self, task_id: str, status: TaskStatus) -> None:
        """Record a status change of a container on this node, and emit its spans once it serves or has ended."""
        container = self._containers.get(task_id)
        if container is None:
            return
        now_s, done = self._now_s(), _count_completed_phases(status)
        container.ends_s += [now_s] * (done - len(container.ends_s))
        if done == len(PHASES) or status.state.terminal:
            del self._containers[task_id]
            self._emit_spans(container, status, now_s)

    def _emit_spans(self, container: _TracedContainer, status: TaskStatus, now_s: float) -> None:
        task, request = container.task, container.request.span
        whole = SpanId(request.trace, self._rng.randbytes(8))
        error = "" if status.serves else status.message or f"the container is {status.state.api_name}"
        about = {"container.name": task.name, "container.id": task.id, "host.name": self._node_id}
        begin_s = min(task.created_at_s, now_s)
        self._keep(
            Span(
                id=whole,
                parent=request.span,
                name=f"container {task.name}",
                begin_s=begin_s,
                end_s=now_s,
                attributes=about,
                error=error,
            )
        )
        for name, end_s in zip(PHASES, container.ends_s, strict=False):
            own, end_s = SpanId(whole.trace, self._rng.randbytes(8)), max(begin_s, end_s)
            self._keep(Span(id=own, parent=whole.span, name=name, begin_s=begin_s, end_s=end_s))
            begin_s = end_s


def _count_completed_phases(status: TaskStatus) -> int:
    """Return how many of `PHASES` are complete."""
    if status.serves:
        return 4
    return 1 + (status.state >= TaskState.STARTING) + (status.state >= TaskState.RUNNING)
