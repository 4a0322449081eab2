"""Tracks the migrations of a stack deploy: one-shot services and jobs that must run to completion.

This module lists them and records their results. It also restores old versions of them without running them again.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from consensus.apply import rollout
from consensus.apply.deployment_hook import stop_hooks
from consensus.apply.draft import Draft
from consensus.apply.stack_change_blockers import find_running_deployment
from consensus.apply.task import restore_completion
from consensus.log.feature_levels import STACK_STATES
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import DeploymentStatus
from consensus.model.event import EventType
from consensus.model.job import Job, JobSpec
from consensus.model.job_run import JobRunStatus
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import Migration, MigrationStatus, StackDeploy, StackDeployStatus
from consensus.queries.apps.dependencies import get_next_revision, will_never_serve
from consensus.queries.apps.lost_replicas import is_on_lost_node
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_deploys, list_desired_replicas
from consensus.store import secondary_indexes
from consensus.store.state import State

_UNFINISHED = (MigrationStatus.RUNNING, MigrationStatus.UNKNOWN)


def list_migrations(objects: ReplacedObjects) -> list[str]:
    """Return the names of the apps whose completion others wait for, and of the jobs without a schedule."""
    specs: list[AppSpec | JobSpec] = [*filter(None, objects.apps.values()), *filter(None, objects.jobs.values())]
    needs = ((spec.namespace, each) for spec in specs for each in spec.depends_on if each.condition == "completed")
    awaited = {each.app.removeprefix(f"{namespace}/") for namespace, each in needs}
    apps = (name for name, spec in objects.apps.items() if spec and name in awaited and spec.restart.policy != "always")
    jobs = (name for name, spec in objects.jobs.items() if spec and not (spec.schedule or spec.suspended))
    return sorted((*apps, *jobs))


def with_migration_records(state: State, row: StackDeploy) -> StackDeploy:
    """Return the deploy with a record for each migration, tied to the revision that runs it.

    A migration whose change is still queued has no revision yet.
    """
    if state.feature_level < STACK_STATES:
        return row
    is_queued = row.status is StackDeployStatus.QUEUED
    queued = {each.name for each in row.changes if is_queued and each.kind in ("app", "job") and each.change != "none"}

    def attach(name: str) -> Migration:
        if name in queued or (found := _find_workload(state, row, name)) is None:
            return Migration()
        revision = get_next_revision(state, found) if isinstance(found, App) else found.revision
        return _refresh_migration_record(state, row, name, Migration(revision=revision))

    return replace(row, migrations={name: attach(name) for name in list_migrations(row.objects)})


def update_migration_records(draft: Draft) -> None:
    """After an entry is applied, update the deploys' migration records, without bumping the deploys' versions."""
    state = draft.state
    if not (terms := state.list_terms(secondary_indexes.DEPLOYS_BY_MIGRATION)):
        return
    names, tables = set(map(strip_namespace, draft.touched_apps)), {table for table, _ in draft.written}
    is_any = not tables.isdisjoint(("nodes", "runs"))
    for stack, name in sorted(term for term in terms if is_any or term[1] in names):
        for key in sorted(state.get_indexed_keys(secondary_indexes.DEPLOYS_BY_MIGRATION, (stack, name))):
            row = draft.state.stack_deploys[key]
            if (seen := _refresh_migration_record(state, row, name, row.migrations[name])) != row.migrations[name]:
                draft.put(replace(row, migrations=row.migrations | {name: seen}))


def trigger_migration_replan(draft: Draft, row: StackDeploy) -> None:
    """Make the leader plan the stack's migrations again, because their start depends on the deploy's status."""
    names = {name for each in list_deploys(draft.state, row.stack) for name in each.migrations}
    found = (find_row_by_name(draft.state, "apps", row.stack, name) for name in names)
    draft.touched_apps.update(each.name for each in found if each is not None)


def _find_workload(state: State, row: StackDeploy, name: str) -> App | Job | None:
    found: App | Job | None = find_row_by_name(state, "jobs" if name in row.objects.jobs else "apps", row.stack, name)
    return found


def _refresh_migration_record(state: State, row: StackDeploy, name: str, known: Migration) -> Migration:
    """Return a migration's record, updated with its current status.

    The record's revision is cleared once the deploy has ended and the migration's result is final.
    """
    found = _find_workload(state, row, name)
    if isinstance(found, App):
        seen = _get_app_migration_status(state, found, known.revision)
        is_coming = bool(found.rollout) and get_next_revision(state, found) == known.revision
    else:
        seen, is_coming = None if found is None else _get_job_migration_status(state, found, known.revision), False
    if seen is None or (seen is MigrationStatus.PENDING and known.status in _UNFINISHED):
        status = MigrationStatus.UNKNOWN if known.status in _UNFINISHED else known.status
    else:
        status = seen
    has_result = status in (MigrationStatus.SUCCEEDED, MigrationStatus.FAILED)
    is_over = row.status.is_final and (has_result or (seen is None and not is_coming))
    return Migration(status=status, revision=0 if is_over else known.revision)


def _get_app_migration_status(state: State, app: App, revision: int) -> MigrationStatus | None:
    """Return the migration status of an app's revision, or None if the revision has no replicas."""
    tasks = [task for task in list_desired_replicas(state, app) if task.revision == revision]
    if not tasks:
        return None
    if running := [task for task in tasks if task.node_id is not None and not will_never_serve(task)]:
        return (
            MigrationStatus.UNKNOWN
            if any(is_on_lost_node(state, each) for each in running)
            else MigrationStatus.RUNNING
        )
    if all(task.has_completed for task in tasks):
        return MigrationStatus.SUCCEEDED
    has_failed = any(will_never_serve(task) and not task.has_completed for task in tasks)
    return MigrationStatus.FAILED if has_failed else MigrationStatus.PENDING


def _get_job_migration_status(state: State, job: Job, revision: int) -> MigrationStatus | None:
    if job.revision != revision:
        return None
    if not (runs := state.list_runs(job.name)):
        return MigrationStatus.PENDING
    results = {JobRunStatus.RUNNING: MigrationStatus.RUNNING, JobRunStatus.SUCCEEDED: MigrationStatus.SUCCEEDED}
    return results.get(runs[-1].status, MigrationStatus.FAILED)


def mark_one_shots_completed(draft: Draft, stack: str, names: Iterable[str]) -> None:
    """Mark these one-shot apps as completed instead of running them, because their versions succeeded before."""
    for name in sorted(names):
        if (app := find_row_by_name(draft.state, "apps", stack, name)) is None:
            continue
        if (update := find_running_deployment(draft.state, app)) is not None:
            stop_hooks(draft, update, "the one-shot does not run again")
            if not update.promoted:
                update = rollout.promote_spec(draft, app, update)
            app = rollout.retire_standby_replicas(draft, draft.state.apps[app.name])
            update = rollout.finish(draft, app, update, DeploymentStatus.COMPLETED, "restored without running it again")
            rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_COMPLETED, update)
        restore_completion(draft, app := draft.state.apps[app.name])
        if not app.spec.replicas and (row := draft.state.stack_states.get(stack)) is not None:
            # A stopped app has no replica that could show the result, so record it in the stack's row.
            draft.put(replace(row, completed=row.completed | {name: app.revision}))
