"""The current deploy of a stack, and the recorded results of its migrations."""

from collections.abc import Iterator

from consensus.model.added_database import find_added_database_volume
from consensus.model.app import App
from consensus.model.moment import Moment
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import Migration, MigrationStatus, StackDeploy, StackDeployStatus, make_deploy_id
from consensus.model.stack_state import CurrentDeploy
from consensus.store import secondary_indexes
from consensus.store.state import State


def find_current_deploy(state: State, stack: str) -> CurrentDeploy | None:
    """Return the version that the stack should run, or None if no deploy has succeeded or below feature level 7."""
    row = state.stack_states.get(stack)
    return None if row is None else row.current


def has_deployed_code(state: State, stack: str) -> bool:
    """Return whether a deploy has succeeded with any service other than added databases."""
    if (current := find_current_deploy(state, stack)) is None:
        return False
    apps = filter(None, current.objects.apps.values())
    return any(current.objects.jobs.values()) or any(find_added_database_volume(spec) is None for spec in apps)


def have_all_replicas_completed(state: State, app: App) -> bool:
    """Return whether all replicas are of the app's current revision and have exited with code 0."""
    replicas = [task for task in state.list_app_tasks(app.name) if task.wanted]
    return bool(replicas) and all(task.has_completed and task.revision == app.revision for task in replicas)


def has_one_shot_succeeded(state: State, app: App) -> bool:
    """Return whether the app's current revision is a one-shot that has completed, now or in an earlier run."""
    row = state.stack_states.get(app.spec.namespace)
    return (
        row is not None and row.completed.get(strip_namespace(app.name)) == app.revision
    ) or have_all_replicas_completed(state, app)


def has_passed_migrations(state: State, app: App, revision: int) -> bool:
    """Return whether this revision's own migrations had already finished when a newer deploy began."""
    row = state.stack_states.get(app.spec.namespace)
    return row is not None and row.started.get(strip_namespace(app.name)) == revision


def is_removed_by_deploy(state: State, stack: str, key: str) -> bool:
    """Return whether the running deploy has removed this service from the stack, for example by renaming it."""
    row = state.stack_states.get(stack)
    return (
        key not in state.apps
        and row is not None
        and row.baseline is not None
        and strip_namespace(key) in row.baseline.apps
    )


def rolls_back_to_stopped(state: State, app: App) -> bool:
    """Return whether a rollback in progress returns the app to the stopped state that it had before the deploy."""
    row = state.stack_states.get(app.spec.namespace)
    if row is None or row.baseline is None or strip_namespace(app.name) not in row.baseline.stopped:
        return False
    keys = state.get_indexed_keys(secondary_indexes.OPEN_DEPLOYS, row.stack)
    return any(state.stack_deploys[key].status is StackDeployStatus.ROLLING_BACK for key in keys)


def list_migration_records(state: State, app: App) -> Iterator[Migration]:
    """Yield the migration record of each deploy in which the app runs, or will run, as a migration."""
    name = strip_namespace(app.name)
    for key in state.get_indexed_keys(secondary_indexes.DEPLOYS_BY_MIGRATION, (app.spec.namespace, name)):
        yield state.stack_deploys[key].migrations[name]


def is_migration_blocked_by_rollback(state: State, app: App) -> bool:
    """Return whether the app is a migration that must not start, because its deploy is about to be rolled back."""
    if not any(each.status is MigrationStatus.PENDING for each in list_migration_records(state, app)):
        return False
    rows = (
        state.stack_deploys[key] for key in state.get_indexed_keys(secondary_indexes.OPEN_DEPLOYS, app.spec.namespace)
    )
    return any(map(_awaits_rollback, rows))


def _awaits_rollback(row: StackDeploy) -> bool:
    if row.is_queued_rollback:
        return not row.follows_restore
    return row.status is StackDeployStatus.ROLLING_BACK and row.rollback_changes is None


def find_creation(state: State, stack: str, current: CurrentDeploy) -> Moment:
    """Return when the stack's current deploy was submitted. Only the time is known if it is not in the history."""
    row = state.stack_deploys.get(make_deploy_id(stack, current.number))
    return Moment(current.created_at_s) if row is None else row.creation
