"""Pure functions that update a task's status when its container starts, exits or is removed."""

from collections.abc import Mapping

from msgspec.structs import replace

from consensus.model.container_findings import Findings
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.engine.base import ContainerState
from runtime.tasks.container_exit import INTERRUPTED

_SAME_START_S = 0.001
PAUSED = "paused with `docker pause`; `docker unpause` resumes it"


def enter_state(status: TaskStatus, state: TaskState) -> TaskStatus:
    """Return the status after entering `state`. Returning to an earlier state starts the next run."""
    if state < status.state:
        count = status.restart_count + 1
        status = replace(status, restart_count=count, exit_code=None, finished_at_s=None, final=False)
    return replace(status, state=state)


def with_message(status: TaskStatus, message: str, findings: Findings = ()) -> TaskStatus:
    """Return the status with a new message and the structured findings behind it."""
    return replace(status, message=message, findings=findings if message else None)


def is_same_start_time(one_s: float | None, other_s: float | None) -> bool:
    """Return whether two start times are equal within 1 ms. Hivemind versions store them with different precision."""
    return one_s == other_s or (one_s is not None and other_s is not None and abs(one_s - other_s) < _SAME_START_S)


def has_container_started_since(status: TaskStatus, container: ContainerState) -> bool:
    """Return whether a running container has been started or restarted since `status` was recorded."""
    other_start = status.started_at_s is not None and not is_same_start_time(
        status.started_at_s, container.started_at_s
    )
    return status.state is not TaskState.RUNNING or other_start or status.is_interrupted


def pack_service_health(health_by_service: Mapping[str, Health]) -> Health | dict[str, Health] | None:
    """Convert per-service health results to a `TaskStatus.service_health` value. "" is the app's own service."""
    if health_by_service.keys() <= {""}:
        return health_by_service.get("")
    return dict(health_by_service)


def mark_started(
    status: TaskStatus, container: ContainerState, health: Health, service_health: Mapping[str, Health]
) -> TaskStatus:
    """Return the status of a task whose container has just started.

    A start after an engine or machine outage continues the same run, so `restart_count` does not increase.
    """
    if status.state is TaskState.RUNNING and not status.is_interrupted:
        status = replace(status, restart_count=status.restart_count + 1)
    return replace(
        enter_state(status, TaskState.RUNNING),
        health=health,
        service_health=pack_service_health(service_health),
        exit_code=None,
        finished_at_s=None,
        started_at_s=container.started_at_s,
    )


def mark_interrupted(status: TaskStatus) -> TaskStatus:
    """Return the status of a task whose container stopped together with its engine or machine.

    The run continues when the container is started again. Until then, its unknown health keeps requests away. Its
    addresses are cleared, because the engine may give them to other containers.
    """
    stopped = replace(status, ip_address=None, ip6_address=None)
    return with_message(replace(stopped, health=Health.UNKNOWN, service_health=None), INTERRUPTED)


def mark_paused(status: TaskStatus, findings: Findings) -> TaskStatus:
    """Return the status of a task whose container a person has paused. It gets no requests, and is not restarted."""
    return with_message(replace(status, health=Health.UNREADY), PAUSED, findings)


def mark_recreating(status: TaskStatus) -> TaskStatus:
    """Return the status of an interrupted task whose container is gone. Its next run is no unexpected restart."""
    preparing = enter_state(status, TaskState.PREPARING)
    return replace(with_message(preparing, ""), excused_restarts=status.excused_restarts + 1, port_map={})


def is_running_not_serving(status: TaskStatus) -> bool:
    """Return whether the task is running but must not receive requests."""
    return status.state is TaskState.RUNNING and not status.serves


def mark_ended(status: TaskStatus, state: TaskState, message: str, findings: Findings = ()) -> TaskStatus:
    # A failure that follows a failure, such as a repeated pull, begins no new run.
    state = max(state, status.state)
    return replace(
        with_message(status, message, findings),
        state=state,
        health=Health.FAILED if state is TaskState.FAILED else Health.UNKNOWN,
        service_health=None,
        ip_address=None,
        ip6_address=None,
        port_map={},
    )


def enter_stop_state(status: TaskStatus, state: TaskState) -> TaskStatus:
    """Return the status of a task that is being stopped. The state never moves backwards."""
    if status.state >= state:
        return status
    return replace(with_message(status, ""), state=state, health=Health.UNKNOWN, service_health=None)


def exited_before_seen_running(status: TaskStatus, container: ContainerState | None, *, once: bool) -> bool:
    """Return whether the container exited before the agent saw it running.

    After a failed start, the container still shows the exit of its previous run, which does not count. If `once` is
    true, the container is never restarted, so it has no previous run.
    """
    if container is None or container.status not in ("exited", "dead"):
        return False
    seen = container.started_at_s is not None and is_same_start_time(container.started_at_s, status.started_at_s)
    ran_unseen = status.state is TaskState.STARTING and not seen
    return once or ran_unseen
