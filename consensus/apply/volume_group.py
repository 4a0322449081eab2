"""Applies commands for replicated volumes: their policies, groups, mirrors and fences.

Volumes that are mounted together form a *group*, which is replicated as a unit from its *writer* node to its *mirror*
nodes. A *fence* stops a cut-off writer from writing, so that a mirror can safely take over. `volume_writer_change`
changes a group's writer.

A node deletes its mirror only after `_discard` has marked it for deletion. That happens only while the writer has the
data, or after a user has deleted the volume. If a mirror loses its record in any other way, its node keeps the data.
"""

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import (
    AddReplica,
    ArrangeGroups,
    BoundLags,
    DelayReplica,
    ExtendLease,
    ForgetMirrors,
    NoteRoom,
    ReportFence,
    ReportMirror,
    ReportPool,
    SetInSync,
    SetVolumePolicy,
)
from consensus.commands.volume_group import GroupPlan
from consensus.model.namespace import strip_namespace
from consensus.model.sizes_and_durations import Memory, catch_parse_problems, memory_bytes
from consensus.model.volume import Volume
from consensus.model.volume_copies import is_pooled
from consensus.model.volume_group import (
    MAX_LEASE_S,
    DiscardedMirror,
    InSyncMirrors,
    Mirror,
    StoragePoolReport,
    VolumeGroup,
    VolumePolicy,
    mirror_id,
)
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.queries.backups.undo_copies import supports_undo
from consensus.queries.volumes.copy_records import is_member, is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import (
    find_comounted_volumes,
    find_volume_group,
    has_lost_writer,
    is_in_pool,
    list_volumes_with_data_on,
    make_default_policy,
    may_add_mirror,
)


def find_group_at_epoch_or_refuse(draft: Draft, group_id: str, epoch: int) -> VolumeGroup | Refusal:
    group = draft.state.volume_groups.get(group_id)
    if group is None or group.epoch != epoch:
        return conflict("the volumes have got another writer or another group meanwhile")
    return group


def set_policy(draft: Draft, command: SetVolumePolicy) -> AnyOutcome:
    policy = command.policy
    volume = draft.state.volumes.get(policy.volume)
    if volume is None:
        return not_found("volume", policy.volume)
    for field, message in policy.problems():
        return invalid(f"{field}: {message}")
    if policy.needs_storage_pool and (volume.type != "local" or volume.snapshot):
        field = "copies" if policy.copies > 1 else "pooled"
        kind = "a snapshot" if volume.snapshot else f"of type {volume.type}"
        return invalid(f"{field}: only local volumes have it, and this one is {kind}")
    if volume.type == "local":
        draft.put(policy)
    return Done() if command.size is None else _resize_volume(draft, volume, command.size)


def _resize_volume(draft: Draft, volume: Volume, size: Memory) -> AnyOutcome:
    for field, message in catch_parse_problems("size", memory_bytes, size):
        return invalid(f"{field}: {message}")
    if volume.type != "local" or volume.snapshot:
        kind = "a snapshot" if volume.snapshot else f"of type {volume.type}"
        return invalid(f"size: only that of local volumes can change, and this one is {kind}")
    if memory_bytes(size) == (volume.size_bytes or 0):
        return Done()
    if volume.node_id is not None and not is_in_pool(draft.state, volume.name):
        return conflict(
            "size: it can change only while the volume is in the storage pool:"
            f" `hivemind volume update {strip_namespace(volume.name)} --pooled -n {volume.namespace}` moves it there"
        )
    draft.put(replace(volume, size=size if memory_bytes(size) else None))
    return Done()


def set_default_policy(draft: Draft, volume: str, *, per_node: bool = False) -> None:
    """Apply the cluster's default policy to a volume that is about to get its first data, unless it has a policy.

    `per_node` means that the data belongs to a replica of a global app. No other node would take it over, so it gets no
    mirrors.
    """
    policy = make_default_policy(draft.state, volume)
    if per_node:
        policy = replace(policy, copies=1, auto_copies=False)
    if volume not in draft.state.volume_policies and replace(policy, auto_copies=False) != VolumePolicy(volume=volume):
        draft.put(policy)


