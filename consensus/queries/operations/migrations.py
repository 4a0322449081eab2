"""Queries about a stack's data migrations: one-shot apps that must not be run twice automatically.

A migration whose node is lost or drained gets no successor, because that could repeat work that is already done.
"""

from consensus.log.feature_levels import STACK_DEPLOYS, STACK_STATES
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.stack_deploy import MigrationStatus, StackDeployStatus
from consensus.model.task import Task, TaskState
from consensus.queries.apps.dependencies import is_migration, will_never_serve
from consensus.queries.deploys.stack_deploys import list_deploys, list_desired_replicas
from consensus.queries.deploys.stack_state import has_one_shot_succeeded, have_all_replicas_completed
from consensus.queries.volumes.volume_groups import list_task_groups
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label


def must_stay_on_node(state: State, app: App, task: Task) -> bool:
    """Return whether the task is a migration that may have started, and so must not be moved or replaced.

    This is false once a user has replaced the task. It is also false for a migration that mounts a replicated volume,
    which follows the volume because other services wait for its failover or move.
    """
    if state.feature_level < STACK_DEPLOYS or STACK_LABEL not in app.spec.labels or app.spec.is_global:
        return False
    is_current = task.wanted and not task.run and task.generation == app.generation
    if not (is_current and task.status.state >= TaskState.PREPARING and state.is_revision_desired(app, task.revision)):
        return False
    return is_migration(state, app) and not any(group.mirrors for group in list_task_groups(state, task))


def is_unfinished_migration(state: State, app: App, task: Task) -> bool:
    """Return whether the task is a migration that must stay on its node, and has not reported its end."""
    return not task.status.state.terminal and must_stay_on_node(state, app, task)


def find_lost_migration_node(state: State, app: App) -> Node | None:
    """Return the lost node on which the app's migration was running, or None."""
    for task in state.list_app_tasks(app.name):
        node = state.nodes.get(task.node_id or "")
        if node is not None and node.status is NodeStatus.LOST and is_unfinished_migration(state, app, task):
            return node
    return None


def list_running_migrations(state: State, stack: str) -> list[Task]:
    """Return the stack's scheduled migrations that have not ended, except on lost nodes, where they may never end."""
    return [
        task
        for app in list_rows_by_label(state, "apps", stack, STACK_LABEL, stack)
        if is_migration(state, app) and find_lost_migration_node(state, app) is None
        for task in list_desired_replicas(state, app)
        if task.node_id is not None and not will_never_serve(task)
    ]


def must_not_rerun_after_abort(state: State, app: App) -> bool:
    """Return whether the app is a migration that must not run its current revision again if its update is aborted.

    This is the case if its last run failed or was lost, or if a queued deploy supersedes it.
    """
    if has_one_shot_succeeded(state, app):
        return False
    name, rows = strip_namespace(app.name), list_deploys(state, app.spec.namespace)
    statuses = [row.migrations[name].status for row in rows if name in row.migrations]
    if statuses and rows[-1].status is StackDeployStatus.QUEUED:
        return True
    last = next((each for each in reversed(statuses) if each is not MigrationStatus.PENDING), None)
    return last in (MigrationStatus.FAILED, MigrationStatus.UNKNOWN)


def reruns_only_on_request(state: State, app: App) -> bool:
    """Return whether the app is a migration or completed one-shot that runs again only on a user's command."""
    if state.feature_level < STACK_STATES or STACK_LABEL not in app.spec.labels:
        return False
    if is_migration(state, app) or have_all_replicas_completed(state, app):
        return True
    # Nothing waits for the failed migration of a superseded deploy.
    is_listed = any(strip_namespace(app.name) in row.migrations for row in list_deploys(state, app.spec.namespace))
    return is_listed and all(task.status.final for task in list_desired_replicas(state, app))
