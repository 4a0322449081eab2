"""Finds the step that a stack deploy has reached: its migrations, the start of its services, or their checks.

The steps only describe a deploy for people. No decision depends on them.
"""

from collections.abc import Iterator

from consensus.model.app import App
from consensus.model.stack_deploy import DeployStepName, MigrationStatus, StackDeploy, StackDeployStatus
from consensus.model.task import Task, TaskState
from consensus.queries.apps.dependencies import get_next_revision
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_desired_replicas
from consensus.store.state import State


def find_reached_step(state: State, row: StackDeploy) -> DeployStepName:
    """Return the step of a deploy in progress. The checks begin once each changed service has started a replica."""
    if row.status is StackDeployStatus.QUEUED:
        return "wait"
    if row.status is StackDeployStatus.ROLLING_BACK:
        return "rollback"
    if row.status is StackDeployStatus.FINISHING:
        return "check"
    if any(each.status is not MigrationStatus.SUCCEEDED for each in row.migrations.values()):
        return "migrate"
    apps = list_changed_apps(state, row)
    return "check" if all(not app.spec.replicas or list_started_replicas(state, app) for app in apps) else "start"


def list_changed_apps(state: State, row: StackDeploy) -> Iterator[App]:
    """Yield the apps that the deploy creates, updates or starts, without its migrations."""
    for each in row.changes:
        is_changed = each.change != "delete" and (each.change != "none" or each.deployment_id)
        if each.kind == "app" and is_changed and each.name not in row.migrations:
            yield from filter(None, [find_row_by_name(state, "apps", row.stack, each.name)])


def list_started_replicas(state: State, app: App) -> list[Task]:
    """Return the replicas of an app's newest version whose containers have started."""
    revision = get_next_revision(state, app)
    started = (task for task in list_desired_replicas(state, app) if task.status.state >= TaskState.RUNNING)
    return [task for task in started if task.revision == revision and not state.is_outdated(task)]
