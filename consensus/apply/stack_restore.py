"""Applies the stages of restoring a stack from a backup: fetching, stopping, loading and starting.

The step that replaces the stack's objects and data is in `restore_swap`.
"""

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from consensus.apply import alert, host_path_move, legacy_conflicts, pipeline_run, volume_copy_tracking
from consensus.apply import job_run as runs
from consensus.apply.draft import Draft
from consensus.apply.stack_migrations import mark_one_shots_completed
from consensus.commands import (
    AdvanceRestore,
    BeginFetch,
    BeginRestore,
    PlaceRestore,
    ReleaseRestore,
    ReportFetch,
    ReportHostPath,
)
from consensus.log.feature_levels import OPERATIONS, RESTIC_FORMAT, STACK_STATES, STARTABLE_SUCCESSORS
from consensus.model.alert import AlertKind, Severity
from consensus.model.backup_selection import paths_overlap
from consensus.model.job_run import JobRunStatus
from consensus.model.namespace import strip_namespace
from consensus.model.operation import OperationStage, OperationStep
from consensus.model.recovery_point import make_point_id
from consensus.model.restore import KEPT_RESTORES, Restore, RestoreStatus, VolumeRestore
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict
from consensus.queries.apps.dependencies import list_transitive_dependencies
from consensus.queries.backups import restore_undo, restores
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.operations.operation_claims import ClaimedObjects, list_claims, make_restore_scope
from consensus.queries.operations.operation_conflicts import describe_wait, explain_step_refusal, find_restore_conflict
from consensus.queries.stacks.restore_progress import list_pending_promotions
from consensus.queries.stacks.stack_history import find_next_history_position
from consensus.queries.volumes.adoptions import explain_block_by_adoption
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import find_namespace, list_keys

_CHANGED = "the restore has ended or changed meanwhile"


def begin(draft: Draft, command: BeginRestore) -> AnyOutcome:
    state, row = draft.state, command.row
    last = restores.find_newest_restore(state, row.stack)
    number = 1 if last is None else last.number + 1
    is_open = last is not None and not last.status.is_final
    if row.number not in (0, number) or (is_open and row.source.undoes != number - 1):
        return conflict(
            f"stack {row.stack!r} is already being restored: wait for that, or cancel it with"
            f" `hivemind backup undo {row.stack}`"
        )
    if row.contents is None:
        existing = (each for each in row.volumes if restores.find_volume(state, row.stack, each.name))
        row = replace(row, volumes=tuple(existing))
    if row.kind != "cluster" and (obstacle := explain_restore_blocker(state, row)):
        return conflict(obstacle)
    databases = frozenset(list_keys(state, "databases", row.stack))
    scope = ClaimedObjects(volumes=make_restore_scope(state, row).volumes, apps=databases)
    if reason := explain_step_refusal(state, OperationStep.RESTORE, row.stack, scope):
        return conflict(reason)
    if row.has_only_paths and row.kind != "undo" and (reason := restores.explain_stop_by_restore(state, row.stack)):
        return conflict(reason)
    if row.has_only_data and row.kind != "undo" and last is not None and last.lacks_data:
        # A partial restore lets the stack start, so it must replace all that is incomplete.
        remaining = set(restores.list_incomplete_data(last)).difference(restores.list_replaced_data(row))
        if remaining or not last.has_only_data:
            return conflict(restores.explain_stop_by_restore(state, row.stack))
    if row.lacks_data:
        row = replace(row, spared=restores.list_untouched_workloads(state, replace(row, contents=None)))
    if last is not None and last.lacks_data:
        row = replace(row, lacks_data=True, spared=last.spared)
        last = store_restore_changes(draft, last, lacks_data=False)
    if last is not None and is_open:
        _end_and_discard_staged_data(draft, last, RestoreStatus.CANCELLED, f"undone by restore {number}")
    row = replace(row, number=number, version=0, created_at_s=draft.time_s, step_at_s=draft.time_s)
    tokens = (make_point_id(draft.time_s, f"{row.id} {draft.index} {each.path}") for each in row.paths)
    row = replace(row, paths=tuple(replace(each, token=token) for each, token in zip(row.paths, tokens, strict=True)))
    if state.feature_level >= STACK_STATES:
        row = replace(row, position=find_next_history_position(state, row.stack))
    draft.put(row)
    _mark_stack_workloads_changed(draft, row.stack)
    for old in draft.state.list_restores(row.stack)[:-KEPT_RESTORES]:
        if old.previous is None:
            draft.delete(Restore, old.id)
    return Done()


