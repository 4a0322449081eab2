"""Applies the commands that replace a volume's data: restore, move, undo, and reset to empty.

A volume's data is a *copy* on one node. Replaced data normally becomes a *kept* copy, which can be restored later.
"""

from collections.abc import Callable

from msgspec.structs import replace

from consensus.apply import host_path_move, legacy_conflicts, volume_copy_tracking, volume_group
from consensus.apply.draft import Draft
from consensus.apply.migration_records import set_volume_records
from consensus.apply.task import delete_task_record, mark_for_removal
from consensus.apply.volume import bind_unbound_volumes, create_missing_volumes, used_by
from consensus.commands import BindVolume, ClaimCopy, EndDumpLoad, ResetVolume, RestoreKeptCopy, UndoVolume
from consensus.log.feature_levels import HOST_PATH_HOMES, HOST_PATH_MOVES, RESTORED_LINES, SOURCE_HOMES
from consensus.model.event import EventType
from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.operation import OperationStep
from consensus.model.volume import Volume
from consensus.model.volume_copies import KeptCopy, Undo, copy_id
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.queries.apps.lost_replicas import list_superseded_replicas
from consensus.queries.backups.undo_copies import explain_unusable_partial_copy, supports_undo
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.nodes.restart_during_drain import explain_restart_blocker
from consensus.queries.operations.operation_conflicts import find_data_replace_conflict
from consensus.queries.volumes.copy_records import (
    explain_immovable_host_path,
    find_live_copy,
    is_member,
    is_node_lost_or_removed,
    list_live_copies,
    list_tasks_blocking_data_replacement,
    list_tasks_using_volume,
)
from consensus.queries.volumes.per_replica_volumes import make_owner_labels
from consensus.queries.volumes.volume_groups import find_comounted_volumes, list_volumes_with_data_on
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key


def check_no_other_operation(draft: Draft, step: OperationStep, volume: str) -> Refusal | None:
    """Return a refusal if another operation is using the volume.

    API requests avoid this by queueing first, with `BeginOperation`.
    """
    claim = find_data_replace_conflict(draft.state, step, volume) if volume in draft.state.volumes else None
    return None if claim is None else conflict(claim.explain_refusal())


def bind_to_node(draft: Draft, command: BindVolume) -> AnyOutcome:
    state = draft.state
    volume = state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    if command.node_id not in state.nodes:
        return invalid(f"node: there is no node {command.node_id!r}")
    if volume.node_id != command.expected:
        return conflict(f"volume {volume.name!r} is on node {volume.node_id} by now")
    if volume.type == "hostpath" and state.feature_level >= HOST_PATH_MOVES:
        return _bind_host_path(draft, volume, command.node_id)
    refusal = used_by(volume.name, list_tasks_blocking_data_replacement(state, volume, command.node_id))
    refusal = refusal or check_no_other_operation(draft, OperationStep.VOLUME_RESTORE, volume.name)
    if refusal is not None:
        return refusal
    if command.engine_name and copy_id(command.engine_name) in state.discarded_copies:
        return conflict(f"the new data of volume {volume.name!r} was deleted meanwhile")
    volume_group.prepare_data_replacement(draft, volume.name, command.node_id, command.engine_name)
    if volume.node_id is None:
        volume_group.set_default_policy(draft, volume.name)
    source = find_live_copy(state, volume.name, volume.node_id)
    if command.moved and command.engine_name and source is not None and source.status == "present":
        volume_copy_tracking.discard(draft, volume, source, moved=True)
        _switch_live_copy(draft, volume, command.node_id, command.engine_name, line=source.line)
    else:
        order = Undo(cause=command.cause, index=draft.index) if command.cause else None
        _switch_to_restored_copy(draft, volume, command.node_id, command.engine_name, order)
        if not command.moved:
            set_volume_records(draft, volume.name, command.migrations)
    return Done()


def _bind_host_path(draft: Draft, volume: Volume, node_id: str) -> AnyOutcome:
    is_stranded = volume.node_id is not None and is_node_lost_or_removed(draft.state, volume.node_id)
    if draft.state.feature_level >= HOST_PATH_HOMES and (is_stranded or volume.is_per_node):
        return host_path_move.move_volume(draft, volume, node_id)
    if not is_stranded:
        return conflict(explain_immovable_host_path(volume))
    draft.put(replace(volume, node_id=node_id))
    return Done()


