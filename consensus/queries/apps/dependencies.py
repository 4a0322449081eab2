"""Evaluates `depends_on` between apps, and how stopped apps and ended replicas affect their dependents.

A one-shot is an app that runs to completion, such as a database migration that other apps wait for.
"""

from collections.abc import Iterable, Iterator

from consensus.log.feature_levels import STACK_DEPLOYS, STACK_STATES
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.container_findings import MAX_RESTARTS
from consensus.model.dependency import Dependency
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.stack_deploy import MigrationStatus, StackDeployStatus
from consensus.model.task import Task, TaskState
from consensus.model.task_wait_reasons import AwaitedApp
from consensus.model.update_strategy import RollingUpdate, Simple
from consensus.queries.deploys.legacy_state_inference import infer_migrations_done
from consensus.queries.deploys.stack_state import has_passed_migrations, is_removed_by_deploy, list_migration_records
from consensus.store import secondary_indexes
from consensus.store.index_rebuild import list_apps_to_complete_first
from consensus.store.state import State


def is_app_stopped(state: State, app: App) -> bool:
    """Return whether a user has stopped the app or scaled it to zero, and no deployment is about to add replicas."""
    if app.spec.is_global:
        return app.name in state.stopped_apps
    deployment = _find_deployment_unless_rolling_back(state, app)
    return not app.spec.replicas and (deployment is None or not deployment.replicas)


def count_replicas_before_stop(state: State, app: App) -> int:
    """Return the replica count from before the app was stopped, or 0 if it was not recorded."""
    stopped = state.stopped_apps.get(app.name)
    return 0 if stopped is None else stopped.replicas


def will_never_serve(task: Task) -> bool:
    """Return whether the replica will never serve: it has exited for good, cannot start, or keeps crashing."""
    status = task.status
    is_stuck = status.started_at_s is None or status.unexpected_restarts >= MAX_RESTARTS
    return status.final or (status.state is TaskState.FAILED and is_stuck)


def list_ended_replicas(state: State, app: App) -> list[Task]:
    """Return the ended replicas that starting the app replaces. Empty while a deployment is replacing all replicas."""
    deployment = _find_deployment_unless_rolling_back(state, app)
    if deployment is not None and not deployment.in_place:
        return []
    return [
        task
        for task in _list_desired_active_replicas(state, app)
        if will_never_serve(task) or _is_lost_migration(state, app, task)
    ]


def _is_lost_migration(state: State, app: App, task: Task) -> bool:
    node = state.nodes.get(task.node_id or "")
    if state.feature_level < STACK_DEPLOYS or node is None or node.status is not NodeStatus.LOST:
        return False
    return app.spec.restart.policy != "always" and is_completion_awaited(state, app)


def is_one_shot(state: State, app: App, spec: AppSpec) -> bool:
    """Return whether the app is a one-shot: its new replicas may exit, and the old ones must not run again.

    `spec` is the app's next spec. The restart policy is not enough to decide, because most compose files set none, even
    for servers. An app therefore counts as a one-shot if none of its replicas is still running, or if another app waits
    for its completion.
    """
    if spec.restart.policy == "always":
        return False
    runs = any(
        task.node_id is not None and not will_never_serve(task) for task in _list_desired_active_replicas(state, app)
    )
    return not runs or is_completion_awaited(state, app)


def is_migration(state: State, app: App) -> bool:
    """Return whether the app is a data migration: a one-shot whose completion other apps wait for."""
    return app.spec.restart.policy != "always" and is_completion_awaited(state, app)


def is_completion_awaited(state: State, app: App) -> bool:
    """Return whether another app or a job waits for this app to complete, or it is a deploy's migration."""
    # An app remains a migration until it ends, even if the update that waits for it is aborted.
    if any(each.revision == get_next_revision(state, app) for each in list_migration_records(state, app)):
        return True
    for job in state.get_indexed_keys(secondary_indexes.JOBS_BY_DEPENDENCY, app.name):
        if any((each.app, each.condition) == (app.name, "completed") for each in state.jobs[job].spec.depends_on):
            return True
    names = {name for name, _ in state.specs_by_awaited_app.get(app.name, ())}
    others = (state.apps[name] for name in names if name in state.apps)
    specs = (_get_revision_spec(state, other, get_next_revision(state, other)) for other in others)
    return any(app.name in list_apps_to_complete_first(spec) for spec in specs)