def explain_restore_blocker(state: State, row: Restore) -> str:
    """Return why the stack's data cannot be replaced now, or "" if it can."""
    if state.is_namespace_suspended(row.stack):
        return f"the tenant of stack {row.stack!r} is suspended"
    if adopting := explain_block_by_adoption(state, row.stack):
        return adopting
    for each in row.volumes:
        if (volume := restores.find_volume(state, row.stack, each.name)) is None:
            continue
        if volume.type != "local" or volume.snapshot:
            return f"volume {each.name!r} is no longer a writable local volume: delete it first"
        if loading := legacy_conflicts.explain_dump_load_conflict(state, volume):
            return f"{loading}: wait for its end"
    for other in (
        (each for each in restores.list_restores_in_progress(state) if each.stack != row.stack) if row.paths else ()
    ):
        if shared := [own.path for own in row.paths for each in other.paths if paths_overlap(own.path, each.path)]:
            return f"host path {shared[0]} is being restored for stack {other.stack!r}: wait for its end"
    upgrades = (
        legacy_conflicts.explain_upgrade_conflict(state, app) for app in list_keys(state, "databases", row.stack)
    )
    return next(filter(None, upgrades), "")


def find_unfinished_restore(draft: Draft, key: str, version: int | None = None) -> Restore | Refusal:
    row = draft.state.restores.get(key)
    return conflict(_CHANGED) if row is None or row.status.is_final or version not in (None, row.version) else row


def store_restore_changes(draft: Draft, row: Restore, **changes: Any) -> Restore:
    changed = replace(row, version=row.version + 1, **changes)
    if changed.status is not row.status:
        changed = replace(changed, step_at_s=draft.time_s)
    draft.put(changed)
    if _describe_holds(changed) != _describe_holds(row):
        _mark_stack_workloads_changed(draft, row.stack)
    if row.lacks_data and changed.status.is_final:
        _update_incomplete_data_alert(draft, changed)
    if changed.is_swapped and changed.status.is_final and not row.status.is_final:
        _raise_lost_commit_alerts(draft, changed)
    return changed


def _describe_holds(row: Restore) -> tuple[object, ...]:
    """Return everything that decides which of the stack's workloads may run, and whether its domains are open."""
    return row.status, row.blocks_containers, row.closes_domains, row.loaders, row.spared


def _raise_lost_commit_alerts(draft: Draft, row: Restore) -> None:
    """Raise an alert for each database that was restored without some archived commits, until it is acknowledged."""
    for volume in (each for each in row.volumes if each.wal_gap):
        if (app := find_row_by_name(draft.state, "apps", row.stack, volume.app)) is not None:
            message = (
                f"the disaster recovery has lost commits of database {volume.app}: {volume.wal_gap}."
                f" `hivemind alert ack {AlertKind.ARCHIVE_GAP.get_lifecycle_id(app.name)}` resolves this alert"
            )
            alert.raise_alert_of_kind(
                draft, AlertKind.ARCHIVE_GAP, app.name, Severity.WARNING, f"app/{app.name}", message
            )


def _update_incomplete_data_alert(draft: Draft, row: Restore) -> None:
    """Raise or resolve the alert about a restore that ended with its data incomplete.

    The stack stays stopped, and no other alert reports that, because its services count as suspended on purpose.
    """
    first = min(row.volumes, key=lambda each: each.is_fetched and not each.awaits_dump_load, default=None)
    if first is None or (volume := restores.find_volume(draft.state, row.stack, first.name)) is None:
        return
    if row.lacks_data:
        advice = restores.explain_stop_by_restore(draft.state, row.stack)
        volume_copy_tracking.raise_restore_failed_alert(
            draft, volume.name, f"restore {row.number}: {row.message}; {advice}"
        )
    else:
        volume_copy_tracking.resolve_restore_failed_alert(draft, volume.name)


def _mark_stack_workloads_changed(draft: Draft, stack: str) -> None:
    draft.touched_apps.update(spec.name for spec in restores.list_workloads(draft.state, stack))


def assign_volume_nodes(draft: Draft, command: PlaceRestore) -> AnyOutcome:
    if isinstance(row := find_unfinished_restore(draft, command.id, command.version), Refusal):
        return row
    # Keep the stored progress: nodes' reports do not bump the version, so the command's copy may be older.
    nodes = {each.name: each for each in row.volumes if each.node_id}
    volumes = tuple(
        old if (old := nodes.get(new.name)) and old.node_id == new.node_id else new for new in command.volumes
    )
    for each in (each for each in row.staged_volumes if each not in volumes):
        _discard(draft, row, each)
    store_restore_changes(draft, row, volumes=volumes, obstacle="")
    return Done()