def restore_kept(draft: Draft, command: RestoreKeptCopy) -> AnyOutcome:
    state = draft.state
    copy = state.kept_copies.get(command.copy_id)
    if copy is None:
        return not_found("kept copy", command.copy_id)
    if copy.is_partial:
        return conflict(explain_unusable_partial_copy(copy))
    if not copy.found or is_node_lost_or_removed(state, copy.node_id):
        return conflict(f"kept copy {copy.id} is on node {copy.node_id}, which is away or has not reported it yet")
    name = find_or_make_row_key(make_namespace_lookup(state, "volumes"), copy.namespace, command.volume)
    volume = state.volumes.get(name) or Volume(
        name=name,
        namespace=copy.namespace,
        labels=make_owner_labels(state, name),
        created_at_s=draft.time_s,
        created_index=draft.moment_index,
    )
    if volume.type != "local" or (volume.snapshot and strip_namespace(copy.volume) != command.volume):
        kind = "a snapshot" if volume.snapshot else f"of type {volume.type}"
        return conflict(f"volume: expected a local volume or a new name, and {command.volume!r} is {kind}")
    users = list_tasks_blocking_data_replacement(state, volume, copy.node_id)
    if users:
        return conflict(f"volume {name!r} is used by {', '.join(task.id for task in users[:5])}: stop its apps first")
    if (refusal := check_no_other_operation(draft, OperationStep.VOLUME_RESTORE, name)) is not None:
        return refusal
    _reinstate_kept_copy(
        draft, volume, copy, _make_non_expiring_undo_record(draft, f"the restore of kept copy {copy.id}")
    )
    return Done()


def undo(draft: Draft, command: UndoVolume) -> AnyOutcome:
    state = draft.state
    volume, copy = state.volumes.get(command.name), state.kept_copies.get(command.copy_id)
    if volume is None:
        return not_found("volume", command.name)
    if copy is None or copy.undo is None or copy.volume != volume.name:
        return conflict(
            f"kept copy {command.copy_id} is gone, or has no earlier data of volume {strip_namespace(volume.name)!r}"
        )
    if copy.is_partial:
        return conflict(explain_unusable_partial_copy(copy))
    if volume.type == "hostpath" and state.feature_level >= SOURCE_HOMES:
        return conflict(f"volume {strip_namespace(volume.name)!r} is the folder {volume.path}, which has no undo")
    if loading := legacy_conflicts.explain_dump_load_conflict(state, volume):
        return conflict(f"{loading}: wait for its end")
    if problem := explain_restart_blocker(state, volume.name, copy.node_id):
        return conflict(problem)
    # If the copy does not expire, it may be old enough for the current data to be worth as much. So keep that without
    # expiry too.
    order = Undo(cause="an undo", index=draft.index, expires=copy.expires)
    return revert_to_kept_copy(draft, volume, copy, order) or Done()


def end_database_dump_load(draft: Draft, command: EndDumpLoad) -> AnyOutcome:
    state, name = draft.state, command.volume
    live, volume = find_live_copy(state, name, command.node_id), state.volumes.get(name)
    if volume is None or live is None or live.load is None or live.engine_name != command.engine_name:
        return conflict(f"no dump is being restored to volume {strip_namespace(name)!r}")
    draft.put(replace(live, load=None))
    if command.is_whole:
        if command.migrations is not None:
            set_volume_records(draft, name, command.migrations)
        volume_copy_tracking.resolve_restore_failed_alert(draft, name)
        return Done()
    copy, cause = state.kept_copies.get(live.load.undo_id), f"the return from the failed restore of {live.load.backup}"
    way = "restore the dump again"
    if copy is not None:
        if revert_to_kept_copy(draft, volume, copy, Undo(cause=cause)) is None:
            return Done()
        volume_copy_tracking.prevent_kept_copy_expiry(draft, copy)
        command_line = f"hivemind volume undo {format_for_command(name, volume.namespace)}"
        way += f", or go back to the data from before, which is on node {copy.node_id}, with `{command_line}`"
    problem = (
        f"the restore of {live.load.backup} has failed, and volume {strip_namespace(name)} may have only a part of it"
    )
    volume_copy_tracking.raise_restore_failed_alert(draft, name, f"{problem}: {way}")
    return Done()


def revert_to_kept_copy(draft: Draft, volume: Volume, copy: KeptCopy, order: Undo) -> Refusal | None:
    """Switch a volume back to a kept copy, and replace its running replicas. A refusal changes nothing."""
    if not copy.found or is_node_lost_or_removed(draft.state, copy.node_id):
        return conflict(f"the earlier data is on node {copy.node_id}, which is away or has not reported it yet")
    return _switch_data_and_replace_replicas(
        draft, volume, copy.node_id, lambda: _reinstate_kept_copy(draft, volume, copy, order)
    )