def list_unmet_dependencies(state: State, name: str, revision: int) -> list[AwaitedApp]:
    """Return the unmet dependencies that prevent replicas of this revision from being scheduled.

    Dependencies apply only to the first start. Once a replica of a revision is serving, other replicas are scheduled
    even if a dependency has since failed.
    """
    app = state.apps.get(name)
    spec = state.specs.get((name, revision)) if app is None else _get_revision_spec(state, app, revision)
    if spec is None or not spec.depends_on:
        return []
    if any(task.revision == revision and state.serves(task) for task in state.list_app_tasks(name)):
        return []
    # A lost replica of a running app does not wait for updates: that would prolong an outage.
    awaits_updates = app is not None and (revision != app.revision or is_completion_awaited(state, app))
    dependencies = spec.depends_on
    if any(each.condition == "completed" for each in dependencies) and _is_migrated(state, spec, app, revision):
        dependencies = [each for each in dependencies if each.condition != "completed"]
    if app is not None and has_passed_migrations(state, app, revision):
        dependencies = [each for each in dependencies if not is_removed_by_deploy(state, spec.namespace, each.app)]
    measured = (
        _find_pending_migration(state, app, each) or evaluate_dependency(state, each, awaits_updates=awaits_updates)
        for each in dependencies
    )
    return [awaited for awaited in measured if awaited is not None]


def replaces_lost_with_old_revision(state: State, app: App, revision: int) -> bool:
    """Return whether lost replicas are replaced with the old revision, because the update awaits a migration."""
    deployment = _find_deployment_unless_rolling_back(state, app)
    if deployment is None or revision != app.revision or not has_passed_migrations(state, app, revision):
        return False
    return any(
        awaited.condition == "completed"
        for each in (app, *list_awaited_apps(state, app, deployment.new_revision))
        for awaited in list_unmet_dependencies(state, each.name, get_next_revision(state, each))
    )


def _is_migrated(state: State, spec: AppSpec, app: App | None, revision: int) -> bool:
    """Return whether a revision predates the stack's current migrations, and so need not wait for them."""
    if state.feature_level >= STACK_STATES:
        return app is not None and has_passed_migrations(state, app, revision)
    # Below this feature level, a rollback does not restore one-shot apps, so they still need the failed deploy's
    # migration.
    return not (app and was_one_shot(state, app)) and infer_migrations_done(state, spec.namespace, app, revision)


def _find_pending_migration(state: State, app: App | None, dependency: Dependency) -> AwaitedApp | None:
    """Return the running deploy's migration as an unmet dependency, while the migration app still has its old spec.

    A successful run of the old spec must not satisfy the dependency.
    """
    if app is None or dependency.condition != "completed" or (other := state.apps.get(dependency.app)) is None:
        return None
    name = strip_namespace(other.name)
    for key in state.get_indexed_keys(secondary_indexes.OPEN_DEPLOYS, other.spec.namespace):
        row = state.stack_deploys[key]
        migration = row.migrations.get(name)
        if migration is None or row.rollback_changes is not None or name in row.overridden:
            continue
        if migration.status is MigrationStatus.SUCCEEDED or migration.revision == get_next_revision(state, other):
            continue
        if row.follows_restore and row.status is StackDeployStatus.QUEUED:
            continue
        # A queued deploy aborts the rollouts of the apps that it updates, or waits for their end.
        is_queued = row.status is StackDeployStatus.QUEUED and bool(app.rollout)
        if not (
            is_queued and any((each.name, each.change) == (strip_namespace(app.name), "update") for each in row.changes)
        ):
            return AwaitedApp(other.name, 0, 1, dependency.condition)
    return None


def was_one_shot(state: State, app: App) -> bool:
    """Return whether the app's last update treated it as a one-shot.

    The current state cannot be used for this, because a crashed server looks like a one-shot.
    """
    last = state.find_active_deployment(app) or state.deployments.get(app.failed_rollout or "")
    return is_completion_awaited(state, app) or (last is not None and last.one_shot)


def list_awaited_apps(state: State, app: App, revision: int) -> list[App]:
    """Return the existing apps that this revision is waiting for, directly or transitively."""
    found, unvisited = dict[str, App](), [(app.name, revision)]
    while unvisited:
        for awaited in list_unmet_dependencies(state, *unvisited.pop()):
            if awaited.name not in found and awaited.name in state.apps:
                found[awaited.name] = state.apps[awaited.name]
                unvisited.append((awaited.name, get_next_revision(state, found[awaited.name])))
    return list(found.values())


def list_dependency_replicas(state: State, app: App) -> list[Task]:
    """Return the replicas of all apps that the app's next revision depends on, directly or transitively."""
    names = dict.fromkeys(each.app for each in list_transitive_dependencies(state, [app.name]))
    return [
        task for name in names if name in state.apps for task in _list_desired_active_replicas(state, state.apps[name])
    ]


def list_transitive_dependencies(state: State, names: Iterable[str]) -> Iterator[Dependency]:
    """Yield the direct and transitive dependencies of the next revisions of these apps."""
    unvisited = sorted(names)
    seen = set(unvisited)
    while unvisited:
        if (app := state.apps.get(unvisited.pop())) is None:
            continue
        for dependency in _get_revision_spec(state, app, get_next_revision(state, app)).depends_on:
            yield dependency
            if dependency.app not in seen:
                seen.add(dependency.app)
                unvisited.append(dependency.app)


