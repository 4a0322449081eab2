"""Collects the last log lines of failing replicas and job runs, for deployment records and alerts.

For a deployment, this must happen before the rollback removes the replicas.
"""

from collections.abc import Iterable

import trio
from msgspec.structs import replace

from consensus.commands import AdvanceDeployment, RaiseAlert
from consensus.log import feature_levels
from consensus.model.alert import LOG_LINES_PREFIX
from consensus.model.deployment import FailedReplica
from consensus.model.task import Task, TaskState
from consensus.queries.apps.dependencies import find_failed_dependency
from consensus.queries.rollouts.rollout_progress import list_new_revision_replicas
from consensus.store.state import State
from hivemind.orchestrator.alerts.job_alerts import find_attempt_explaining_alert
from hivemind.orchestrator.deps import LastLines
from runtime.container_access import LINES, truncate_log_tail

MAX_REPORTED_REPLICAS = 3
READ_TIMEOUT_S = 2.0
_ALERT_LINES, _ALERT_LINE_LENGTH = 3, 200


async def attach_failed_replica_logs(
    command: AdvanceDeployment, state: State, last_lines: LastLines
) -> AdvanceDeployment:
    """Attach the last log lines of failing replicas to a command that fails a deployment.

    At most `MAX_REPORTED_REPLICAS` replicas are included.
    """
    deployment = state.deployments.get(command.deployment_id)
    app = None if deployment is None else state.apps.get(deployment.app)
    known = feature_levels.FIELDS_SINCE[AdvanceDeployment, "failed_replicas"] <= state.feature_level
    if deployment is None or app is None or not known:
        return command
    failing = [
        task for task in list_new_revision_replicas(state, app, deployment) if not task.serving and _has_started(task)
    ]
    if not failing and (ended := find_failed_dependency(state, app.name, deployment.new_revision)):
        failing = [ended]
    failing.sort(key=lambda task: (not task.failing, task.slot, task.id))
    lines = await read_last_log_lines(failing[:MAX_REPORTED_REPLICAS], last_lines)
    replicas = [
        FailedReplica(
            container_id=task.id,
            node_id=task.node_id or "",
            message=task.message,
            last_lines=lines.get(task.id, []),
        )
        for task in failing[:MAX_REPORTED_REPLICAS]
    ]
    return replace(command, failed_replicas=tuple(replicas))


async def read_last_log_lines(tasks: Iterable[Task], last_lines: LastLines) -> dict[str, list[str]]:
    """Return the last log lines by task id, omitting tasks whose node does not respond in time."""
    lines: dict[str, list[str]] = {}

    async def read(task: Task) -> None:
        lines[task.id] = truncate_log_tail(list(await last_lines(task, LINES)))

    with trio.move_on_after(READ_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for task in tasks:
                nursery.start_soon(read, task)
    return lines


async def append_run_log_to_alert(command: RaiseAlert, state: State, last_lines: LastLines) -> RaiseAlert:
    """Append the failed attempt's last log lines to an alert about a job. Other alerts are returned unchanged."""
    alert = command.alert
    attempt = find_attempt_explaining_alert(state, alert)
    if attempt is None:
        return command
    with trio.move_on_after(READ_TIMEOUT_S):
        lines = [line.strip()[:_ALERT_LINE_LENGTH] for line in await last_lines(attempt, _ALERT_LINES)]
        if any(lines):
            excerpt = " | ".join(filter(None, lines))
            return RaiseAlert(replace(alert, message=f"{alert.message}{LOG_LINES_PREFIX}{excerpt}"))
    return command


def _has_started(task: Task) -> bool:
    return task.node_id is not None and task.status.state >= TaskState.STARTING
