"""Tracks data transfers, which copy files from a replica's container into a newly added volume.

A transfer starts with the deployment that adds the volume, and follows that deployment's status. See
model/data_transfer.py.
"""

from msgspec.structs import replace

from consensus.apply import volume_copy_tracking, volume_group
from consensus.apply.deployment import advance
from consensus.apply.draft import Draft
from consensus.apply.task import mark_for_removal
from consensus.apply.volume import bind_as_empty_volume
from consensus.commands import AdvanceDeployment, FinishDataTransfer
from consensus.log.feature_levels import DATA_TRANSFERS
from consensus.model.data_transfer import DataTransfer, TransferredPath
from consensus.model.deployment import Deployment, DeploymentAction, DeploymentStatus
from consensus.model.mounts import VolumeMount, normalize_path
from consensus.model.task import DesiredState, Task, TaskState, TaskStatus
from consensus.model.task_wait_reasons import AwaitsWriter
from consensus.outcomes import AnyOutcome, Done
from consensus.queries.volumes.copy_records import find_live_copy, is_member, is_node_lost_or_removed
from consensus.queries.volumes.data_transfers import (
    explain_unfillable_volume,
    explain_unsavable_files,
    find_stored_source,
    list_mounted_paths,
    list_mounts_hiding_files,
    list_readded_mounts,
    list_replicas_with_containers,
)

_ADVANCING_STATUSES = (DeploymentStatus.IN_PROGRESS, DeploymentStatus.PAUSED)


def start_and_update_transfers(draft: Draft) -> None:
    """Start data transfers for the deployments that a log entry started, and update the existing transfers.

    This runs once per entry, because a deploy stores its source after starting its deployments. No single command can
    tell which volumes were added.
    """
    if draft.state.feature_level < DATA_TRANSFERS:
        return
    written = dict(draft.written) if draft.state.deployments is not draft.before.deployments else {}
    for key in (key for table, key in written if table == "deployments"):
        before, deployment = draft.before.deployments.get(key), draft.state.deployments.get(key)
        is_new = before is None or before.status is DeploymentStatus.PENDING
        if is_new and deployment is not None and deployment.status in _ADVANCING_STATUSES and not deployment.in_place:
            _begin_transfers(draft, deployment)
    for _, row in sorted(draft.state.data_transfers.items()):
        _update_transfer(draft, row)


def finish(draft: Draft, command: FinishDataTransfer) -> AnyOutcome:
    """Record a transfer's result. A report about an earlier transfer of the same replica is ignored."""
    row = draft.state.data_transfers.get(command.task_id)
    if row is None or (row.node_id, row.deployment_id) != (command.node_id, command.deployment_id):
        return Done()
    if row.status != "pending":
        return Done()
    deployment = draft.state.deployments.get(row.deployment_id)
    if command.problem:
        if deployment is None or deployment.status is not DeploymentStatus.IN_PROGRESS:
            return Done()
        failure = AdvanceDeployment(
            deployment_id=deployment.id, version=deployment.version, move=DeploymentAction.FAIL, message=command.problem
        )
        return advance(draft, failure)
    if deployment is not None and deployment.status in _ADVANCING_STATUSES:
        # Restart the deployment's deadline, as after the removal of an old replica.
        draft.put_deployment(replace(deployment, stopped_at_s=draft.time_s))
    # Delete the record if no successor is placed yet, because it may be waiting for the old container's removal.
    if not row.only_saves_retained_copies and any(
        task.node_id is not None for task in _list_replacement_tasks(draft, row)
    ):
        draft.put(replace(row, status="copied"))
    else:
        draft.delete(DataTransfer, row.task_id)
    return Done()


def _begin_transfers(draft: Draft, deployment: Deployment) -> None:
    state = draft.state
    app, spec = state.apps[deployment.app], state.specs[deployment.app, deployment.new_revision]
    source = find_stored_source(state, spec.namespace)
    if source is None or not spec.volumes:
        return
    for task in list_replicas_with_containers(state, app):
        assert task.node_id is not None
        before = state.specs[task.app, task.revision]
        added = list_mounts_hiding_files(source, before, spec)
        paths = []
        for mount in (*added, *(each for each in list_readded_mounts(state, before, spec) if each not in added)):
            if explain_unsavable_files(state, task, mount):
                continue
            if mount in added and not explain_unfillable_volume(state, app, spec, mount):
                paths.append(_prepare_destination_volume(draft, task, task.node_id, mount))
            else:
                paths.append(TransferredPath(normalize_path(mount.mount_path), mount.name, None))
        if paths:
            draft.put(
                DataTransfer(
                    task_id=task.id,
                    app=app.name,
                    node_id=task.node_id,
                    deployment_id=deployment.id,
                    paths=tuple(paths),
                    skipped=tuple(list_mounted_paths(before)),
                )
            )


