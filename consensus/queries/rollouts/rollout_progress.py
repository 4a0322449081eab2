"""Measures the progress of an app's deployment (rollout), both for the leader's decisions and for users."""

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.model.deployment import Deployment, RevisionReplicaCount, compute_replicas_per_revision
from consensus.model.moment import Moment
from consensus.model.task import Task, TaskState
from consensus.model.update_strategy import ABTesting, BlueGreen, RollingUpdate
from consensus.queries.apps.dependencies import is_completion_awaited, list_awaited_apps, will_never_serve
from consensus.queries.operations.operation_conflicts import find_restart_conflict
from consensus.queries.rollouts.rollout_deadline import (
    CLOCK_SKEW_S,
    find_progress_deadline_s,
    is_deadline_suspended,
    sanitize_reported_time_s,
)
from consensus.store.state import State

_ROUNDING = 1e-6
FAILURE_OUTCOMES = {"rollback": "is rolled back", "pause": "is paused", "continue": "continues without it"}
"""Describes what happens to a deployment with a failing replica, for each `failure_action`."""


class RolloutStepProgress(Struct, frozen=True, kw_only=True):
    """The progress of a deployment's current step. Times are in Unix seconds.

    Attributes:
        wanted: the desired number of new replicas in this step.
        counted: how many new replicas have served for `min_healthy`, or are allowed to fail.
        failing: how many new replicas are failing, excluding failures that a manual promotion accepted.
        unplaced: the first new replica that the scheduler could not place, or None.
        counts_next_at_s: when the next serving replica will have served for `min_healthy`; infinity if there is none.
        deadline_at_s: when the step fails unless it makes progress.
        steady_at_s: the time since which all counted replicas have been serving.
    """

    wanted: int
    counted: int
    failing: int
    unplaced: Task | None
    counts_next_at_s: float
    deadline_at_s: float
    steady_at_s: float


def list_new_revision_replicas(state: State, app: App, deployment: Deployment) -> list[Task]:
    """Return the replicas of the deployment's new revisions that should be running.

    For an in-place change, only the replicas that the deployment added are returned.
    """
    return [task for task in _list_desired_tasks(state, app, deployment) if not _predates_deployment(task, deployment)]


def _list_desired_tasks(state: State, app: App, deployment: Deployment) -> list[Task]:
    revisions = deployment.new_revisions
    return [task for task in state.list_app_tasks(app.name) if task.wanted and task.revision in revisions]


def _predates_deployment(task: Task, deployment: Deployment) -> bool:
    start = Moment(deployment.started_at_s or 0.0, deployment.started_index)
    return deployment.in_place and start.is_after(Moment(task.created_at_s, task.created_index))


def find_serving_since_s(task: Task, wall_s: float) -> float:
    """Return the time since which the task has been serving, by its node's clock.

    If that clock is wrong, return the task's creation time.
    """
    return sanitize_reported_time_s(task, task.serving_since_s, wall_s)


def tolerates_failures(deployment: Deployment) -> bool:
    """Return whether the deployment continues despite failing replicas. An A/B test only drops the failing variant."""
    return deployment.strategy.failure_action == "continue" or is_undecided_ab_test(deployment)


def is_undecided_ab_test(deployment: Deployment) -> bool:
    """Return whether the deployment is an A/B test with several variants left."""
    return isinstance(deployment.strategy, ABTesting) and len(deployment.new_revisions) > 1


def measure_progress(state: State, app: App, deployment: Deployment, wall_s: float) -> RolloutStepProgress:
    """Return the progress of a deployment that has started. `wall_s` is the current Unix time."""
    strategy = deployment.strategy
    current = _list_desired_tasks(state, app, deployment)
    # Replicas whose restart waits for another operation still count, or the deployment would miss its deadline.
    if deployment.one_shot or find_restart_conflict(state, app) is None:
        current = [task for task in current if not state.is_outdated(task)]
    # An in-place deployment is evaluated by the replicas that it adds, not by the older ones.
    tasks = [task for task in current if not _predates_deployment(task, deployment)]
    checked = app.spec.has_serving_check
    if deployment.new_revisions:
        checked = state.specs[app.name, deployment.new_revision].has_serving_check
    least_s = strategy.min_healthy_s(checked=checked)
    since = [find_serving_since_s(task, wall_s) for task in tasks if state.serves(task) or task.is_restarting_cleanly]
    # If the clock of the node that began the deployment is ahead, the first step does not wait until that time.
    step_is_ahead = deployment.step_at_s > wall_s + CLOCK_SKEW_S
    failing = [task for task in tasks if task.failing]
    count_at_s = [at_s + least_s for at_s in since]
    if deployment.one_shot:
        failing = [task for task in failing if not task.has_completed]
        if is_completion_awaited(state, app):
            # Only the exit code of its last attempt shows whether a migration succeeded.
            failing, count_at_s = list(filter(will_never_serve, failing)), []
        count_at_s += [wall_s for task in tasks if task.has_completed]
    counted = len(current) - len(tasks) + sum(at_s <= wall_s for at_s in count_at_s)
    wanted = _count_desired_new_replicas(app, deployment)
    down = sum(not task.serving for task in failing)
    counted += down if tolerates_failures(deployment) else min(down, _count_allowed_failures(deployment, wanted))
    revision = deployment.new_revision if deployment.new_revisions else app.revision
    return RolloutStepProgress(
        wanted=wanted,
        counted=counted,
        failing=max(0, len(failing) - deployment.forgiven),
        unplaced=next((task for task in tasks if task.node_id is None and task.placement_message), None),
        counts_next_at_s=min((at_s for at_s in count_at_s if at_s > wall_s), default=float("inf")),
        deadline_at_s=find_progress_deadline_s(
            state, app, revision, strategy, tasks=tasks, since_s=deployment.step_at_s, wall_s=wall_s
        ),
        steady_at_s=max(
            [*([] if deployment.promoted or step_is_ahead else [deployment.step_at_s]), *since], default=0.0
        ),
    )