def replace_data_and_restart(draft: Draft, name: str, node_id: str, engine_name: str, order: Undo) -> Refusal | None:
    """Switch a volume to a new copy, and replace the running replicas that use it."""
    state, volume = draft.state, draft.state.volumes[name]
    if is_node_lost_or_removed(state, node_id) or copy_id(engine_name) in state.discarded_copies:
        return conflict(
            f"node {node_id}, which has the new data of volume {strip_namespace(name)!r}, is away or has deleted it"
        )
    if loading := legacy_conflicts.explain_dump_load_conflict(state, volume):
        return conflict(f"{loading}: wait for its end")
    if problem := explain_restart_blocker(state, name, node_id):
        return conflict(problem)

    def switch() -> None:
        volume_group.prepare_data_replacement(draft, name, node_id, engine_name)
        _switch_to_restored_copy(draft, volume, node_id, engine_name, order)

    return _switch_data_and_replace_replicas(draft, volume, node_id, switch)


def swap_unused_volume_data(
    draft: Draft, volume: Volume, node_id: str, engine_name: str, order: Undo, migrations: MigrationRecords = ()
) -> None:
    """Switch a volume that no container is using to a new or a kept copy, whose records are `migrations`."""
    volume_group.prepare_data_replacement(draft, volume.name, node_id, engine_name)
    if volume.node_id is None:
        volume_group.set_default_policy(draft, volume.name)
    _switch_to_restored_copy(draft, volume, node_id, engine_name, order)
    set_volume_records(draft, volume.name, migrations)


def _switch_data_and_replace_replicas(
    draft: Draft, volume: Volume, node_id: str, switch: Callable[[], None]
) -> Refusal | None:
    """Call `switch` to give the volume its data on `node_id`, and replace the replicas that use the old data."""
    state, name = draft.state, strip_namespace(volume.name)
    users = [task for task in list_tasks_using_volume(state, volume.name) if task.node_id is not None]
    if run := next((task.run for task in users if task.run), ""):
        return conflict(f"volume {name!r} is used by run {run}: wait for its end")
    if volume.node_id not in (None, node_id) and not is_node_lost_or_removed(state, str(volume.node_id)):
        others = set(
            list_volumes_with_data_on(state, find_comounted_volumes(state, volume.name), str(volume.node_id))
        ) - {volume.name}
        if others:
            return conflict(
                f"the earlier data is on node {node_id}, and volume {strip_namespace(min(others))!r},"
                " which is mounted with"
                f" {name!r}, is on node {volume.node_id}: move the volumes to node {node_id} first"
            )
    switch()
    for task in users:
        # The other replicas of a global app have data of their own.
        if task.id in draft.state.tasks and task.node_id in (volume.node_id, node_id):
            mark_for_removal(draft, task)
    return None


def _make_non_expiring_undo_record(draft: Draft, cause: str) -> Undo | None:
    """Return a non-expiring undo record, which keeps the replaced data until a user deletes it.

    `cause` describes the operation that replaces the data. Return None if the cluster does not support undo yet.
    """
    return Undo(cause=cause, index=draft.index, expires=False) if supports_undo(draft.state) else None


def _reinstate_kept_copy(draft: Draft, volume: Volume, copy: KeptCopy, order: Undo | None) -> None:
    state, name = draft.state, volume.name
    volume_group.prepare_data_replacement(draft, name, copy.node_id, copy.engine_name)
    volume_copy_tracking.emit_kept_copy_event(
        draft, EventType.KEPT_COPY_RESTORED, copy, restored_to=strip_namespace(name)
    )
    for other in map(
        state.live_copies.__getitem__, state.find(secondary_indexes.LIVE_COPIES_BY_ENGINE_NAME, copy.engine_name)
    ):
        # If the machine has rejoined under another name, its former node may still have a record of this copy.
        if (other.volume, other.node_id) != (name, volume.node_id):
            volume_copy_tracking.detach_copy_and_mark_missing(draft, other)
    _switch_live_copy(draft, volume, copy.node_id, copy.engine_name, line=draft.generate_id(), order=order)
    set_volume_records(draft, name, copy.migrations)


