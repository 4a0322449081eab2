"""Decides which data a migration can reach, and whether a newer version has migrated that data.

The records are described in `consensus.model.migration_record`.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from consensus.log.feature_levels import MIGRATION_RECORDS
from consensus.model.added_database import find_added_database_volume
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.database_addresses import MAX_TEXT_LENGTH, DatabaseAddress, list_database_addresses
from consensus.model.dependency import Dependency
from consensus.model.migration_record import (
    ANY_DATABASE,
    MigrationRecord,
    MigrationRecords,
    MigrationTarget,
    MigrationVersion,
)
from consensus.model.namespace import strip_namespace
from consensus.model.secret import SecretUnavailable
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.model.secret_references import REFERENCE
from consensus.model.stack_deploy import MigrationStatus, StackDeploy, StackDeployStatus
from consensus.model.task import Task
from consensus.model.variable_errors import reports_newer_schema
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.dependencies import is_migration, list_transitive_dependencies
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress, find_row_by_name, list_deploys
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys


def is_recorded_migration(state: State, key: str, stack: str) -> bool:
    """Return whether the app or job `key` is a migration of a stack, whose runs are recorded."""
    if state.feature_level < MIGRATION_RECORDS or stack not in state.stack_states:
        return False
    if (app := state.apps.get(key)) is not None:
        return key in state.get_indexed_keys(secondary_indexes.APPS_BY_STACK, stack) and is_migration(state, app)
    return key in state.get_indexed_keys(secondary_indexes.MIGRATION_JOBS, stack)


def is_run_requested(state: State, task: Task, stack: str) -> bool:
    """Return whether a user has asked for this version to run: by deploying its files, or by triggering its job."""
    row = find_deploy_in_progress(state, stack)
    if row is None or (migration := row.migrations.get(strip_namespace(task.app))) is None:
        return (run := state.runs.get(task.run)) is not None and run.reason == "manual"
    return (
        _deploys_files(state, row) and row.status is StackDeployStatus.APPLYING and migration.revision == task.revision
    )


def rebuilds_earlier_commit(state: State, row: StackDeploy) -> bool:
    """Return whether the deploy is a git stack's `stack rollback`, which builds an earlier commit again."""
    run = state.pipeline_runs.get(row.source.run_id)
    return run is not None and run.reason == "rollback"


def compute_version(state: State, spec: WorkloadSpec) -> MigrationVersion:
    """Return the version of a stored or user-facing spec. Variables and secrets are not part of it."""
    files = []
    for mount in sorted((each for each in spec.configs if each.env is None), key=lambda each: each.path("config")):
        row = find_row_by_name(state, "config_files", spec.namespace, strip_namespace(mount.name))
        stored = row and state.config_versions.get(make_version_row_key(row.name, mount.used_version or row.version))
        files.append((mount.path("config"), stored and stored.content))
    command = spec.entrypoint, spec.command, spec.args
    return MigrationVersion(_digest(spec.image_digest or spec.image), _digest(files), _digest(command))


def list_targets(state: State, spec: WorkloadSpec, open_secret: OpenSecret | None) -> tuple[MigrationTarget, ...]:
    """Return the databases that a migration can reach.

    These are the ones that it names. If it names none, they are its own volumes and those of its dependencies. If the
    name may be in a secret that cannot be read, they are all of the stack's data.
    """
    addresses, is_complete = _read_addresses(state, spec, open_secret)
    targets = {target for address in addresses for target in _resolve_address(state, spec, address)}
    if not targets and not is_complete:
        volumes = _select_data_volumes(state, list_keys(state, "volumes", spec.namespace))
        targets = {MigrationTarget(volume, ANY_DATABASE) for volume in ("", *volumes)}
    targets = targets or {MigrationTarget(volume, ANY_DATABASE) for volume in _list_reachable_volumes(state, spec)}
    return tuple(sorted(targets)) or (MigrationTarget("", ""),)


def get_records(state: State, stack: str, volume: str) -> MigrationRecords:
    """Return the records of a volume, or with "" those of the data outside the stack's volumes."""
    if not volume:
        return state.stack_states[stack].migrations
    # An unbound volume will start empty, unless a restore gives it data.
    row = state.volumes.get(volume)
    return () if row is None or row.node_id is None else row.migrations


