"""Maintains the records of which migrations have started on which data (`consensus.model.migration_record`)."""

from collections.abc import Container, Iterable, Sequence
from itertools import takewhile

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.log.feature_levels import MIGRATION_RECORDS
from consensus.model.migration_record import (
    ANY_DATABASE,
    UNKNOWN_VERSION,
    MigrationRecord,
    MigrationRecords,
    MigrationRun,
    MigrationTarget,
    MigrationVersion,
    RecordedVersion,
)
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.task import Task
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress, find_row_by_name, list_deploys
from consensus.queries.stacks.migrated_data import (
    compute_version,
    describe_skip,
    get_records,
    is_recorded_migration,
    list_stack_records,
    list_targets,
    rebuilds_earlier_commit,
)
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.databases import list_volume_databases
from consensus.store.state import State
from consensus.store.tables import list_keys

_COMMAND_FIELDS = frozenset(("entrypoint", "command", "args"))
_MAX_LINES = 10
"""The number of lineages in `Database.line_migrations`."""


def set_volume_records(draft: Draft, key: str, records: MigrationRecords) -> None:
    """Give a volume the records that came with its new data."""
    if (volume := draft.state.volumes.get(key)) is not None and volume.migrations != records:
        draft.put(replace(volume, migrations=records))
        if records and (live := find_live_copy(draft.state, key, volume.node_id)) is not None:
            for database in list_volume_databases(draft.state, key):
                lines = (dict(database.line_migrations) | {live.line: records}).items()
                draft.put(replace(database, line_migrations=tuple(lines)[-_MAX_LINES:]))


def set_stack_records(draft: Draft, stack: str, records: MigrationRecords) -> None:
    if (row := draft.state.stack_states.get(stack)) is not None and row.migrations != records:
        draft.put(replace(row, migrations=records))


def resolve_unknown_databases(draft: Draft, spec: WorkloadSpec, targets: Sequence[MigrationTarget]) -> None:
    """Assign a migration's records of an unknown database to `targets`, so that a later database counts as new."""
    name = strip_namespace(spec.name)
    for volume in sorted({"", *(each.volume for each in targets)}):
        records = get_records(draft.state, spec.namespace, volume)
        databases = [each.database for each in targets if each.volume == volume]
        unknown = next((each for each in records if (each.migration, each.database) == (name, ANY_DATABASE)), None)
        if unknown is not None and ANY_DATABASE not in databases:
            resolved = (replace(unknown, database=database) for database in databases)
            _store(draft, spec.namespace, volume, (*(each for each in records if each is not unknown), *resolved))


def record_rebuilt_version(draft: Draft, spec: WorkloadSpec, targets: Sequence[MigrationTarget]) -> None:
    """Record a migration as old if a rollback has built it from an old commit, which may give it a new digest.

    A commit that has left the history is older than all that remain.
    """
    state, stack, name = draft.state, spec.namespace, strip_namespace(spec.name)
    if (row := find_deploy_in_progress(state, stack)) is None or not rebuilds_earlier_commit(state, row):
        return
    earlier = (each for each in list_deploys(state, stack)[:-1] if each.source.commit == row.source.commit)
    builds = [_find_deployed_version(state, each.objects, name) for each in earlier]
    version = compute_version(state, spec)

    def is_newer(record: MigrationRecord) -> bool:
        return record.migration == name and (not builds or any(map(record.supersedes, filter(None, builds))))

    for target in targets:
        records = get_records(draft.state, stack, target.volume)
        marked = (
            each.with_oldest(version) if each.is_for(target.database) and is_newer(each) else each for each in records
        )
        _store(draft, stack, target.volume, marked)


def record_start(draft: Draft, task: Task) -> None:
    """Record that a migration's task has started, or may have, and whether it has succeeded."""
    stack = draft.state.specs[task.app, task.revision].namespace
    if task.migration is not None and stack in draft.state.stack_states:
        members = {strip_namespace(key) for table in ("apps", "jobs") for key in list_keys(draft.state, table, stack)}
        if (row := find_deploy_in_progress(draft.state, stack)) is not None:
            # It deletes the old services only in its last stage.
            members = {*row.objects.apps, *row.objects.jobs}
        name = strip_namespace(task.app)
        record_run(draft, stack, name, task.migration, members, at_s=draft.time_s, has_succeeded=task.has_completed)


