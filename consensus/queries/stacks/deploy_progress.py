"""Computes the progress of each service during a stack deploy.

The leader uses the result to advance or fail the deploy, and users see it as the deploy's status.
"""

import math
from collections.abc import Iterator, Sequence
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.container_findings import LOOPS_FOR_S, LOOPS_FROM, MAX_RESTARTS
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.job import Job
from consensus.model.job_run import JobRunStatus
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node
from consensus.model.stack_deploy import ObjectChange, StackDeploy, StackDeployStatus
from consensus.model.task import Task, TaskState
from consensus.model.task_wait_reasons import AwaitsApps
from consensus.model.update_strategy import RollingUpdate
from consensus.queries.apps.dependencies import (
    describe_failed_dependency,
    find_failed_dependency,
    is_migration,
    was_one_shot,
    will_never_serve,
)
from consensus.queries.apps.dependency_restarts import has_pending_dependency_restart
from consensus.queries.deploys.stack_deploys import (
    find_rollback_checkpoint,
    find_row_by_name,
    is_app_down,
    list_desired_replicas,
)
from consensus.queries.nodes.drain import map_unmovable_replicas
from consensus.queries.operations.migrations import find_lost_migration_node
from consensus.queries.rollouts.first_start import choose_monitor_period_s
from consensus.queries.rollouts.rollout_deadline import find_progress_deadline_s, find_progress_timeout_s
from consensus.queries.rollouts.rollout_progress import find_serving_since_s
from consensus.queries.unrunnable_images import explain_unrunnable_image
from consensus.store import secondary_indexes
from consensus.store.state import State

MIN_UPTIME_S, MIN_UPTIME_AFTER_RESTART_S = 3.0, 10.0
"""How long a container must run before it counts as started: without a health check, and after a restart.

Failing programs usually exit immediately. The restart backoff is reset after a run of ten seconds.
"""
OUTAGE_TIMEOUT_S = 60.0
"""How long a deploy waits for the lost node of its migration while a service is down.

A rollback would bring the service back. A daemon restart takes less time than this.
"""
ServiceState = Literal["waiting", "paused", "ready", "failed"]
Activity = Literal["", "starting", "running", "restarting", "stopping", "stopped", "completed"]


class ServiceProgress(Struct, frozen=True, kw_only=True):
    """The progress of one app or job in a deploy.

    Attributes:
        ready: how many of the `wanted` replicas are serving or have completed.
        activity: what the service is doing, if `message` says only that.
        culprits: the tasks whose logs explain a failure.
        due_at_s: the Unix time at which `state` will change even if nothing else happens.
    """

    kind: str = "app"
    name: str
    state: ServiceState = "waiting"
    ready: int = 0
    wanted: int = 0
    message: str = ""
    activity: Activity = ""
    deployment_id: str = ""
    culprits: tuple[Task, ...] = ()
    due_at_s: float = math.inf

    def with_activity(self, activity: Activity, **changes: Any) -> ServiceProgress:
        return replace(self, activity=activity, message=activity, **changes)


class _DeployTimes(Struct, frozen=True):
    """The times against which a deploy's progress is evaluated, in Unix seconds.

    Attributes:
        watch_s: the daemon's `deploy_watch` duration.
        calm_since_s: when the deploy's last rollout or migration ended; infinity while one is in progress. Until then,
            a service might be failing merely because its database is being replaced.
    """

    now_s: float
    watch_s: float
    calm_since_s: float


def measure_service_progress(state: State, row: StackDeploy, now_s: float, watch_s: float) -> list[ServiceProgress]:
    """Return the progress of the services that the deploy's current stage is waiting for."""
    changes = [each for each in _list_awaited_changes(state, row) if each.name not in row.overridden]
    apps = [
        (each, app)
        for each in changes
        if each.kind == "app" and (app := find_row_by_name(state, "apps", row.stack, each.name))
    ]
    jobs = [
        job for each in changes if each.kind == "job" and (job := find_row_by_name(state, "jobs", row.stack, each.name))
    ]
    clock = _DeployTimes(
        now_s, watch_s, max([row.step_at_s, *(_find_rollout_end_s(state, app, each) for each, app in apps)])
    )
    return [
        *(_measure_app_progress(state, row, change, app, clock) for change, app in apps),
        *(found for job in jobs if (found := _measure_job_progress(state, job))),
    ]


