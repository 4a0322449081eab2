"""Computes a rollout's progress deadline, after which the rollout fails.

The countdown is suspended during work that the user has allowed to take long: a running data migration, a replica
stopping within its grace period, copying a replica's files into a new volume, and the rollout of a dependency, which
has its own deadline. It is also suspended during a node's limited wait for inferred ports. The countdown restarts when
that work ends.
"""

from collections.abc import Iterator, Sequence

from consensus.log.feature_levels import PATIENT_ROLLOUTS
from consensus.model.app import App
from consensus.model.container_findings import MAX_RESTARTS
from consensus.model.deployment import DeploymentStatus
from consensus.model.sizes_and_durations import duration_s
from consensus.model.task import Task, TaskState
from consensus.model.task_wait_reasons import AwaitsOperation
from consensus.model.update_strategy import BaseStrategy, RollingUpdate
from consensus.queries.apps.dependencies import is_completion_awaited, list_awaited_apps, list_dependency_replicas
from consensus.queries.apps.expected_ports import awaits_inferred_port
from consensus.queries.apps.stop_order import compute_max_stop_s, may_be_running
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.future_timestamps import AHEAD_S
from consensus.queries.operations.migrations import find_lost_migration_node
from consensus.queries.operations.operation_conflicts import find_rollback_conflict
from consensus.queries.volumes.data_transfers import is_transferring_task_files
from consensus.queries.volumes.pool_moves import app_awaits_pool_move, find_move_failed_at_s
from consensus.store.state import State

CLOCK_SKEW_S = 5.0
"""The tolerated clock skew. Nodes with NTP stay within it, and a node that does not must not delay rollouts."""


def find_progress_deadline_s(
    state: State,
    app: App,
    revision: int,
    strategy: BaseStrategy,
    *,
    tasks: Sequence[Task],
    since_s: float,
    wall_s: float,
) -> float:
    """Return the Unix time by which the replicas of `revision` must make progress.

    While the deadline is suspended, the result advances with `wall_s`, so callers must call again when it is reached.

    Args:
        tasks: the replicas whose start is awaited.
        since_s: when the wait began.
    """
    deployment = state.find_active_deployment(app)
    dependencies = list_dependency_replicas(state, app)
    if state.feature_level < PATIENT_ROLLOUTS:
        # At this level, the time at which a replica first served is unknown, so an old flapping replica would look like
        # progress.
        dependencies = [each for each in dependencies if each.has_completed or each.created_at_s >= since_s]
    stopped_at_s = 0.0 if deployment is None else deployment.stopped_at_s
    moved_at_s = max(since_s, stopped_at_s, *(_find_last_progress_s(task, wall_s) for task in (*tasks, *dependencies)))
    awaited = list_awaited_apps(state, app, revision)
    lost_nodes = filter(None, (find_lost_migration_node(state, each) for each in (app, *awaited)))
    moved_at_s = max([moved_at_s, find_move_failed_at_s(state, app), *(node.status_since_s for node in lost_nodes)])
    starting = (*tasks, *(task for each in awaited for task in state.list_app_tasks(each.name)))
    if is_deadline_suspended(state, app, awaited) or any(
        awaits_inferred_port(task) and may_be_running(state, task) for task in starting
    ):
        moved_at_s = max(moved_at_s, wall_s)
    elif stops_s := list(_list_max_stop_times_s(state, app)):
        # An old replica is asked to stop right after the last progress.
        moved_at_s = max(moved_at_s, min(wall_s, moved_at_s + max(stops_s)))
    deadline_s = moved_at_s + find_progress_timeout_s(state, app, strategy)
    if strategy.has_explicit_deadline:
        return deadline_s
    return max([deadline_s, *(_find_startup_deadline_s(state, task, wall_s) for task in starting)])


def is_deadline_suspended(state: State, app: App, awaited: Sequence[App]) -> bool:
    """Return whether a migration, a move into the storage pool or a dependency's rollout suspends the deadline."""
    # A rollback can restore a dependency that closes a cycle, in which each app would wait for the others forever.
    awaits_rollout = all(each.name != app.name for each in awaited) and any(
        _has_automatic_rollout(state, each) for each in awaited
    )
    return awaits_rollout or any(
        app_awaits_pool_move(state, each) or _is_running_migration(state, each) or _awaits_operation(state, each)
        for each in (app, *awaited)
    )


