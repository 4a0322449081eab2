"""Applies the command that deletes a named volume."""

from msgspec.structs import replace

from consensus.apply import (
    cluster_image,
    database_reports,
    pre_update_snapshot,
    task,
    volume_backup,
    volume_copy_tracking,
    volume_group,
)
from consensus.apply.draft import Draft
from consensus.apply.volume import used_by
from consensus.commands import DeleteVolume, RemoveImageName, RemoveTasks
from consensus.model.namespace import strip_namespace
from consensus.model.operation import OperationStep
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.outcomes import AnyOutcome, Done, blocked, not_found
from consensus.queries.operations.operation_claims import ClaimedObjects
from consensus.queries.operations.operation_conflicts import explain_step_refusal
from consensus.queries.volumes.forced_deletion import list_tasks_stopped_by_deletion


def delete(draft: Draft, command: DeleteVolume) -> AnyOutcome:
    volume = draft.state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    refusal = None if command.force else used_by(volume.name, draft.state.list_tasks_mounting_volume(volume.name))
    scope = ClaimedObjects(volumes=frozenset([volume.name]))
    if not command.force and (
        reason := explain_step_refusal(draft.state, OperationStep.VOLUME_DELETE, volume.namespace, scope)
    ):
        return refusal or blocked(f"volume {strip_namespace(volume.name)!r} is in use, because {reason}")
    if refusal is None:
        users = list_tasks_stopped_by_deletion(draft.state, volume.name)
        volume_backup.delete_volume_schedules(draft, volume.name)
        database_reports.reset_for_deleted_volume(draft, volume.name)
        pre_update_snapshot.update_snapshots_on_volume_delete(draft, volume)
        volume_group.remove_volume_from_group(draft, volume.name, deleted=True)
        volume_copy_tracking.discard_volume_data(draft, volume)
        if volume.type == "folder":
            cluster_image.untag_image(draft, RemoveImageName(namespace=volume.namespace, image=volume.image))
        draft.delete(Volume, volume.name)
        _stop_users(draft, volume.name, users)
    return refusal or Done()


def _stop_users(draft: Draft, volume: str, users: list[Task]) -> None:
    """Stop the tasks that would keep writing to the discarded data. The leader replaces them."""
    message = f"stopped: its volume {strip_namespace(volume)} was deleted"
    for user in users:
        draft.put_task(replace(draft.state.tasks[user.id], placement_message=message, waits_for=None))
    task.remove(draft, RemoveTasks([user.id for user in users]))