def _list_awaited_changes(state: State, row: StackDeploy) -> Iterator[ObjectChange]:
    if row.status in (StackDeployStatus.APPLYING, StackDeployStatus.FINISHING):
        yield from (each for each in row.changes if each.change != "delete")
    elif row.status is StackDeployStatus.ROLLING_BACK and row.rollback_changes is not None:
        # Watch all services, because the deploy may have broken one that it did not change.
        restored = {each.name: each for each in row.rollback_changes if each.kind == "app"}
        for key in state.find(secondary_indexes.APPS_BY_STACK, row.stack):
            if (name := strip_namespace(key)) not in row.down and not was_one_shot(state, state.apps[key]):
                yield restored.get(name) or ObjectChange(kind="app", name=name, change="none")


def _find_rollout_end_s(state: State, app: App, change: ObjectChange) -> float:
    rollout = state.deployments.get(change.deployment_id)
    if rollout is not None:
        return math.inf if rollout.status is DeploymentStatus.IN_PROGRESS else rollout.completed_at_s or 0.0
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted] if is_migration(state, app) else []
    if any(task.node_id is not None and not will_never_serve(task) for task in tasks):
        return math.inf
    return max((task.status.finished_at_s or 0.0 for task in tasks), default=0.0)


def _measure_job_progress(state: State, job: Job) -> ServiceProgress | None:
    """Return the progress of a job without a schedule, such as a migration; None for other jobs."""
    runs = [] if job.spec.schedule else state.list_runs(job.name)
    if not runs:
        return None
    run = runs[-1]
    seen = ServiceProgress(
        kind="job", name=strip_namespace(job.name), ready=len(run.completed), wanted=run.policy.completions
    )
    if run.status is JobRunStatus.RUNNING:
        return replace(seen, message=run.message) if run.message else seen.with_activity("running")
    if run.status is JobRunStatus.SUCCEEDED:
        return seen.with_activity("completed", state="ready")
    attempts = [task for task in state.list_run_tasks(run) if task.status.state is TaskState.FAILED]
    return replace(seen, state="failed", message=run.message or run.status.value, culprits=tuple(attempts[-1:]))


