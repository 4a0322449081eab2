"""Migrations whose node is lost or drained. They get no successor, because it would repeat work that may be done."""

from __future__ import annotations

from consensus.log.features import STACK_DEPLOYS, STACK_STATES
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL
from consensus.model.namespace import short
from consensus.model.node import Node, NodeStatus
from consensus.model.stack_deploy import MigrationStatus, StackDeployStatus
from consensus.model.task import Task, TaskState
from consensus.queries.endings import has_ended
from consensus.queries.stack_deploys import is_migration, list_deploys, list_replicas
from consensus.queries.stack_state import has_completed, has_succeeded
from consensus.queries.volume_groups import list_task_groups
from consensus.store.state import State
from consensus.store.tables import list_labelled


def must_stay(state: State, app: App, task: Task) -> bool:
    """Return whether the task is a stack's migration that may have started, and that no user has replaced.

    One that mounts a volume with copies follows that volume, since other services wait for its failover or move.
    """
    if state.feature_level < STACK_DEPLOYS or STACK_LABEL not in app.spec.labels or app.spec.is_global:
        return False
    is_current = task.wanted and not task.run and task.generation == app.generation
    if not (is_current and task.status.state >= TaskState.PREPARING and state.is_live(app, task.revision)):
        return False
    return is_migration(state, app) and not any(group.mirrors for group in list_task_groups(state, task))


def is_unfinished(state: State, app: App, task: Task) -> bool:
    """Return whether the task is such a migration, and has not reported its end."""
    return not task.status.state.terminal and must_stay(state, app, task)


def find_lost_node(state: State, app: App) -> Node | None:
    """Return the lost node on which the app's migration was running; None if there is none."""
    for task in state.list_app_tasks(app.name):
        node = state.nodes.get(task.node_id or "")
        if node is not None and node.status is NodeStatus.LOST and is_unfinished(state, app, task):
            return node
    return None


def list_running_migrations(state: State, stack: str) -> list[Task]:
    """Return the stack's migrations that have a node and have not ended. Those on lost nodes may never end."""
    return [
        task
        for app in list_labelled(state, "apps", stack, STACK_LABEL, stack)
        if is_migration(state, app) and find_lost_node(state, app) is None
        for task in list_replicas(state, app)
        if task.node_id is not None and not has_ended(task)
    ]


def needs_request(state: State, app: App) -> bool:
    """Return whether the app is a migration whose present revision must not run just because its update is aborted.

    That is so if its last run has failed or was lost, or if a queued deploy supersedes it.
    """
    if has_succeeded(state, app):
        return False
    name, rows = short(app.name), list_deploys(state, app.spec.namespace)
    statuses = [row.migrations[name].status for row in rows if name in row.migrations]
    if statuses and rows[-1].status is StackDeployStatus.QUEUED:
        return True
    last = next((each for each in reversed(statuses) if each is not MigrationStatus.PENDING), None)
    return last in (MigrationStatus.FAILED, MigrationStatus.UNKNOWN)


def keeps_result(state: State, app: App) -> bool:
    """Return whether the app is a stack's migration, or completed one-shot, that only a user's command runs again."""
    if state.feature_level < STACK_STATES or STACK_LABEL not in app.spec.labels:
        return False
    if is_migration(state, app) or has_completed(state, app):
        return True
    # Nothing waits for the failed migration of a superseded deploy.
    is_listed = any(short(app.name) in row.migrations for row in list_deploys(state, app.spec.namespace))
    return is_listed and all(task.status.final for task in list_replicas(state, app))