def reset(draft: Draft, command: ResetVolume) -> AnyOutcome:
    state = draft.state
    volume = state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    home = volume.node_id
    if volume.type != "local" or volume.snapshot or home is None:
        return conflict(f"volume {volume.name!r} is a snapshot, is not local, or has had no data yet")
    missing = [copy.node_id for copy in list_live_copies(state, volume.name) if copy.status == "missing"]
    volume_group.remove_volume_from_group(draft, volume.name)
    if is_node_lost_or_removed(state, home):
        users = [task for task in list_tasks_using_volume(state, volume.name) if task.node_id == home]
        succeeded = list_superseded_replicas(state, users)
        if (refusal := used_by(volume.name, [task for task in users if task not in succeeded])) is not None:
            return refusal
        for task in succeeded:
            delete_task_record(draft, task, recreate=False)
        volume_copy_tracking.retain_live_copy_as_former_data(
            draft, volume, home, "replaced", _make_non_expiring_undo_record(draft, "a reset")
        )
        draft.put(replace(volume, node_id=None))
        missing = [node_id for node_id in missing if node_id != home]
    elif not missing:
        return conflict(f"the data of volume {volume.name!r} is not missing on node {home}, so nothing was changed")
    for node_id in missing:
        _replace_tasks_awaiting_data(draft, volume.name, node_id)
        volume_copy_tracking.authorize_empty_copy(draft, volume.name, node_id)
    draft.emit_event(EventType.VOLUME_RESET, [f"volume/{volume.name}"], volume=volume.name, node_id=home)
    return Done()


def claim_copy_for_node(draft: Draft, command: ClaimCopy) -> AnyOutcome:
    state, name, node_id = draft.state, command.volume, command.node_id
    if not is_member(state, node_id):
        return not_found("node", node_id)
    if find_live_copy(state, name, node_id) is not None:
        return Done()
    volume = state.volumes.get(name)
    if volume is not None and volume.type != "local":
        return conflict(f"volume {name!r} is of type {volume.type}")
    if command.engine_name:
        key = copy_id(command.engine_name)
        unused = state.kept_copies.get(key) or state.discarded_copies.get(key)
        if volume is None or (unused is not None and unused.node_id == node_id):
            return conflict(f"the copy on node {node_id} is no longer the data of volume {name!r}")
        volume_copy_tracking.record_live_copy(draft, name, node_id, command.engine_name, line="")
        return Done()
    task = next(
        (task for task in state.list_tasks_mounting_volume(name) if task.node_id == node_id and task.wanted), None
    )
    if task is None:
        return conflict(f"no container on node {node_id} mounts volume {name!r}")
    if volume is None or volume.node_id is None:
        # A user has deleted the volume by force, and its container starts again.
        create_missing_volumes(draft, state.specs[task.app, task.revision])
        bind_unbound_volumes(draft, task)
    elif volume.node_id == node_id:
        volume_copy_tracking.record_legacy_copy_missing(draft, name, node_id)
    else:
        volume_copy_tracking.authorize_empty_copy(draft, name, node_id)
    return Done()


def _switch_to_restored_copy(draft: Draft, volume: Volume, node_id: str, engine_name: str, order: Undo | None) -> None:
    """Switch the volume to a restored copy, starting a new data lineage."""
    line = draft.generate_id()
    if order is not None and draft.state.feature_level >= RESTORED_LINES:
        volume = replace(volume, restored_line=line)
    _switch_live_copy(draft, volume, node_id, engine_name, line=line, order=order)


def _switch_live_copy(
    draft: Draft, volume: Volume, node_id: str, engine_name: str, *, line: str, order: Undo | None = None
) -> None:
    """Make a copy the volume's live data, and keep the replaced data with the undo record `order`.

    An empty `engine_name` means that the copy was made below feature level 4, and its node will claim it.
    """
    if volume.node_id is not None:
        home = find_live_copy(draft.state, volume.name, volume.node_id)
        if home is not None and home.status == "missing":
            _replace_tasks_awaiting_data(draft, volume.name, volume.node_id)
        volume_copy_tracking.retain_live_copy_as_former_data(draft, volume, volume.node_id, "replaced", order)
    volume_copy_tracking.resolve_restore_failed_alert(draft, volume.name)
    volume_copy_tracking.retain_live_copy_as_former_data(draft, volume, node_id, "replaced")
    draft.put(replace(volume, node_id=node_id))
    if engine_name:
        volume_copy_tracking.record_live_copy(draft, volume.name, node_id, engine_name, line=line)


def _replace_tasks_awaiting_data(draft: Draft, volume: str, node_id: str) -> None:
    """Replace the tasks on a node that are waiting for the volume's missing data.

    The replacements start immediately, on the node that now has the data.
    """
    for task in draft.state.list_tasks_mounting_volume(volume):
        if (
            task.node_id == node_id
            and task.wanted
            and not task.is_finished_job_attempt
            and task.id in draft.state.tasks
        ):
            delete_task_record(draft, task, recreate=True)