def add_mirror(draft: Draft, command: AddReplica) -> AnyOutcome:
    state, names = draft.state, command.volumes
    if not names or not may_add_mirror(state, names):
        return conflict("the volumes have changed meanwhile")
    if list_volumes_with_data_on(state, find_comounted_volumes(state, names[0]), command.writer) != list(names):
        return conflict("the volumes have moved, or are mounted with other ones")
    for name in names:
        draft.put(replace(state.volume_policies[name], copies=2, growth_problem=""))
    # The leader's next plan decides about the fence.
    plan = GroupPlan(names, (command.node_id,), "its first replica is being added")
    return arrange(draft, ArrangeGroups(command.writer, {}, (plan,)))


def record_add_mirror_blocker(draft: Draft, command: DelayReplica) -> AnyOutcome:
    policy = draft.state.volume_policies.get(command.volume)
    if policy is None or not policy.awaits_replica:
        return conflict("the volume has changed meanwhile")
    draft.put(replace(policy, growth_problem=command.problem))
    return Done()


def record_storage_pool_report(draft: Draft, command: ReportPool) -> AnyOutcome:
    if not is_member(draft.state, command.report.node_id):
        return not_found("node", command.report.node_id)
    draft.put(command.report)
    return Done()


# -- members and mirrors


def arrange(draft: Draft, command: ArrangeGroups) -> AnyOutcome:
    before: list[VolumeGroup] = []
    for group_id, epoch in sorted(command.replaced.items()):
        group = find_group_at_epoch_or_refuse(draft, group_id, epoch)
        if isinstance(group, Refusal):
            return group
        before.append(group)
    if refusal := _check_regrouping_plan(draft, command, before):
        return refusal
    keys = {name: key for group in before for name, key in group.keys.items()}
    alike = {tuple(group.volumes): group for group in before}
    for group in before:
        draft.delete_volume_group(group)
    after = [
        _with_planned_mirrors_and_fence(
            draft, alike.get(plan.volumes) or make_group(draft, plan.volumes, command.writer, keys, before), plan
        )
        for plan in command.plans
    ]
    for group in after:
        put_group(draft, group)
    for key, node_id in sorted(_list_nodes_holding_snapshots(before) - _list_nodes_holding_snapshots(after)):
        _discard(draft, key, node_id)
    return Done()


def _check_regrouping_plan(draft: Draft, command: ArrangeGroups, before: Sequence[VolumeGroup]) -> Refusal | None:
    """Return a refusal if the leader's regrouping plan has become stale.

    No mirror may be removed while it could hold the only copy of the data.
    """
    state, names = draft.state, [name for plan in command.plans for name in plan.volumes]
    if any(group.writer != command.writer or group.failover or has_lost_writer(state, group) for group in before):
        return conflict(f"node {command.writer!r} no longer has the data of the volumes")
    if len(set(names)) != len(names) or any(name not in state.volumes for name in names):
        return conflict("a volume was deleted meanwhile")
    for plan in command.plans:
        if not plan.volumes or list_volumes_with_data_on(state, plan.volumes, command.writer) != list(plan.volumes):
            return conflict(f"a volume has left node {command.writer!r} meanwhile")
        if command.writer in plan.mirrors or not all(is_member(state, node_id) for node_id in plan.mirrors):
            return conflict("a node for a copy has left the cluster meanwhile")
    if any(state.group_by_volume.get(name, "") not in ("", *command.replaced) for name in names):
        return conflict("a volume has got a group meanwhile")
    for group in before:
        if group.handover is not None:
            same = next((plan for plan in command.plans if list(plan.volumes) == group.volumes), None)
            if same is None or group.handover.to not in (group.writer, *same.mirrors):
                return conflict("the volumes are being moved")
    return None


def make_group(
    draft: Draft, volumes: Sequence[str], writer: str, keys: Mapping[str, str], before: Sequence[VolumeGroup] = ()
) -> VolumeGroup:
    """Return a new volume group without mirrors.

    The group inherits the replication keys in `keys`, and the lease and failover history of the groups in `before`.
    """
    promoted = [group for group in before if group.promotion and not group.keys.keys().isdisjoint(volumes)]
    last = max(promoted, key=lambda group: group.promotion.at_s if group.promotion else 0.0, default=None)
    return VolumeGroup(
        id=draft.generate_id(),
        namespace=draft.state.volumes[volumes[0]].namespace,
        keys={name: keys.get(name) or draft.generate_id() + draft.generate_id() for name in volumes},
        writer=writer,
        epoch=draft.index,
        long_lease_s=max((group.long_lease_s for group in before), default=0.0),
        extended_at=max((group.extended_at for group in before), default=0),
        promotion=None if last is None else last.promotion,
        former_addresses=() if last is None else last.former_addresses,
        lossless_databases=() if last is None else last.lossless_databases,
        kept_responses=last is not None and last.kept_responses,
    )