def _measure_app_progress(
    state: State, row: StackDeploy, change: ObjectChange, app: App, clock: _DeployTimes
) -> ServiceProgress:
    tasks = [task for task in state.list_app_tasks(app.name) if not state.is_on_standby(task)]
    staying = map_unmovable_replicas(state, app, tasks)
    successors = set(staying.values())
    replicas = [task for task in tasks if task.wanted and task.id not in successors]
    migrates = is_migration(state, app)
    working = [task for task in replicas if task.has_completed or (not migrates and _counts_as_serving(state, task))]
    current = [task for task in working if task.id in staying or not state.is_outdated(task)]
    current = [] if has_pending_dependency_restart(state, app) else current
    seen = ServiceProgress(
        name=change.name, ready=len(current), wanted=app.spec.replicas, deployment_id=change.deployment_id
    )
    if (node := find_lost_migration_node(state, app)) is not None:
        return _evaluate_lost_migration(state, row, app, node, seen, clock.now_s)
    own, running = state.deployments.get(change.deployment_id), state.find_active_deployment(app)
    if own is not None and own.status is not DeploymentStatus.COMPLETED:
        ready = sum(task.revision in own.new_revisions for task in current)
        return _evaluate_rollout(row, own, replace(seen, ready=ready, wanted=own.replicas))
    if running is not None:
        # A user's canary or A/B test from before the deploy may take days.
        is_trial = not running.reason and running.status is not DeploymentStatus.ROLLING_BACK
        if not (is_trial and working):
            verdict: ServiceState = "paused" if running.status is DeploymentStatus.PAUSED else "waiting"
            return replace(seen, state=verdict, message=running.message, deployment_id=running.id)
        return seen.with_activity("running", state="ready")
    if ended := app.spec.replicas and find_failed_dependency(state, app.name, app.revision):
        return replace(seen, state="failed", message=describe_failed_dependency(ended), culprits=(ended,))
    if why := app.spec.replicas and not working and explain_unrunnable_image(state, app.spec):
        return replace(seen, state="failed", message=why)
    if lost := [task for task in replicas if _has_failed_permanently(task, app.spec, clock, migrates=migrates)]:
        return replace(seen, state="failed", message=_join_task_messages(lost), culprits=tuple(lost))
    # A lost node never confirms that its containers have stopped.
    stopping = [task for task in tasks if not task.wanted and _is_on_live_node(state, task)]
    has_no_node = app.spec.is_global and not app.spec.replicas and app.name not in state.stopped_apps
    if len(current) == len(replicas) == app.spec.replicas and not (stopping or has_no_node):
        watch_s = 0.0 if own is not None else choose_monitor_period_s(app, clock.watch_s)
        proven_at_s = max((_find_stable_at_s(task, app.spec, watch_s, clock.now_s) for task in current), default=0.0)
        if clock.now_s < proven_at_s:
            return seen.with_activity("starting", due_at_s=proven_at_s)
        is_done = all(task.has_completed for task in current)
        return seen.with_activity("stopped" if not current else "completed" if is_done else "running", state="ready")
    unready = [task for task in replicas if task not in working]
    is_replaced = len(current) < len(working)
    doing: Activity = "stopping" if stopping else "running" if migrates else "restarting" if is_replaced else "starting"
    obstacle = _join_task_messages(unready) or "no node fits" * has_no_node
    seen = replace(seen, message=obstacle) if obstacle else seen.with_activity(doing)
    return seen if stopping else _fail_if_past_deadline(state, app, unready, seen, clock)


def _evaluate_lost_migration(
    state: State, row: StackDeploy, app: App, node: Node, seen: ServiceProgress, now_s: float
) -> ServiceProgress:
    """Report a migration on a lost node as waiting until the progress deadline, and as failed afterwards.

    Only a user can decide to run the migration again.
    """
    patience_s = find_progress_timeout_s(state, app, app.spec.update_strategy or RollingUpdate())
    if row.mode == "atomic" and find_rollback_checkpoint(state, row) is not None and _has_outage(state, row):
        patience_s = min(patience_s, OUTAGE_TIMEOUT_S)
    due_at_s = node.status_since_s + patience_s
    message = f"its node {node.id} is lost, so its result is unknown"
    # Clear the deployment id, because the rollout's message would otherwise replace this message.
    seen = replace(seen, deployment_id="")
    if now_s < due_at_s:
        return replace(seen, message=f"{message}; waiting for the node", due_at_s=due_at_s)
    return replace(seen, state="failed", message=f"{message}; check the data, because the next deploy runs it again")


def _has_outage(state: State, row: StackDeploy) -> bool:
    """Return whether a service that served before the deploy is down."""
    names = (each.name for each in row.changes if each.kind == "app" and each.change != "create")
    apps = (find_row_by_name(state, "apps", row.stack, name) for name in names if name not in row.down)
    return any(app is not None and not is_migration(state, app) and is_app_down(state, app) for app in apps)


def _evaluate_rollout(row: StackDeploy, rollout: Deployment, seen: ServiceProgress) -> ServiceProgress:
    if rollout.status is DeploymentStatus.IN_PROGRESS:
        return replace(seen, message=rollout.message or "updating")
    # No user is watching a deploy triggered by a git push, so no one would resume its paused rollout.
    if rollout.status is DeploymentStatus.PAUSED and not row.source.run_id:
        return replace(seen, state="paused", message=rollout.message)
    return replace(seen, state="failed", message=rollout.message)