def list_added_route_ports(state: State, app: App, deployment: Deployment) -> frozenset[int]:
    """Return the ports that only new routes target, if the deployment added those routes to running replicas."""
    old = state.specs.get((app.name, deployment.old_revision))
    if old is None or not (deployment.in_place and deployment.promoted):
        return frozenset()
    return app.spec.routed_ports - old.routed_ports


def describe_closed_route_port(state: State, app: App, deployment: Deployment) -> str:
    """Return the message of a replica that is not listening on a newly added route's port, or "" if none."""
    ports = list_added_route_ports(state, app, deployment)
    statuses = (task.status for task in _list_desired_tasks(state, app, deployment)) if ports else ()
    wrong = (status for status in statuses if status.listens_on_wrong_port)
    return min((status.message for status in wrong if any(map(status.is_port_closed, ports))), default="")


def is_within_failure_ratio(state: State, app: App, deployment: Deployment) -> bool:
    """Return whether the number of failing new replicas is within `max_failure_ratio`."""
    if not deployment.strategy.max_failure_ratio or is_undecided_ab_test(deployment):
        return False
    failing = sum(
        task.failing for task in list_new_revision_replicas(state, app, deployment) if not state.is_outdated(task)
    )
    return failing <= _count_allowed_failures(deployment, _count_desired_new_replicas(app, deployment))


def _count_allowed_failures(deployment: Deployment, wanted: int) -> int:
    """Return how many of the `wanted` replicas `max_failure_ratio` allows to fail."""
    return int((deployment.strategy.max_failure_ratio or 0.0) * wanted + _ROUNDING)


def _count_desired_new_replicas(app: App, deployment: Deployment) -> int:
    if isinstance(deployment.strategy, BlueGreen) and not deployment.promoted:
        return 0 if app.standby is None else app.standby.replicas
    shared: list[RevisionReplicaCount] = compute_replicas_per_revision(app, deployment)
    return sum(share.replicas for share in shared if share.revision in deployment.new_revisions)


def describe_failing_replicas(state: State, app: App, deployment: Deployment) -> str:
    """Return up to three messages from the failing new replicas.

    If none is failing, use the messages of the replicas that are not ready.
    """
    tasks = list_new_revision_replicas(state, app, deployment)
    messages = {task.message or task.health.value for task in tasks if task.failing}
    if not messages:
        running = [task for task in tasks if task.status.state is TaskState.RUNNING and not task.serving]
        messages = {task.message for task in running if task.message}
    return "; ".join(sorted(messages)[:3])


def describe_scheduling_blocker(state: State, app: App, deployment: Deployment, seen: RolloutStepProgress) -> str:
    """Explain why a new replica cannot be scheduled and what will happen next, or return "" if all have a node."""
    unplaced = seen.unplaced
    if unplaced is None:
        return ""
    if is_deadline_suspended(state, app, list_awaited_apps(state, app, unplaced.revision)):
        return unplaced.placement_message
    strategy, replicas = deployment.strategy, max(1, app.spec.replicas)
    keeper = ""
    if isinstance(strategy, RollingUpdate) and not strategy.stop_first and unplaced.is_unschedulable:
        if not strategy.get_surge_and_unavailable(replicas)[1]:
            keeper = "max_unavailable"
        elif app.spec.min_available is not None and app.spec.min_available_count >= app.spec.replicas:
            keeper = "min_available"
    held = f", and no old replica stops first, since {keeper} does not allow that" if keeper else ""
    until = format_utc(int(seen.deadline_at_s))
    outcome = FAILURE_OUTCOMES[strategy.failure_action]
    return f"{unplaced.placement_message}{held}; awaited until {until}, then it {outcome}"
