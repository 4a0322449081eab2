"""Describes how long the cluster will wait for a slow-starting replica to open its port."""

from consensus.encoding.timestamp import format_utc
from consensus.model.container_findings import FindingKind
from consensus.model.deployment import DeploymentStatus
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task, TaskState
from consensus.queries.rollouts.rollout_deadline import find_progress_deadline_s
from consensus.queries.rollouts.rollout_progress import FAILURE_OUTCOMES
from consensus.store.state import State
from runtime.health.aggregation import READY_WITHIN_S


def describe_port_open_deadline(state: State, task: Task) -> str:
    """Return a suffix for the task's message that gives the deadline for opening its port.

    The suffix starts with "; ", and is empty unless the cluster is waiting for the port. The deadline is an estimate:
    progress by other replicas postpones it, and an idle program fails sooner.
    """
    status, app = task.status, state.apps.get(task.app)
    finding = status.find(FindingKind.SLOW_START)
    if app is None or finding is None or not (task.wanted and status.state is TaskState.RUNNING):
        return ""
    until_s, outcome = (status.started_at_s or task.created_at_s) + READY_WITHIN_S, "it is unready"
    deployment = state.find_active_deployment(app)
    is_forward = deployment is not None and deployment.status is DeploymentStatus.IN_PROGRESS
    if deployment is not None and is_forward and task.revision in deployment.new_revisions:
        strategy = deployment.strategy
        since_s, at_s = deployment.step_at_s, status.started_at_s or task.created_at_s
        deadline_s = find_progress_deadline_s(
            state, app, task.revision, strategy, tasks=[task], since_s=since_s, wall_s=at_s
        )
        # The node's readiness timeout fails a rollout only if the program listens on another port.
        until_s = min(until_s, deadline_s) if finding.listening else deadline_s
        outcome = f"the update {FAILURE_OUTCOMES[strategy.failure_action]}"
    logs = f"`hivemind logs {strip_namespace(app.name)} -n {app.spec.namespace}`"
    return f"; awaited until about {format_utc(int(until_s))}, then {outcome}; {logs} shows its progress"
