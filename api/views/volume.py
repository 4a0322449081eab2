"""API views of volumes, the containers that mount them, and retained ("kept") copies of their data."""

import math
from collections import defaultdict
from collections.abc import Collection, Mapping
from functools import cache

from msgspec import Struct

from api.interfaces.next_step import NextStep
from api.views.lazy_mapping import LazyMapping
from api.views.lost_data_steps import choose_volume_steps
from api.views.mount_locations import MountLocation
from api.views.replication_progress import ReplicationProgress, make_replication_progress
from api.views.volume_replication import ReplicationView
from consensus.encoding.timestamp import format_utc
from consensus.model.alert import AlertKind
from consensus.model.mount_passwords import hide_passwords
from consensus.model.namespace import strip_namespace
from consensus.model.sizes_and_durations import Memory
from consensus.model.volume import Volume
from consensus.model.volume_copies import KeptCopy
from consensus.queries.backups.lost_data import describe_missing_data, is_failover_expected, list_ways_to_continue
from consensus.queries.backups.recovery_options import (
    find_best_recovery_option,
    is_known_only_from_backup,
)
from consensus.queries.backups.undo_copies import compute_expiry_s, find_undo_copy
from consensus.queries.volumes.copy_records import (
    describe_unreachable_data,
    describe_why_kept,
    find_live_copy,
    is_node_lost_or_removed,
)
from consensus.queries.volumes.volume_groups import find_mounting_workloads, find_replication_policy, is_in_pool
from consensus.store import secondary_indexes
from consensus.store.state import State


class RecoveryView(Struct, frozen=True, kw_only=True):
    """The backup from which a volume could be recovered with the least data loss if its node were lost.

    Attributes:
        kind: `archive` (a database's WAL archive), `files` (a file backup), `dump` (a database dump), or `point` (a
            recovery point of the whole stack).
        schedule: the name of the backup schedule. Empty for the cluster's backup repository.
        data_at: the time of the backup's data. Null for a WAL archive that is up to date.
        message: a human-readable summary, including what would be lost.
    """

    kind: str
    schedule: str
    data_at: str | None
    message: str


class VolumeItem(Struct, frozen=True, kw_only=True):
    """A volume.

    Attributes:
        used_by: the containers that mount it, excluding finished job containers.
        reserved_by: the apps and jobs that mount it but have no container in `used_by`, such as a stopped app.
        mount_options: the mount options, with any password replaced by ``<hidden>``.
        status: the status of a local volume's data: `empty` before it has any, `present`, `missing` if its node cannot
            find it, `unreachable` while its node is offline, or `unknown` if its node has not reported it. Null for
            other volume types.
        message: what to do if the data is missing, or what happens to it if its node is offline.
        next_steps: the steps that bring back lost data.
        copies: the desired number of nodes with the data, including the writer, according to this volume's own
            settings.
        pooled: whether to keep the data in the storage pool even if the volume is not replicated.
        max_loss: the maximum replication lag, in seconds, at which a replica is promoted automatically.
        failover: `auto`, or `manual` if only a user can promote a replica.
        sync_interval: the configured replication interval, in seconds.
        in_pool: whether the data is currently in the storage pool of its node.
        replication: the current replication status. Null if the volume is not configured for replication and is not
            being moved.
        recovery: the best backup to recover from. Null if no schedule has backed up the volume.
        awaits_replica: whether it will get a replica automatically once the cluster has three nodes and enough
            capacity.
        progress: its progress towards the storage pool and the replicas that its settings require. Null once it has
            them.
        mounts: the mounts of a volume that holds a project's files, with the paths that they have in the project.
    """

    name: str
    namespace: str
    size: Memory | None
    type: str
    labels: dict[str, str]
    created_at: str
    used_by: list[str]
    reserved_by: list[str] = []
    node_id: str | None
    path: str | None
    server: str | None
    filesystem: str | None
    mount_options: str | None
    without_quota: str
    cloned_from: str | None
    snapshot: bool
    status: str | None = None
    message: str = ""
    copies: int = 1
    pooled: bool = False
    max_loss: float = 60.0
    failover: str = "auto"
    sync_interval: float = 2.0
    in_pool: bool = False
    replication: ReplicationView | None = None
    recovery: RecoveryView | None = None
    awaits_replica: bool = False
    progress: ReplicationProgress | None = None
    mounts: list[MountLocation] = []
    next_steps: list[NextStep] = []


