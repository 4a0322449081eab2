"""Applies the command that replaces a local volume's data with the folder that the volume was made from."""

from msgspec.structs import replace

from consensus.apply import volume_copy_tracking, volume_group
from consensus.apply.draft import Draft
from consensus.apply.volume import used_by
from consensus.commands import ShareVolume
from consensus.model.namespace import strip_namespace
from consensus.model.volume_copies import Undo
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.mount_sources.folder_shares import (
    SharedFolder,
    find_share_in_progress,
    list_placed_users,
    list_share_obstacles,
    plan_backup_settings,
)
from consensus.queries.volumes.copy_records import find_live_copy, list_kept_copies


def share(draft: Draft, command: ShareVolume) -> AnyOutcome:
    state = draft.state
    volume = state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    operation, copy = find_share_in_progress(state, volume), find_live_copy(state, volume.name, volume.node_id)
    engine_name = "" if copy is None else copy.engine_name
    # Without the operation's hold, a container may have written since the files were copied.
    if (
        volume.type != "local"
        or operation is None
        or (operation.id, engine_name) != (command.operation, command.copied)
    ):
        return conflict(f"volume {strip_namespace(volume.name)} may have changed during the copy: try again")
    if refusal := used_by(volume.name, list_placed_users(state, volume.name)):
        return refusal
    if obstacle := next(list_share_obstacles(state, volume, command.node_id), ""):
        return conflict(obstacle)
    folder = SharedFolder(stack=volume.namespace, node_id=command.node_id, path=command.path, parts=command.parts)
    row, settings = get_stack_backup_state(state, volume.namespace), plan_backup_settings(state, volume, folder)
    if settings not in (None, row.settings):
        draft.put(replace(row, settings=settings, included_by=command.person))
    for kept in list_kept_copies(state, volume):
        if kept.expires:
            # Nothing expires without a live copy, so show these copies for a user to delete.
            volume_copy_tracking.prevent_kept_copy_expiry(draft, kept)
    volume_group.remove_volume_from_group(draft, volume.name, deleted=True)
    if volume.node_id is not None:
        undo = Undo(cause=f"sharing the folder {command.path}", index=draft.index, expires=False)
        volume_copy_tracking.retain_live_copy_as_former_data(draft, volume, volume.node_id, "replaced", undo)
    draft.put(replace(volume, type="hostpath", path=command.path, node_id=command.node_id, size=None))
    return Done()
