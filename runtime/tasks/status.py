"""How a task's status changes when its container starts, exits or is removed. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from consensus.model.findings import Findings
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.engine.base import ContainerState
from runtime.tasks.container_exit import INTERRUPTED

_SAME_START_S = 0.001


def entered(status: TaskStatus, state: TaskState) -> TaskStatus:
    """The status after entering `state`. An earlier state than the current one begins the next run."""
    if state < status.state:
        count = status.restart_count + 1
        status = replace(status, restart_count=count, exit_code=None, finished_at_s=None, final=False)
    return replace(status, state=state)


def explain(status: TaskStatus, message: str, findings: Findings = ()) -> TaskStatus:
    """Return the status with a new message, and with the findings that it is about."""
    return replace(status, message=message, findings=findings if message else None)


def is_same_start(one_s: float | None, other_s: float | None) -> bool:
    """Whether two start times are equal within 1 ms: versions of Hivemind differ in the digits that they keep."""
    return one_s == other_s or (one_s is not None and other_s is not None and abs(one_s - other_s) < _SAME_START_S)


def is_new_start(status: TaskStatus, container: ContainerState) -> bool:
    """Whether a running container was started, or started again, after `status`."""
    other_start = status.started_at_s is not None and not is_same_start(status.started_at_s, container.started_at_s)
    return status.state is not TaskState.RUNNING or other_start or is_interrupted(status)


def joined(health_by_service: Mapping[str, Health]) -> Health | dict[str, Health] | None:
    """`TaskStatus.service_health` for these results; "" is the app's own service."""
    if health_by_service.keys() <= {""}:
        return health_by_service.get("")
    return dict(health_by_service)


def started(
    status: TaskStatus, container: ContainerState, health: Health, service_health: Mapping[str, Health]
) -> TaskStatus:
    """The status of a task whose container has just started.

    After an interruption, by the engine or the machine, the run continues: `restart_count` stays.
    """
    if status.state is TaskState.RUNNING and not is_interrupted(status):
        status = replace(status, restart_count=status.restart_count + 1)
    return replace(
        entered(status, TaskState.RUNNING),
        health=health,
        service_health=joined(service_health),
        exit_code=None,
        finished_at_s=None,
        started_at_s=container.started_at_s,
    )


def interrupted(status: TaskStatus) -> TaskStatus:
    """The status of a task whose container stopped with its engine or machine. The run continues when it is restarted.

    The unknown health keeps requests away until then. The engine may give the addresses to other containers.
    """
    stopped = replace(status, ip_address=None, ip6_address=None)
    return explain(replace(stopped, health=Health.UNKNOWN, service_health=None), INTERRUPTED)


def is_interrupted(status: TaskStatus) -> bool:
    return status.state is TaskState.RUNNING and status.health is Health.UNKNOWN


def does_not_serve(status: TaskStatus) -> bool:
    """Whether the task runs, but must not receive requests."""
    return status.state is TaskState.RUNNING and not status.serves


def ended(status: TaskStatus, state: TaskState, message: str, findings: Findings = ()) -> TaskStatus:
    # A failure that follows a failure, such as a repeated pull, begins no new run.
    state = max(state, status.state)
    return replace(
        explain(status, message, findings),
        state=state,
        health=Health.FAILED if state is TaskState.FAILED else Health.UNKNOWN,
        service_health=None,
        ip_address=None,
        ip6_address=None,
        port_map={},
    )


def wound_down(status: TaskStatus, state: TaskState) -> TaskStatus:
    """The status of a task that is being stopped; it never returns to an earlier state."""
    if status.state >= state:
        return status
    return replace(explain(status, ""), state=state, health=Health.UNKNOWN, service_health=None)


def is_unseen_exit(status: TaskStatus, container: ContainerState | None, *, once: bool) -> bool:
    """Whether the container has exited before the agent saw it run.

    If a start failed, the container still shows the exit of its previous run, which does not count. A container that
    starts only `once` has no previous run.
    """
    if container is None or container.status not in ("exited", "dead"):
        return False
    seen = container.started_at_s is not None and is_same_start(container.started_at_s, status.started_at_s)
    ran_unseen = status.state is TaskState.STARTING and not seen
    return once or ran_unseen