def _fail_if_past_deadline(
    state: State, app: App, unready: Sequence[Task], seen: ServiceProgress, clock: _DeployTimes
) -> ServiceProgress:
    """Mark an app as failed if it has missed the progress deadline, by the same rule as for a rollout."""
    if clock.calm_since_s == math.inf or any(_is_exempt_from_deadline(state, task) for task in unready):
        return seen
    strategy, replicas = app.spec.update_strategy or RollingUpdate(), list_desired_replicas(state, app)
    deadline_s = find_progress_deadline_s(
        state, app, app.revision, strategy, tasks=replicas, since_s=clock.calm_since_s, wall_s=clock.now_s
    )
    if clock.now_s < deadline_s:
        settled_s = clock.calm_since_s + LOOPS_FOR_S
        return replace(seen, due_at_s=min(deadline_s, settled_s if clock.now_s < settled_s else math.inf))
    message = f"no progress for {find_progress_timeout_s(state, app, strategy):g} s: {seen.message}"
    return replace(seen, state="failed", message=message, culprits=tuple(unready))


def _is_exempt_from_deadline(state: State, task: Task) -> bool:
    """Return whether a replica is exempt from the deadline: it is pulling its image or its wait has its own limit."""
    if isinstance(task.wait, AwaitsApps) and any(each.name not in state.apps for each in task.wait.apps):
        return False
    is_preparing = task.status.state < TaskState.RUNNING and not task.status.unexpected_restarts
    return task.wait is not None or (is_preparing and _is_on_live_node(state, task))


def _counts_as_serving(state: State, task: Task) -> bool:
    return (state.serves(task) and not task.status.keeps_crashing) or task.is_restarting_cleanly


def _is_on_live_node(state: State, task: Task) -> bool:
    node = state.nodes.get(task.node_id or "")
    return node is not None and node.tasks_count_as_alive


def _has_failed_permanently(task: Task, spec: AppSpec, clock: _DeployTimes, *, migrates: bool) -> bool:
    """Return whether a replica has failed for good, so that there is no point in waiting for it."""
    status = task.status
    if task.has_completed or task.is_restarting_cleanly:
        return False
    if status.final or (status.state is TaskState.FAILED and spec.restart.policy == "no"):
        return True
    if migrates:
        # Only the exit code of its last attempt shows whether a migration succeeded.
        return will_never_serve(task)
    if status.listens_on_wrong_port and not status.serves:
        return True
    # Supervisors such as s6 exit with 0 when their program fails to start.
    has_quit = status.state is TaskState.COMPLETED and spec.has_serving_check
    has_crashed = status.state is TaskState.FAILED or status.keeps_crashing or has_quit
    if not has_crashed or clock.calm_since_s == math.inf:
        return False
    if status.unexpected_restarts >= (spec.restart.max_attempts or MAX_RESTARTS):
        return True
    # Earlier crashes may have had a cause that the deploy has removed.
    settled_s = max(clock.calm_since_s, task.created_at_s) + LOOPS_FOR_S
    if status.started_at_s is None:
        return clock.now_s >= settled_s
    return status.unexpected_restarts >= LOOPS_FROM and status.started_at_s >= settled_s


def _find_stable_at_s(task: Task, spec: AppSpec, watch_s: float, now_s: float) -> float:
    """Return when a replica will have run long enough to count as started."""
    if task.has_completed:
        return 0.0
    status = task.status
    proof_s = (
        MIN_UPTIME_AFTER_RESTART_S if status.unexpected_restarts else 0.0 if spec.has_serving_check else MIN_UPTIME_S
    )
    # A clean exit does not reset the time at which the replica began to serve.
    since_s = min(find_serving_since_s(task, now_s), max(status.started_at_s or math.inf, task.created_at_s))
    return since_s + max(proof_s, watch_s)


def _join_task_messages(tasks: Sequence[Task]) -> str:
    return "; ".join(sorted({text for task in tasks if (text := task.message or task.placement_message)})[:3])