def advance_restore_stage(draft: Draft, command: AdvanceRestore) -> AnyOutcome:
    if isinstance(row := find_unfinished_restore(draft, command.id, command.version), Refusal):
        return row
    match row.status, command.status:
        case RestoreStatus.FETCHING, RestoreStatus.STOPPING if row.is_fetched:
            if list_pending_promotions(draft.state, row):
                return conflict("a replica has not taken over yet")
            if (claim := find_restore_conflict(draft.state, row)) is not None:
                return conflict(describe_wait(claim))
            _enter_stopping_stage(draft, row)
        case RestoreStatus.FETCHING, RestoreStatus.FETCHING if draft.state.feature_level >= STARTABLE_SUCCESSORS:
            store_restore_changes(
                draft, row, obstacle=command.message, step_at_s=row.step_at_s if row.obstacle else draft.time_s
            )
        case RestoreStatus.STARTING, RestoreStatus.STARTING:
            store_restore_changes(draft, row, opens_early=True)
        case RestoreStatus.STARTING, RestoreStatus.SUCCEEDED:
            _end_and_discard_staged_data(draft, row, command.status, command.message)
            if row.kind == "cluster":
                pipeline_run.redeploy_after_recovery(draft, row)
        case _, RestoreStatus.CANCELLED:
            _end_and_discard_staged_data(draft, row, command.status, command.message)
        case _, RestoreStatus.FAILED:
            _fail_and_undo_if_loading(draft, replace(row, failures=command.failures), command.message)
        case _:
            return conflict(_CHANGED)
    return Done()


def _enter_stopping_stage(draft: Draft, row: Restore) -> None:
    """Enter the stopping stage, in which the leader removes the stack's replicas.

    The specs stay unchanged, so a failed restore has nothing to revert.
    """
    row = replace(row, spared=restores.list_untouched_workloads(draft.state, row))
    if draft.state.feature_level >= OPERATIONS:
        row = replace(
            row, has_stopped=True, warnings=(*row.warnings, *_describe_interrupted_migrations(draft.state, row))
        )
    row = store_restore_changes(draft, row, status=RestoreStatus.STOPPING, obstacle="")
    for run_id in sorted({task.run for task in restores.list_tasks_to_stop(draft.state, row)}):
        if (run := draft.state.runs.get(run_id)) is not None and not run.status.finished:
            runs.finish(draft, run, JobRunStatus.STOPPED, "the stack is being restored")


def _describe_interrupted_migrations(state: State, row: Restore) -> Iterator[str]:
    """Yield a warning for each running migration that the restore interrupts.

    A restore recovers lost data, so it does not wait for migrations.
    """
    for claim in list_claims(state, row.stack, [OperationStage.MIGRATION]):
        if any(strip_namespace(key) not in row.spared for key in claim.scope.apps):
            yield f"{claim.title} was interrupted, so the data from before this restore may be partly migrated"


def start_services(draft: Draft, row: Restore) -> None:
    """Start the restored stack. While dumps remain to be loaded, start only their databases and dependencies."""
    if row.awaits_host_paths:
        store_restore_changes(draft, row, status=RestoreStatus.LOADING, lacks_data=True, loaders=())
        return
    if not any(each.awaits_dump_load for each in row.volumes):
        store_restore_changes(draft, row, status=RestoreStatus.STARTING, lacks_data=False, loaders=())
        mark_one_shots_completed(draft, row.stack, row.completed)
        return
    apps = (find_row_by_name(draft.state, "apps", row.stack, each.app) for each in row.volumes if each.source == "dump")
    keys = [app.name for app in apps if app is not None]
    keys += [each.app for each in list_transitive_dependencies(draft.state, keys)]
    store_restore_changes(
        draft,
        row,
        status=RestoreStatus.LOADING,
        lacks_data=True,
        loaders=tuple(sorted(set(map(strip_namespace, keys)))),
    )


def _fail_and_undo_if_loading(draft: Draft, row: Restore, message: str) -> None:
    """Fail a restore, and undo it automatically if it failed while loading database dumps or host paths.

    The undo loses no writes, because only the databases have run.
    """
    is_loading = row.status is RestoreStatus.LOADING
    row = _end_and_discard_staged_data(draft, row, RestoreStatus.FAILED, message)
    if is_loading and row.previous is not None and not restore_undo.explain_why_not_undoable(draft.state, row):
        begin(
            draft,
            BeginRestore(replace(restore_undo.make_undo_restore(draft.state, row, row.author), is_automatic=True)),
        )


def _end_and_discard_staged_data(draft: Draft, row: Restore, status: RestoreStatus, message: str) -> Restore:
    for each in row.staged_volumes:
        _discard(draft, row, each)
    source = replace(row.source, access=None)
    return store_restore_changes(
        draft, row, status=status, message=message, finished_at_s=draft.time_s, source=source, contents=None
    )


def _discard(draft: Draft, row: Restore, staged: VolumeRestore) -> None:
    key = restores.find_volume_key(draft.state, row.stack, staged.name)
    volume_copy_tracking.discard_staged_copy(draft, key, row.stack, staged.node_id, staged.engine_name)