def is_superseded(state: State, spec: WorkloadSpec, targets: Iterable[MigrationTarget]) -> bool:
    """Return whether a newer version of the migration has started on any of `targets`."""
    name, version = strip_namespace(spec.name), compute_version(state, spec)
    return any(
        record.migration == name and record.is_for(target.database) and record.supersedes(version)
        for target in targets
        for record in get_records(state, spec.namespace, target.volume)
    )


def list_stack_records(state: State, stack: str, name: str) -> list[MigrationRecord]:
    """Return the records of the migration `name` on all of the stack's data."""
    volumes = ("", *list_keys(state, "volumes", stack)) if stack in state.stack_states else ()
    return [each for volume in volumes for each in get_records(state, stack, volume) if each.migration == name]


def has_version_succeeded(state: State, spec: WorkloadSpec) -> bool:
    """Return whether this version of a migration, or a newer one, has succeeded on any of the stack's data."""
    records = list_stack_records(state, spec.namespace, strip_namespace(spec.name))
    return any(each.has_done(compute_version(state, spec)) for each in records)


def list_migrations_behind_data(state: State, stack: str) -> list[str]:
    """Return the completed migrations whose work is gone, because a volume has since been restored to older data."""
    behind = []
    for key in state.find(secondary_indexes.APPS_BY_STACK, stack):
        tasks, name = state.list_app_tasks(key), strip_namespace(key)
        if not tasks or not all(each.has_completed for each in tasks) or not is_recorded_migration(state, key, stack):
            continue
        version = compute_version(state, state.apps[key].spec)
        reached = {target.volume for each in tasks if each.migration for target in each.migration.targets}
        for volume in (state.volumes[each] for each in list_keys(state, "volumes", stack)):
            records = [each for each in volume.migrations if each.migration == name]
            # The run's targets decide: a backup may predate the first run, and a volume may no longer be in use.
            is_target = volume.name in reached if reached else bool(records)
            if volume.restored_line and is_target and not any(each.has_done(version) for each in records):
                behind.append(name)
                break
    return behind


def find_migration_behind_schema(state: State, stack: str) -> tuple[StackDeploy, str] | None:
    """Return the newest deploy of files and its migration, if that failed on a newer schema and is now skipped.

    Changes of settings, restores and rollbacks then succeed, but those files would fail again.
    """
    rows = (each for each in reversed(list_deploys(state, stack)) if _deploys_files(state, each))
    if (row := next(rows, None)) is None:
        return None
    for name, migration in sorted(row.migrations.items()):
        spec = row.objects.apps.get(name) or row.objects.jobs.get(name)
        if migration.status is not MigrationStatus.FAILED or spec is None or not _was_skipped(state, stack, name):
            continue
        logs = (replica.last_lines for each in row.failures if each.name == name for replica in each.replicas)
        if _is_superseded_anywhere(state, stack, name, spec) or any(map(reports_newer_schema, logs)):
            return row, name
    return None


def has_failed_on_newer_data(state: State, app: App) -> bool:
    """Return whether the app is a migration whose run has failed, and whose next start would skip it."""
    spec, tasks = app.spec, state.list_app_tasks(app.name)
    has_failed = any(each.wanted and each.migration and each.status.final and not each.has_completed for each in tasks)
    return has_failed and _is_superseded_anywhere(state, spec.namespace, strip_namespace(app.name), spec)


def _deploys_files(state: State, row: StackDeploy) -> bool:
    return not (row.source.kind == "rollback" or row.source.settings or rebuilds_earlier_commit(state, row))


def _was_skipped(state: State, stack: str, name: str) -> bool:
    """Return whether a migration's newest task has completed without running."""
    workload = find_row_by_name(state, "apps", stack, name) or find_row_by_name(state, "jobs", stack, name)
    if workload is None:
        return False
    newest = max(state.list_app_tasks(workload.name), key=lambda each: each.created_at_s, default=None)
    is_unrecorded = newest is not None and newest.has_completed and newest.migration is None
    # A task from before feature level 9 has no `migration` either.
    return is_unrecorded and _is_superseded_anywhere(state, stack, name, workload.spec)


def _is_superseded_anywhere(state: State, stack: str, name: str, spec: WorkloadSpec) -> bool:
    version = compute_version(state, spec)
    return any(each.supersedes(version) for each in list_stack_records(state, stack, name))


def describe_skip(stack: str, name: str) -> str:
    return (
        f"{name} counts as completed without running, because a newer version has run on the data;"
        f" `hivemind stack run -n {stack} {name}` runs it anyway"
    )