def _prepare_destination_volume(draft: Draft, task: Task, node_id: str, mount: VolumeMount) -> TransferredPath:
    """Give a new volume an empty copy on the node, so that the scheduler also places the replacement replica there."""
    volume = draft.state.volumes[mount.name]
    if volume.node_id is None:
        bind_as_empty_volume(draft, volume, task)
    elif (copy := find_live_copy(draft.state, volume.name, node_id)) is not None and copy.status != "new":
        # Start from an empty copy again: the successor of a reverted transfer may have written to this one.
        volume_group.remove_volume_from_group(draft, volume.name)
        volume_copy_tracking.retain_live_copy_as_former_data(draft, volume, node_id, "replaced")
        volume_copy_tracking.authorize_empty_copy(draft, volume.name, node_id)
    copy = find_live_copy(draft.state, volume.name, node_id)
    assert copy is not None
    return TransferredPath(normalize_path(mount.mount_path), volume.name, copy.line)


def _update_transfer(draft: Draft, row: DataTransfer) -> None:
    state = draft.state
    task, deployment = state.tasks.get(row.task_id), state.deployments.get(row.deployment_id)
    status = None if deployment is None else deployment.status
    if task is None:
        # If the node is lost, keep the transfer: its container is copied when the node returns.
        was_removed = row.task_id in draft.before.tasks and not is_node_lost_or_removed(state, row.node_id)
        if row.status != "pending" or was_removed or not is_member(state, row.node_id):
            draft.delete(DataTransfer, row.task_id)
    elif row.status == "reverted":
        return
    elif row.only_saves_retained_copies:
        # The rollout runs as usual, since no successor depends on the files.
        if task.wanted and status not in _ADVANCING_STATUSES:
            draft.delete(DataTransfer, row.task_id)
    elif status in _ADVANCING_STATUSES:
        if task.wanted and _is_new_container_awaiting_files(draft, row):
            mark_for_removal(draft, task)
    elif task.wanted or status is DeploymentStatus.ROLLING_BACK:
        draft.put(replace(row, status="reverted"))
        _restart_retired_replica(draft, task)
        if row.status == "pending" and status is DeploymentStatus.ROLLING_BACK:
            # Remove the successors now, or they would start with empty volumes before the leader removes them.
            for successor in _list_replacement_tasks(draft, row):
                mark_for_removal(draft, successor)
    elif row.status == "copied":
        draft.delete(DataTransfer, row.task_id)


def _list_replacement_tasks(draft: Draft, row: DataTransfer) -> list[Task]:
    deployment = draft.state.deployments.get(row.deployment_id)
    revisions = () if deployment is None else deployment.new_revisions
    return [task for task in draft.state.list_app_tasks(row.app) if task.wanted and task.revision in revisions]


def _is_new_container_awaiting_files(draft: Draft, row: DataTransfer) -> bool:
    """Return whether a new container has its image and waits only for the transferred files.

    The container may also belong to a hook or a migration.
    """
    users = (task for each in row.paths for task in draft.state.list_tasks_mounting_volume(each.volume))
    return any(task.wanted and task.waits_for == AwaitsWriter(row.task_id) for task in users)


def _restart_retired_replica(draft: Draft, task: Task) -> None:
    """Restart a retired replica, removing any replacement that was meanwhile created without its files."""
    if task.wanted:
        return
    for other in draft.state.list_app_tasks(task.app):
        if other.wanted and (other.slot, other.revision) == (task.slot, task.revision):
            mark_for_removal(draft, other)
    # A higher restart count supersedes the node's pending reports about the stop, which is not a failure.
    run = task.status.restart_count + 1
    status = TaskStatus(
        state=TaskState.STARTING,
        restart_count=run,
        excused_restarts=run,
        engine_id=task.status.engine_id,
        image_id=task.status.image_id,
        started_at_s=task.status.started_at_s,
    )
    draft.put_task(replace(task, desired_state=DesiredState.RUNNING, status=status, serving_since_s=None))