def _with_planned_mirrors_and_fence(draft: Draft, group: VolumeGroup, plan: GroupPlan) -> VolumeGroup:
    """Return the group with the mirrors and the fence of the plan."""
    known = {mirror.node_id: mirror for mirror in group.mirrors}
    group = replace(group, mirrors=tuple(known.get(node_id, Mirror(node_id)) for node_id in plan.mirrors))
    if plan.unfenced:
        return replace(group, fence="off", unfenced=plan.unfenced)
    if group.fence != "off":
        return group
    # A new epoch, so that a late report about an earlier fence does not arm this one.
    return replace(group, fence="wanted", unfenced="", epoch=draft.index, mirrors=tuple(map(Mirror, plan.mirrors)))


def put_group(draft: Draft, group: VolumeGroup) -> None:
    """Store the group, and cancel the pending deletion of any mirror data that it needs again."""
    draft.put_volume_group(group)
    for key, node_id in sorted(_list_nodes_holding_snapshots([group])):
        if mirror_id(key, node_id) in draft.state.mirror_discards:
            draft.delete(DiscardedMirror, mirror_id(key, node_id))


def _list_nodes_holding_snapshots(groups: Iterable[VolumeGroup]) -> set[tuple[str, str]]:
    """Return (replication key, node) for every node that holds the groups' snapshots.

    This includes the writers, which keep snapshots as the base of the next incremental transfer.
    """
    return {(key, node) for each in groups for key in each.keys.values() for node in (each.writer, *each.mirror_ids)}


def _discard(draft: Draft, key: str, node_id: str) -> None:
    if is_member(draft.state, node_id):
        draft.put(DiscardedMirror(id=mirror_id(key, node_id), key=key, node_id=node_id))


def remove_volume_from_group(draft: Draft, volume: str, *, deleted: bool = False) -> None:
    """Remove a volume from its group, before it is deleted or its data is replaced.

    Its mirrors are discarded only if the writer has the data. Otherwise they may be the only copies left.
    """
    if deleted and volume in draft.state.volume_policies:
        draft.delete(VolumePolicy, volume)
    group = find_volume_group(draft.state, volume)
    if group is None:
        return
    if not has_lost_writer(draft.state, group):
        for node_id in (group.writer, *group.mirror_ids):
            _discard(draft, group.keys[volume], node_id)
    draft.delete_volume_group(group)
    keys = {name: key for name, key in group.keys.items() if name != volume}
    if keys:
        # Keep the epoch, because the remaining volumes' snapshots are still consistent with each other.
        draft.put_volume_group(replace(group, keys=keys))


def prepare_data_replacement(draft: Draft, volume: str, node_id: str, engine_name: str) -> None:
    """Prepare a volume's group for the copy `engine_name` on the node to become the volume's data.

    If the copy is in the writer's storage pool, the mirrors stay and receive only the differences. The group gets a new
    epoch, so that no mirror can take over until it has received them. If the copy is anywhere else, the volume leaves
    its group.
    """
    state = draft.state
    group = find_volume_group(state, volume)
    is_in_place = group is not None and group.writer == node_id and is_pooled(engine_name) and supports_undo(state)
    if group is None or not is_in_place or group.handover or group.failover or has_lost_writer(state, group):
        remove_volume_from_group(draft, volume)
    else:
        draft.put_volume_group(replace(group, epoch=draft.index, mirrors=tuple(map(Mirror, group.mirror_ids))))


def record_mirror_status(draft: Draft, command: ReportMirror) -> AnyOutcome:
    group = find_group_at_epoch_or_refuse(draft, command.group, command.epoch)
    if isinstance(group, Refusal):
        return group
    if command.node_id not in group.mirror_ids:
        return conflict(f"node {command.node_id!r} is no longer to have a copy")
    reported = Mirror(command.node_id, command.current)
    mirrors = tuple(reported if mirror.node_id == command.node_id else mirror for mirror in group.mirrors)
    draft.put_volume_group(replace(group, mirrors=mirrors))
    return Done()