def warn_of_skipped_migrations(state: State, keys: Iterable[str], open_secret: OpenSecret) -> Iterator[str]:
    """Yield a warning for each of these apps that a start or restart will not run."""
    for spec in (state.apps[key].spec for key in keys):
        if is_recorded_migration(state, spec.name, spec.namespace) and is_superseded(
            state, spec, list_targets(state, spec, open_secret)
        ):
            yield describe_skip(spec.namespace, strip_namespace(spec.name))


def _read_addresses(
    state: State, spec: WorkloadSpec, open_secret: OpenSecret | None
) -> tuple[list[DatabaseAddress], bool]:
    """Return the databases that a spec names, and whether all of its secrets could be read."""
    variables, texts, is_complete = dict(spec.env), [], True
    for mount in spec.secrets:
        if (value := _read_secret(state, mount.name, mount.used_version, open_secret)) is None:
            is_complete = False
        elif mount.env is None:
            texts.append(value)
        else:
            variables[mount.env] = value

    def expand(text: str) -> str:
        # The limits keep many references to a large secret from filling the memory.
        return REFERENCE.sub(lambda found: variables.get(found[1], "")[:MAX_TEXT_LENGTH], text[: MAX_TEXT_LENGTH + 1])

    words = (*(spec.entrypoint or ()), *(spec.command or ()), *(spec.args or ()))
    expanded = {name: expand(value) for name, value in variables.items()}
    return list_database_addresses(expanded, (*texts, *map(expand, words))), is_complete


def _read_secret(state: State, key: str, version: int, open_secret: OpenSecret | None) -> str | None:
    if open_secret is None or key not in state.secrets:
        return None
    try:
        return open_secret(state, key, version or state.secrets[key].version).decode(errors="replace")
    except SecretUnavailable:
        # The node reports this error when it starts the container.
        return None


def _resolve_address(state: State, spec: WorkloadSpec, address: DatabaseAddress) -> list[MigrationTarget]:
    """Return the volumes that hold a database. They identify it even after its service is renamed."""
    if not address.host:
        volumes = _list_written_volumes(state, spec)
    else:
        name, _, domain = address.host.partition(".")
        servers = (state.apps[key].spec for key in list_keys(state, "apps", spec.namespace))
        is_local = domain.partition(".")[0] in ("", spec.namespace)
        named = (each for each in servers if is_local and name in map(strip_namespace, (each.name, *each.aliases)))
        volumes = [
            volume
            for each in named
            for volume in _list_written_volumes(state, each) or _list_reachable_volumes(state, each)
        ]
    return [MigrationTarget(each, _digest(address.name)) for each in volumes] or [MigrationTarget("", _digest(address))]


def _list_reachable_volumes(state: State, spec: WorkloadSpec) -> list[str]:
    direct = [each.app for each in _get_dependencies(state, spec)]
    keys = sorted({*direct, *(each.app for each in list_transitive_dependencies(state, direct))})
    specs = (state.apps[key].spec for key in keys if key in state.apps)
    # A migration that used an added database would have its URL.
    own = (spec, *(each for each in specs if each.namespace == spec.namespace and not find_added_database_volume(each)))
    return [volume for each in own for volume in _list_written_volumes(state, each)]


def _get_dependencies(state: State, spec: WorkloadSpec) -> Sequence[Dependency]:
    if (job := state.jobs.get(spec.name)) is not None:
        return job.spec.depends_on
    return spec.depends_on if isinstance(spec, AppSpec) else ()


def _list_written_volumes(state: State, spec: WorkloadSpec) -> list[str]:
    keys = [mount.resolve_for_replica(1).name for mount in spec.all_volume_mounts if not mount.read_only]
    # The anonymous volumes of a migration itself hold no database: nothing else could read it.
    if spec.name in state.app_volumes and not is_migration(state, state.apps[spec.name]):
        keys += (mount.volume for slot in state.app_volumes[spec.name].slots.values() for mount in slot.used)
    return _select_data_volumes(state, keys)


def _select_data_volumes(state: State, keys: Iterable[str]) -> list[str]:
    volumes = filter(None, map(state.volumes.get, keys))
    return [each.name for each in volumes if each.type == "local" and not each.snapshot]


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.msgpack.encode(value)).hexdigest()[:12]