def _awaits_operation(state: State, app: App) -> bool:
    if state.data_transfers and any(is_transferring_task_files(state, task) for task in state.list_app_tasks(app.name)):
        return True
    waits = (task.wait for task in state.list_app_tasks(app.name) if task.wanted)
    return any(isinstance(each, AwaitsOperation) for each in waits) or find_rollback_conflict(state, app) is not None


def find_progress_timeout_s(state: State, app: App, strategy: BaseStrategy) -> float:
    """Return how long an app may go without progress. The default is never shorter than the deploy's `--timeout`."""
    deploy = None if strategy.has_explicit_deadline else find_deploy_in_progress(state, app.spec.namespace)
    return max(strategy.progress_deadline_s, 0.0 if deploy is None else deploy.timeout_s)


def find_first_start_deadline_s(state: State, app: App, wall_s: float, strategy: BaseStrategy | None = None) -> float:
    """Return the progress deadline of a new app, which has no deployment. `strategy` defaults to the app's."""
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted]
    strategy = strategy or app.spec.update_strategy or RollingUpdate()
    return find_progress_deadline_s(
        state, app, app.revision, strategy, tasks=tasks, since_s=app.created_at_s, wall_s=wall_s
    )


def sanitize_reported_time_s(task: Task, at_s: float | None, wall_s: float) -> float:
    """Return the node-reported time `at_s` if it is plausible, otherwise the task's creation time."""
    if at_s is not None and at_s <= wall_s < task.created_at_s - AHEAD_S:
        return at_s  # The clock was set back after the task's creation.
    if at_s is None or not task.created_at_s - CLOCK_SKEW_S <= at_s <= wall_s + CLOCK_SKEW_S:
        return task.created_at_s
    return at_s


def _find_last_progress_s(task: Task, wall_s: float) -> float:
    """Return the time of the task's latest progress: its creation, first serving or completion.

    Serving again after a failure does not count as progress.
    """
    status = task.status
    served_at_s = sanitize_reported_time_s(task, task.first_served_at_s or task.serving_since_s, wall_s)
    if not task.has_completed or status.started_at_s is None or status.finished_at_s is None:
        return served_at_s
    # The duration of the run is correct even if the node's clock is wrong.
    earliest_end_s = min(wall_s, task.created_at_s + status.finished_at_s - status.started_at_s)
    return max(served_at_s, earliest_end_s, sanitize_reported_time_s(task, status.finished_at_s, wall_s))


def _is_running_migration(state: State, app: App) -> bool:
    """Return whether the app is a running migration: another app awaits its completion, and it is not crash-looping."""
    return is_completion_awaited(state, app) and any(
        task.wanted
        and task.status.state is TaskState.RUNNING
        and task.status.restart_count < MAX_RESTARTS
        and may_be_running(state, task)
        for task in state.list_app_tasks(app.name)
    )


def _has_automatic_rollout(state: State, app: App) -> bool:
    """Return whether the app has a deployment that will finish without a user's decision."""
    deployment = state.find_active_deployment(app)
    if deployment is None or deployment.status is DeploymentStatus.PAUSED:
        return False
    return deployment.status is DeploymentStatus.ROLLING_BACK or not deployment.strategy.manual


def _list_max_stop_times_s(state: State, app: App) -> Iterator[float]:
    for task in state.list_app_tasks(app.name):
        node = state.nodes.get(task.node_id or "")
        if not task.wanted and node is not None and node.tasks_count_as_alive:
            yield compute_max_stop_s(state.resolve_task_spec(task))


def _find_startup_deadline_s(state: State, task: Task, wall_s: float) -> float:
    """Return the time by which the task must pass its health checks, or 0 if this is not its first start."""
    status = task.status
    if status.state is not TaskState.RUNNING or status.restart_count or task.first_served_at_s or task.serving:
        return 0.0
    spec = state.resolve_task_spec(task)
    checks = (spec.startup_check, spec.health_check, spec.readiness_check)
    limits_s = [each.start_period_s + each.interval_s * each.retries for each in checks if each is not None]
    timeout = None if spec.post_start is None else spec.post_start.timeout
    action_s = 0.0 if timeout is None else duration_s(timeout)
    return sanitize_reported_time_s(task, status.started_at_s, wall_s) + action_s + max(limits_s, default=0.0)