def set_in_sync_mirrors(draft: Draft, command: SetInSync) -> AnyOutcome:
    group = find_group_at_epoch_or_refuse(draft, command.group, command.epoch)
    if isinstance(group, Refusal):
        return group
    if group.failover is not None or has_lost_writer(draft.state, group):
        # A failed writer must not be able to disqualify the mirrors that could succeed it.
        return conflict(f"node {group.writer!r} counts as lost")
    if command.version != group.in_sync_version or not set(command.node_ids) <= set(group.mirror_ids):
        return conflict("the replicas have changed meanwhile")
    draft.put_volume_group(replace(group, in_sync=InSyncMirrors(group.epoch, command.version + 1, command.node_ids)))
    return Done()


def record_lag_bounds(draft: Draft, command: BoundLags) -> AnyOutcome:
    group = find_group_at_epoch_or_refuse(draft, command.group, command.epoch)
    if isinstance(group, Refusal):
        return group
    draft.put_volume_group(replace(group, lag_bounds=command.bounds))
    return Done()


def record_capacity_problem(draft: Draft, command: NoteRoom) -> AnyOutcome:
    group = find_group_at_epoch_or_refuse(draft, command.group, command.epoch)
    if isinstance(group, Refusal):
        return group
    draft.put_volume_group(replace(group, no_room=command.problem))
    return Done()


def confirm_mirror_deletions(draft: Draft, command: ForgetMirrors) -> AnyOutcome:
    for key in command.keys:
        if mirror_id(key, command.node_id) in draft.state.mirror_discards:
            draft.delete(DiscardedMirror, mirror_id(key, command.node_id))
    return Done()


def delete_node_pool_and_mirror_rows(draft: Draft, node_id: str) -> None:
    """Delete a removed node's storage pool and mirror records.

    Otherwise a new node of that name would inherit them.
    """
    if node_id in draft.state.storage_pools:
        draft.delete(StoragePoolReport, node_id)
    for order_id in sorted(key for key, order in draft.state.mirror_discards.items() if order.node_id == node_id):
        draft.delete(DiscardedMirror, order_id)
    for _, group in sorted(draft.state.volume_groups.items()):
        if node_id in group.mirror_ids:
            mirrors = tuple(mirror for mirror in group.mirrors if mirror.node_id != node_id)
            draft.put_volume_group(replace(group, mirrors=mirrors))


def forget_cluster(draft: Draft) -> None:
    """Delete all groups after a cluster restore. The new cluster's nodes keep any mirror data that they find."""
    for _, group in sorted(draft.state.volume_groups.items()):
        draft.delete_volume_group(group)
    for order_id in sorted(draft.state.mirror_discards):
        draft.delete(DiscardedMirror, order_id)
    for node_id in sorted(draft.state.storage_pools):
        draft.delete(StoragePoolReport, node_id)


# -- fences


def record_fence_status(draft: Draft, command: ReportFence) -> AnyOutcome:
    group = find_group_at_epoch_or_refuse(draft, command.group, command.epoch)
    if isinstance(group, Refusal):
        return group
    if group.failover is not None:
        # The failover relies on the fence and the lease length from when the writer was lost.
        return conflict(f"node {group.writer!r} counts as lost")
    if group.fence != "off":
        group = replace(group, fence="wanted" if command.problem else "armed", unfenced=command.problem)
    if command.extended_at == group.extended_at:
        group = replace(group, long_lease_s=0.0)
    draft.put_volume_group(group)
    return Done()


def extend_writer_lease(draft: Draft, command: ExtendLease) -> AnyOutcome:
    if not 0 < command.seconds <= MAX_LEASE_S:
        return invalid(f"seconds: expected a number above 0 and up to {MAX_LEASE_S:g}, got {command.seconds:g}")
    if is_node_lost_or_removed(draft.state, command.node_id):
        return conflict(f"node {command.node_id!r} counts as lost")
    for _, group in sorted(draft.state.volume_groups.items()):
        if group.writer == command.node_id and group.fence != "off" and group.failover is None:
            seconds = max(group.long_lease_s, command.seconds)
            draft.put_volume_group(replace(group, long_lease_s=seconds, extended_at=draft.index))
    return Done()