def record_run(
    draft: Draft, stack: str, name: str, run: MigrationRun, members: Container[str], *, at_s: float, has_succeeded: bool
) -> None:
    """Add a run of the migration `name` to the records of its targets.

    `members` are the apps and jobs that were deployed with it. It continues the records of all other migrations,
    because it may be one of them under a new name.
    """
    versions: list[MigrationVersion] = []
    for target in run.targets:
        records = list(get_records(draft.state, stack, target.volume))
        if not any(each.migration == name and each.is_for(target.database) for each in records):
            records.append(MigrationRecord(migration=name, database=target.database))
        for index, each in enumerate(records):
            if each.is_for(target.database) and (each.migration == name or each.migration not in members):
                if all(known.version != run.version for known in each.versions):
                    versions = versions or _list_versions_up_to(draft.state, stack, name, run.version)
                    each = each.with_start(versions, at_s)
                records[index] = each.with_success(run.version) if has_succeeded else each
        _store(draft, stack, target.volume, records)


def record_unknown_successors(draft: Draft, stack: str, names: Iterable[str]) -> None:
    """Record that a newer version has superseded these migrations, unless they have records.

    That is all that a backup or a cluster from before feature level 9 may say about a rolled-back migration.
    """
    for name in sorted(names):
        state, app = draft.state, find_row_by_name(draft.state, "apps", stack, name)
        if app is None or not is_recorded_migration(state, app.name, stack) or list_stack_records(state, stack, name):
            continue
        own = RecordedVersion(version=compute_version(state, app.spec), has_succeeded=True)
        versions = own, RecordedVersion(version=UNKNOWN_VERSION)
        for target in list_targets(state, app.spec, None):
            record = MigrationRecord(migration=name, database=target.database, versions=versions)
            _store(draft, stack, target.volume, (*get_records(draft.state, stack, target.volume), record))


def record_changed_commands(draft: Draft, row: StackDeploy) -> None:
    """Record the commands that a settings change gives to migrations, so that none counts as an old version."""
    if draft.state.feature_level < MIGRATION_RECORDS or not row.source.settings:
        return
    changed = (each.name for each in row.changes if each.name in row.migrations and _COMMAND_FIELDS & {*each.fields})
    for name in changed:
        if (version := _find_deployed_version(draft.state, row.objects, name)) is None:
            continue
        for volume in ("", *list_keys(draft.state, "volumes", row.stack)):
            if records := get_records(draft.state, row.stack, volume):
                chosen = (each.with_chosen_command(version) if each.migration == name else each for each in records)
                _store(draft, row.stack, volume, chosen)


def report_skip(draft: Draft, stack: str, name: str) -> None:
    """Add a warning about a skipped migration to the deploy in progress, if there is one."""
    row, warning = find_deploy_in_progress(draft.state, stack), describe_skip(stack, name)
    if row is not None and warning not in row.warnings:
        # The version stays, because the warning invalidates none of the leader's decisions.
        draft.put(replace(row, warnings=(*row.warnings, warning)))


def _find_deployed_version(state: State, objects: ReplacedObjects, name: str) -> MigrationVersion | None:
    spec = objects.apps.get(name) or objects.jobs.get(name)
    return None if spec is None else compute_version(state, spec)


def _list_versions_up_to(state: State, stack: str, name: str, version: MigrationVersion) -> list[MigrationVersion]:
    """Return `version` after those deployed before it, which are older even on data that they never reached."""
    rows = (row for row in list_deploys(state, stack) if row.status is not StackDeployStatus.QUEUED)
    deployed = filter(None, (_find_deployed_version(state, row.objects, name) for row in rows))
    return [*takewhile(lambda each: each != version, deployed), version]


def _store(draft: Draft, stack: str, volume: str, records: Iterable[MigrationRecord]) -> None:
    if volume:
        set_volume_records(draft, volume, tuple(records))
    else:
        set_stack_records(draft, stack, tuple(records))
