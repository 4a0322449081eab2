"""The API view of a volume's progress towards the storage pool and replicas that its policy requires."""

from collections.abc import Iterable
from typing import Literal

from msgspec import Struct

from consensus.model.alert import AlertKind
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.volume_copies import live_copy_id
from consensus.model.volume_group import VolumeGroup
from consensus.queries.nodes.volume_drain_blockers import explain_wait_for_initializing_task
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from consensus.queries.volumes.databases import map_synchronous_standby_nodes
from consensus.queries.volumes.volume_groups import (
    awaits_pool_move,
    find_initializing_replica,
    find_volume_group,
    is_in_pool,
    merge_policies,
)
from consensus.store.state import State


class ReplicationProgress(Struct, frozen=True):
    """The step that a volume is waiting for before it is replicated as configured.

    Attributes:
        stage: `moving` (into the storage pool), `syncing` (a replica), `preparing` (the short steps before and after a
            move or sync), `starting` (the volume's apps), or `blocked` (waiting will not help).
    """

    stage: Literal["preparing", "moving", "syncing", "starting", "blocked"]
    message: str


def make_replication_progress(state: State, volume: Volume, users: Iterable[Task]) -> ReplicationProgress | None:
    """Return the volume's replication progress, or None if nothing is left to do or the volume has no data."""
    group, copy = find_volume_group(state, volume.name), find_live_copy(state, volume.name, volume.node_id)
    together = [volume.name] if group is None else group.volumes
    policy = merge_policies(state, together)
    if copy is None or copy.status == "new" or not policy.needs_storage_pool:
        return None
    if copy.status == "missing" or is_node_lost_or_removed(state, copy.node_id):
        return ReplicationProgress("blocked", f"its data on node {copy.node_id} is not available")
    if group is not None and group.handover is not None and (task := find_initializing_replica(state, group)):
        stage: Literal["blocked", "starting"] = "blocked" if task.failing else "starting"
        return ReplicationProgress(stage, f"its move waits: {explain_wait_for_initializing_task(state, task)}")
    if any(awaits_pool_move(state, name) for name in together):
        has_begun = group is not None and group.handover is not None
        return ReplicationProgress("moving" if has_begun else "preparing", "moving into the storage pool")
    if blocked := _make_progress_from_blocking_alert(state, AlertKind.COPY_MISSING, policy.volume):
        return blocked
    if not all(is_in_pool(state, name) for name in (together if policy.copies > 1 else [volume.name])):
        return ReplicationProgress("blocked", f"node {copy.node_id} cannot move it into the storage pool now")
    if policy.copies > 1:
        if group is None or len(group.mirrors) < policy.copies - 1:
            return ReplicationProgress("preparing", "choosing a node for its replica")
        # Check the nodes directly: the stack has a single alert for missing replicas, whose subject may be another
        # volume.
        away = [node_id for node_id in group.mirror_ids if is_node_lost_or_removed(state, node_id)]
        if len(group.mirrors) - len(away) < policy.copies - 1:
            return ReplicationProgress("blocked", f"node {away[0]}, which has its replica, is down")
        if progress := _find_replica_sync_progress(state, group):
            return progress
    new = (task for task in users if task.wanted and not (task.run or task.first_served_at_s or task.serving))
    starting = [
        strip_namespace(task.app) for task in new if not (task.has_completed or task.failing or task.is_unschedulable)
    ]
    return ReplicationProgress("starting", f"starting {min(starting)}") if starting else None


def _find_replica_sync_progress(state: State, group: VolumeGroup) -> ReplicationProgress | None:
    for mirror in group.mirrors:
        if not mirror.current and not is_node_lost_or_removed(state, mirror.node_id):
            late = _make_progress_from_blocking_alert(
                state, AlertKind.COPY_LATE, live_copy_id(group.volumes[0], mirror.node_id)
            )
            return late or ReplicationProgress("syncing", f"replicating to node {mirror.node_id}")
    if group.fence == "wanted" and not group.unfenced:
        return ReplicationProgress("preparing", "enabling automatic failover")
    for name, confirmer in map_synchronous_standby_nodes(state, group).items():
        if not confirmer and state.apps[name].spec.replicas:
            waiting = ReplicationProgress("preparing", f"starting synchronous replication of {strip_namespace(name)}")
            return _make_progress_from_blocking_alert(state, AlertKind.COMMITS_UNCONFIRMED, name) or waiting
    return None


def _make_progress_from_blocking_alert(state: State, kind: AlertKind, subject: str) -> ReplicationProgress | None:
    alert = state.alerts.get(kind.get_lifecycle_id(subject))
    return None if alert is None else ReplicationProgress("blocked", alert.message)