def find_failed_dependency(state: State, name: str, revision: int) -> Task | None:
    """Return an ended replica that makes a direct or transitive dependency of this revision unsatisfiable, or None."""
    waiting, seen = [(name, revision)], {name}
    while waiting:
        name, revision = waiting.pop()
        tasks = [task for task in state.list_app_tasks(name) if task.wanted and task.revision == revision]
        if tasks and all(task.node_id is not None or task.has_completed for task in tasks):
            continue
        for awaited in list_unmet_dependencies(state, name, revision):
            app = state.apps.get(awaited.name)
            # A deployment may yet repair the dependency, or be rolled back.
            if app is None or app.rollout:
                continue
            current = (task for task in _list_desired_active_replicas(state, app) if not state.is_outdated(task))
            failed = [
                task
                for task in current
                if will_never_serve(task) and not _meets_condition(state, task, awaited.condition)
            ]
            if failed and app.spec.replicas - len(failed) < awaited.needed:
                return failed[0]
            if app.name not in seen:
                seen.add(app.name)
                waiting.append((app.name, app.revision))
    return None


def describe_failed_dependency(task: Task) -> str:
    """Return the error message for an app whose dependency, `task`, has ended or failed."""
    verb = "has ended" if task.has_completed else "has failed"
    return f"{strip_namespace(task.app)}, which it depends on, {verb}: {task.message or task.status.state.api_name}"


def evaluate_dependency(state: State, dependency: Dependency, *, awaits_updates: bool) -> AwaitedApp | None:
    """Return the progress of an unmet dependency, or None if the dependency is satisfied."""
    app = state.apps.get(dependency.app)
    if app is None:
        return AwaitedApp(dependency.app)
    tasks, needed = _list_desired_active_replicas(state, app), app.spec.min_available_count
    if dependency.condition == "completed":
        # The run of the last migration says nothing about the next one.
        revision = get_next_revision(state, app)
        tasks = [task for task in tasks if task.revision == revision and task.generation == app.generation]
    elif awaits_updates and (update := _find_unattended_deployment(state, app)) is not None:
        # The old replicas are about to stop, and many programs exit if their database is down when they start.
        tasks = [task for task in tasks if task.revision == update.new_revision]
        needed = min(needed, 1)
    elif awaits_updates and _is_rolling_back(state, app):
        tasks = [task for task in tasks if task.revision == app.revision]
    if not app.spec.replicas and (deployment := _find_deployment_unless_rolling_back(state, app)) is not None:
        needed = min(1, deployment.replicas)
    ready = sum(_meets_condition(state, task, dependency.condition) for task in tasks)
    return None if ready >= needed else AwaitedApp(app.name, ready, needed, dependency.condition)


def _meets_condition(state: State, task: Task, condition: str) -> bool:
    match condition:
        case "started":
            return task.status.state >= TaskState.RUNNING
        case "completed":
            return task.status.state is TaskState.COMPLETED
    return state.serves(task)


def _list_desired_active_replicas(state: State, app: App) -> list[Task]:
    return [task for task in state.list_app_tasks(app.name) if task.wanted and not state.is_on_standby(task)]


def _find_deployment_unless_rolling_back(state: State, app: App) -> Deployment | None:
    deployment = state.find_active_deployment(app)
    return None if deployment is None or deployment.status is DeploymentStatus.ROLLING_BACK else deployment


def _is_rolling_back(state: State, app: App) -> bool:
    return (
        state.feature_level >= STACK_STATES
        and bool(app.rollout)
        and _find_deployment_unless_rolling_back(state, app) is None
    )


def _find_unattended_deployment(state: State, app: App) -> Deployment | None:
    """Return the app's deployment if it replaces replicas without a canary phase or manual approval.

    Those steps may take days.
    """
    deployment = state.find_active_deployment(app)
    if deployment is None or deployment.status is not DeploymentStatus.IN_PROGRESS or deployment.promoted:
        return None
    return deployment if isinstance(deployment.strategy, RollingUpdate | Simple) and not deployment.in_place else None


def get_next_revision(state: State, app: App) -> int:
    deployment = _find_deployment_unless_rolling_back(state, app)
    return app.revision if deployment is None else deployment.new_revision


def _get_revision_spec(state: State, app: App, revision: int) -> AppSpec:
    # Changes that do not replace the replicas, such as to `depends_on`, do not create a new revision.
    return app.spec if app.revision == revision else state.specs[app.name, revision]


def find_replica_awaiting_start(state: State, app: App) -> Task | None:
    """Return a replica that has run, failed, and stays down until a user starts the app.

    A failed migration is excluded, because the failed deploy has its own advice.
    """
    for task in list_ended_replicas(state, app):
        status = task.status
        if status.final and status.state is TaskState.FAILED and status.started_at_s is not None:
            return None if is_completion_awaited(state, app) else task
    return None