def map_tasks_by_volume(state: State) -> Mapping[str, list[str]]:
    """Map each volume to the IDs of the tasks that mount it, excluding finished job attempts."""

    @cache
    def map_users(owner: str) -> Mapping[str, list[str]]:
        # Cached, because an app may have thousands of volumes.
        users = defaultdict(list)
        for task in state.list_app_tasks(owner):
            for name in (
                ()
                if task.is_finished_job_attempt
                else {mount.name for mount in state.resolve_task_spec(task).all_volume_mounts}
            ):
                users[name].append(task.id)
        return users

    def find(volume: str) -> list[str] | None:
        owners = sorted(find_mounting_workloads(state, [volume]))
        return [key for owner in owners for key in map_users(owner).get(volume, ())] or None

    return LazyMapping(find, lambda: state.volumes)


def list_idle_users(state: State, volume: str, running: Collection[str] = ()) -> list[str]:
    """Return the names of the apps and jobs that may mount `volume` when they start, except those in `running`."""
    stems = [volume[:end] for end, sign in enumerate(volume) if sign == "-"]
    keys = set(state.find(secondary_indexes.APP_VOLUMES_BY_VOLUME, volume))
    for table, by_per_replica_mount in secondary_indexes.BY_PER_REPLICA_MOUNT.items():
        keys.update(state.find(secondary_indexes.BY_MOUNT[table], volume), state.find(by_per_replica_mount, *stems))
    return sorted(map(strip_namespace, keys.difference(running)))


def _compute_data_status(state: State, volume: Volume) -> tuple[str | None, str]:
    """Return the `status` and `message` fields of a volume's view."""
    if volume.type != "local":
        return None, ""
    copy = find_live_copy(state, volume.name, volume.node_id)
    if volume.node_id is None or (copy is not None and copy.status == "new"):
        return "empty", ""
    # The alert also covers data that is missing on the other nodes of a global app.
    alert = state.alerts.get(AlertKind.VOLUME_MISSING.get_lifecycle_id(volume.name))
    if copy is not None and copy.status == "missing":
        return "missing", describe_missing_data(state, volume, volume.node_id)
    if is_node_lost_or_removed(state, volume.node_id):
        advice = f"Start node {volume.node_id}, or {', or '.join(list_ways_to_continue(state, volume))}."
        if is_failover_expected(state, volume):
            advice = "A replica on another node is about to take over."
        return "unreachable", f"{advice} {describe_unreachable_data(state, volume)}"
    if alert is not None:
        return "missing", alert.message
    return "unknown" if copy is None else "present", ""


def _make_best_backup_view(state: State, volume: Volume) -> RecoveryView | None:
    recovery = find_best_recovery_option(
        state, volume, without_node=True, is_outdated=is_known_only_from_backup(state, volume)
    )
    if recovery is None or not recovery.data_at_s:
        return None
    place = f", if {recovery.directory} is not lost with the node" if recovery.directory else ""
    return RecoveryView(
        kind=recovery.kind,
        schedule=recovery.schedule_name,
        data_at=None if recovery.data_at_s == math.inf else format_utc(recovery.data_at_s),
        message=f"{recovery.source}, without {recovery.data_loss_description}{place}",
    )