def release(draft: Draft, command: ReleaseRestore) -> AnyOutcome:
    row = draft.state.restores.get(command.id)
    if row is None or not row.status.is_final:
        return conflict(_CHANGED)
    store_restore_changes(draft, row, previous=None, lacks_data=row.lacks_data and not command.starts)
    return Done()


def begin_volume_fetch(draft: Draft, command: BeginFetch) -> AnyOutcome:
    if isinstance(row := find_unfinished_restore(draft, command.id), Refusal):
        return row
    volume = row.find_volume(command.volume)
    if volume is not None and volume.engine_name == command.engine_name:
        if command.attempt == volume.attempts + 1 and draft.state.feature_level >= RESTIC_FORMAT:
            # The node is resuming its download. Count the attempt, so that a restore that crashes the daemon eventually
            # fails.
            draft.put(row.with_volume(replace(volume, attempts=command.attempt)))
        return Done()
    if volume is None or volume.is_fetched or command.attempt != volume.attempts + 1:
        return conflict(_CHANGED)
    if volume.engine_name:
        _discard(draft, row, volume)
    draft.put(
        row.with_volume(replace(volume, engine_name=command.engine_name, attempts=command.attempt, fetched_bytes=0))
    )
    return Done()


def record_fetch_progress(draft: Draft, command: ReportFetch) -> AnyOutcome:
    if isinstance(row := find_unfinished_restore(draft, command.id), Refusal):
        return row
    volume = row.find_volume(command.volume)
    if volume is None or volume.engine_name != command.engine_name:
        return conflict(_CHANGED)
    is_loading = row.status is RestoreStatus.LOADING and volume.awaits_dump_load
    row = replace(row, warnings=tuple(dict.fromkeys((*row.warnings, *command.warnings))))
    is_keeping = row.status is RestoreStatus.STOPPING and volume.awaits_excluded_files
    if command.problem and (is_loading or is_keeping or not volume.is_fetched):
        _fail_and_undo_if_loading(draft, row, f"volume {volume.name}: {command.problem}")
    elif is_keeping and command.has_kept:
        draft.put(row.with_volume(replace(volume, has_kept=True)))
    elif is_loading and command.is_loaded:
        start_services(draft, row.with_volume(replace(volume, is_loaded=True)))
    elif not volume.is_fetched:
        done = replace(volume, fetched_bytes=command.fetched_bytes, is_fetched=command.is_fetched)
        done = replace(done, until_s=command.until_s, migrations=command.migrations or done.migrations)
        draft.put(row.with_volume(replace(done, wal_gap=command.wal_gap or done.wal_gap)))
    return Done()


def record_host_path_progress(draft: Draft, command: ReportHostPath) -> AnyOutcome:
    if isinstance(row := find_unfinished_restore(draft, command.id), Refusal):
        return row
    path = next((each for each in row.paths if each.token == command.token), None)
    stage = RestoreStatus.LOADING if command.is_applied else RestoreStatus.FETCHING
    if path is None or row.status is not stage or (path.is_applied if command.is_applied else path.is_fetched):
        return conflict(_CHANGED)
    if command.problem:
        _fail_and_undo_if_loading(draft, row, command.problem)
        return Done()
    done = replace(path, is_fetched=True, is_applied=command.is_applied)
    if command.is_applied:
        done = replace(done, former_home=host_path_move.record_restore(draft, row.stack, path))
    paths = tuple(done if each is path else each for each in row.paths)
    row = replace(row, paths=paths, warnings=tuple(dict.fromkeys((*row.warnings, *command.warnings))))
    if command.is_applied:
        start_services(draft, row)
    else:
        draft.put(row)
    return Done()


def delete_restores_of_empty_stacks(draft: Draft) -> None:
    """After an entry is applied, delete the restores of namespaces whose last app or job was deleted."""
    if not draft.state.restores:
        return
    written = dict(draft.written)
    for table, key in written:
        if table not in ("apps", "jobs") or key in getattr(draft.state, table):
            continue
        stack = find_namespace(draft.before, table, key) or ""
        is_used = any(
            draft.state.get_indexed_keys(secondary_indexes.IN_NAMESPACE[each], stack) for each in ("apps", "jobs")
        )
        if not is_used and not any(("restores", row.id) in written for row in draft.state.list_restores(stack)):
            delete_stack_restores(draft, stack)


def delete_stack_restores(draft: Draft, stack: str) -> None:
    """Cancel and delete the restores of a namespace."""
    for row in draft.state.list_restores(stack):
        for each in row.staged_volumes:
            _discard(draft, row, each)
        draft.delete(Restore, row.id)


def forget_cluster(draft: Draft) -> None:
    """Delete all stack restores after a cluster restore, because the new cluster lacks their data copies."""
    for key in sorted(draft.state.restores):
        draft.delete(Restore, key)