def make_volume_item(
    state: State, volume: Volume, used_by: list[str], replication: ReplicationView | None = None
) -> VolumeItem:
    status, message = _compute_data_status(state, volume)
    policy = find_replication_policy(state, volume.name)
    return VolumeItem(
        name=strip_namespace(volume.name),
        namespace=volume.namespace,
        size=volume.size,
        type=volume.type,
        labels=volume.labels,
        created_at=format_utc(volume.created_at_s),
        used_by=sorted(used_by),
        reserved_by=list_idle_users(state, volume.name, {state.tasks[key].app for key in used_by}),
        node_id=volume.node_id,
        path=volume.path,
        server=volume.server,
        filesystem=volume.filesystem,
        mount_options=volume.mount_options and hide_passwords(volume.mount_options),
        without_quota=volume.without_quota,
        cloned_from=None if volume.cloned_from is None else strip_namespace(volume.cloned_from),
        snapshot=volume.snapshot,
        status=status,
        message=message,
        copies=policy.copies,
        pooled=policy.pooled,
        max_loss=policy.max_loss_s,
        sync_interval=policy.sync_interval_s,
        failover=policy.failover,
        in_pool=is_in_pool(state, volume.name),
        replication=replication,
        recovery=_make_best_backup_view(state, volume),
        next_steps=choose_volume_steps(state, volume),
        awaits_replica=policy.awaits_replica,
        progress=make_replication_progress(state, volume, (state.tasks[key] for key in used_by)),
    )


class UnreplicatedCounts(Struct, frozen=True):
    """Counts of the file changes that a failover lost because they had not been replicated yet.

    Attributes:
        missing: files that exist only in the retained copy.
    """

    missing: int
    modified: int
    deleted: int


class KeptCopyItem(Struct, frozen=True, kw_only=True):
    """A retained copy of a volume's data that is no longer in use.

    It is kept until a user restores or deletes it, or until it expires.

    Attributes:
        volume: the volume that the data belonged to. It may no longer exist.
        status: `present`, or `unreachable` while the node is offline or has not reported the copy.
        reason: why the copy is no longer in use.
        bytes: the size of its files. Null until the node has measured it.
        changed_at: the time of its most recent change.
        expires_at: the latest time at which the copy is deleted. Null unless it is kept for an undo, or was fully
            replicated.
        is_undo: whether `POST /volumes/{volume_name}/undo` restores this copy.
        is_partial: whether the copy contains only the files that were changed by a deploy or by undoing a deploy. Only
            an undo can restore such a copy.
        unreplicated: the changes that were lost in a failover. Null unless the copy is from a failover and its node has
            compared the files.
    """

    id: str
    volume: str
    namespace: str
    node_id: str
    status: str
    reason: str
    bytes: int | None
    files: int | None
    changed_at: str | None
    kept_at: str
    expires_at: str | None = None
    is_undo: bool = False
    is_partial: bool = False
    unreplicated: UnreplicatedCounts | None = None


def make_retained_copy_item(state: State, copy: KeptCopy) -> KeptCopyItem:
    size, volume = copy.size, state.volumes.get(copy.volume)
    end_s, found = compute_expiry_s(state, copy), copy.comparison
    counts = (
        None if found is None or found.problem else UnreplicatedCounts(found.missing, found.modified, found.deleted)
    )
    return KeptCopyItem(
        id=copy.id,
        volume=strip_namespace(copy.volume),
        namespace=copy.namespace,
        node_id=copy.node_id,
        status="present" if copy.found and not is_node_lost_or_removed(state, copy.node_id) else "unreachable",
        reason=describe_why_kept(copy),
        bytes=None if size is None else size.size_bytes,
        files=None if size is None else size.files,
        changed_at=None if size is None else format_utc(size.changed_at_s),
        kept_at=format_utc(copy.kept_at_s),
        expires_at=None if end_s == math.inf else format_utc(end_s),
        unreplicated=counts,
        is_partial=copy.is_partial,
        is_undo=volume is not None and copy.undo is not None and find_undo_copy(state, volume) is copy,
    )
