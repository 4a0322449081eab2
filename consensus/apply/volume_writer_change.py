"""Moves a group of replicated volumes to a new writer node, by a handover or by a failover.

A handover is a planned move that loses no data. A failover promotes a mirror after the writer is lost.
"""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from consensus.apply import host_path_home, legacy_conflicts, task, volume_copy_tracking
from consensus.apply.draft import Draft
from consensus.apply.volume_group import find_group_at_epoch_or_refuse, make_group, put_group
from consensus.commands import (
    BeginFailover,
    BeginHandover,
    CancelFailover,
    CancelHandover,
    DelayFailover,
    DelayHandover,
    FinishFailover,
    FinishHandover,
    PromoteCopy,
    StopForHandover,
)
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import OBSERVED_DATABASES, SAFE_RESTARTS, UNDO, WRITERS_STAY_UP
from consensus.model.event import EventType
from consensus.model.namespace import strip_namespace
from consensus.model.volume_copies import DumpLoad, FailoverBaseline, copy_id, is_pooled
from consensus.model.volume_group import Failover, Handover, Mirror, Setback, VolumeGroup
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.queries.operations.operation_conflicts import describe_wait, find_move_conflict
from consensus.queries.volumes.copy_records import find_live_copy, is_member, is_node_lost_or_removed, list_live_copies
from consensus.queries.volumes.databases import list_databases_synced_to_mirror
from consensus.queries.volumes.durable_responses import explain_missing_writes, list_in_sync_mirrors
from consensus.queries.volumes.volume_groups import (
    can_have_pool,
    describe_initializing,
    explain_conflicting_per_node_data,
    find_comounted_volumes,
    find_initializing_replica,
    find_promotable_group,
    find_volume_group,
    has_lost_writer,
    is_in_pool,
    list_group_tasks,
    list_placed_group_tasks,
    list_volumes_with_data_on,
    list_writer_addresses,
)

# -- handovers


def begin_handover(draft: Draft, command: BeginHandover) -> AnyOutcome:
    state, to = draft.state, command.to
    group = _find_or_make_group(draft, command.volume)
    if isinstance(group, Refusal):
        return group
    name = strip_namespace(command.volume)
    if group.handover is not None:
        if (group.handover.to, group.handover.reason == "pool") == (to, command.reason == "pool"):
            return Done()
        goal = "the storage pool" if group.handover.reason == "pool" else f"node {group.handover.to}"
        return conflict(f"volume {name!r} is being moved to {goal}")
    if group.failover is not None or has_lost_writer(state, group):
        return conflict(f"node {group.writer} is away or has lost the data of volume {name!r}")
    if (to == group.writer) != (command.reason == "pool"):
        return conflict(f"volume {name!r} is on node {group.writer}{' already' * (to == group.writer)}")
    if to != group.writer:
        if to not in state.nodes or not state.nodes[to].schedulable:
            return invalid(f"node: expected a node that is ready and not drained, got {to!r}")
        if outside := [strip_namespace(each) for each in group.volumes if not is_in_pool(state, each)]:
            return conflict(f"volume {outside[0]!r} is not in the storage pool, so it cannot move while it is in use")
        if spread := explain_conflicting_per_node_data(state, group.volumes, [to]):
            return conflict(spread)
    if not can_have_pool(state, to):
        problem = state.storage_pools[to].problem if to in state.storage_pools else "it has not reported one"
        return conflict(f"node {to} cannot have a storage pool: {problem}")
    mirrors = group.mirrors if to in (group.writer, *group.mirror_ids) else (*group.mirrors, Mirror(to))
    handover = Handover(to=to, reason=command.reason, since_s=draft.time_s)
    put_group(draft, replace(group, mirrors=mirrors, handover=handover, setback=None))
    return Done()


def _find_or_make_group(draft: Draft, name: str) -> VolumeGroup | Refusal:
    state = draft.state
    volume = state.volumes.get(name)
    if volume is None:
        return not_found("volume", name)
    if volume.type != "local" or volume.node_id is None or not list_volumes_with_data_on(state, [name], volume.node_id):
        return conflict(f"volume {strip_namespace(name)!r} is not local, or has no data yet")
    names = list_volumes_with_data_on(state, find_comounted_volumes(state, name), volume.node_id)
    group = find_volume_group(state, name)
    if group is not None and (group.handover is not None or group.keys.keys() >= set(names)):
        return group
    if group is not None or any(each in state.group_by_volume for each in names):
        return conflict(
            f"volume {strip_namespace(name)!r} is about to join the volumes that are mounted with it: try again"
        )
    if any(copy.node_id != volume.node_id for each in names for copy in list_live_copies(state, each)):
        return conflict(f"volume {strip_namespace(name)!r} has other data on each node of a global app")
    return make_group(draft, names, volume.node_id, {})


def cancel_handover(draft: Draft, command: CancelHandover) -> AnyOutcome:
    group = find_volume_group(draft.state, command.volume)
    if group is None or group.handover is None or group.handover.since_s != command.since_s:
        return conflict(f"volume {strip_namespace(command.volume)!r} is not being moved")
    draft.put_volume_group(_abort_handover(draft, group, command.problem))
    return Done()


def record_handover_blocker(draft: Draft, command: DelayHandover) -> AnyOutcome:
    group = find_group_at_epoch_or_refuse(draft, command.group, command.epoch)
    if isinstance(group, Refusal):
        return group
    if group.handover is not None:
        return conflict("a move has begun meanwhile")
    setback = Setback(to="", reason="drain", problem=command.problem, at_s=draft.time_s)
    draft.put_volume_group(replace(group, setback=setback if command.problem else None))
    return Done()


def _abort_handover(draft: Draft, group: VolumeGroup, problem: str) -> VolumeGroup:
    handover = group.handover
    if handover is None:
        return group
    setback = Setback(to=handover.to, reason=handover.reason, problem=problem, at_s=draft.time_s)
    return replace(group, handover=None, setback=setback)


def _find_handover_or_refuse(
    draft: Draft, command: StopForHandover | FinishHandover
) -> tuple[VolumeGroup, Handover] | Refusal:
    group = find_group_at_epoch_or_refuse(draft, command.group, command.epoch)
    if isinstance(group, Refusal):
        return group
    if group.handover is None or group.handover.since_s != command.since_s:
        return conflict("the move was cancelled meanwhile")
    if has_lost_writer(draft.state, group) or is_node_lost_or_removed(draft.state, group.handover.to):
        return conflict("a node of the move is away")
    if spread := explain_conflicting_per_node_data(draft.state, group.volumes, [group.handover.to]):
        return conflict(spread)
    return group, group.handover


def stop_containers_for_handover(draft: Draft, command: StopForHandover) -> AnyOutcome:
    found = _find_handover_or_refuse(draft, command)
    if isinstance(found, Refusal):
        return found
    group, handover = found
    users = list_placed_group_tasks(draft.state, group)
    if run := next((each.run for each in users if each.run), ""):
        return conflict(f"run {run} uses the volumes, so the move waits for its end")
    if (initializing := find_initializing_replica(draft.state, group)) is not None:
        return conflict(f"{describe_initializing(initializing)}, so the move waits for it")
    for name in group.volumes:
        if loading := legacy_conflicts.explain_dump_load_conflict(draft.state, draft.state.volumes[name]):
            return conflict(f"{loading}, so the move waits for its end")
    if (claim := find_move_conflict(draft.state, group)) is not None:
        return conflict(f"the move is {describe_wait(claim)}")
    draft.put_volume_group(replace(group, handover=replace(handover, stage="stopping")))
    for each in users:
        task.mark_for_removal(draft, each)
    return Done()


def finish_handover(draft: Draft, command: FinishHandover) -> AnyOutcome:
    found = _find_handover_or_refuse(draft, command)
    if isinstance(found, Refusal):
        return found
    group, handover = found
    if not group.is_stopping or list_placed_group_tasks(draft.state, group):
        return conflict("containers still use the volumes")
    names = [name for name in group.volumes if handover.reason != "pool" or not is_in_pool(draft.state, name)]
    if refusal := _check_new_writer_copies(draft, names, command.engine_names):
        return refusal
    for name in names:
        source = find_live_copy(draft.state, name, group.writer)
        assert source is not None
        volume_copy_tracking.discard(draft, draft.state.volumes[name], source, moved=True)
        _make_copy_live_on_node(draft, name, handover.to, command.engine_names[name], source.line, source.load)
    _change_writer(draft, replace(group, handover=None), handover.to)
    _emit_writer_change(draft, EventType.VOLUME_MOVED, group, handover.to, reason=handover.reason)
    return Done()


# -- failovers


def begin_failover(draft: Draft, command: BeginFailover) -> AnyOutcome:
    group = find_group_at_epoch_or_refuse(draft, command.group, command.epoch)
    if isinstance(group, Refusal):
        return group
    if not has_lost_writer(draft.state, group):
        return conflict(f"node {group.writer!r} is back")
    draft.put_volume_group(_with_failover_started(draft, group))
    return Done()


def _with_failover_started(draft: Draft, group: VolumeGroup) -> VolumeGroup:
    group = _abort_handover(draft, group, f"node {group.writer} was lost")
    return replace(group, failover=group.failover or Failover(id=draft.index, since_s=draft.time_s))


def request_manual_failover(draft: Draft, command: PromoteCopy) -> AnyOutcome:
    group = find_promotable_group(draft.state, command.volume, command.node_id)
    if isinstance(group, Refusal):
        return group
    group = _with_failover_started(draft, group)
    assert group.failover is not None
    failover = replace(group.failover, ordered=True, to=command.node_id, problem="")
    draft.put_volume_group(replace(group, failover=failover))
    return Done()


def _find_failover_or_refuse(draft: Draft, group_id: str, failover_id: int) -> tuple[VolumeGroup, Failover] | Refusal:
    group = draft.state.volume_groups.get(group_id)
    if group is None or group.failover is None or group.failover.id != failover_id:
        return conflict("the failover has ended meanwhile")
    return group, group.failover


def cancel_failover(draft: Draft, command: CancelFailover) -> AnyOutcome:
    found = _find_failover_or_refuse(draft, command.group, command.failover)
    if isinstance(found, Refusal):
        return found
    if has_lost_writer(draft.state, found[0]):
        return conflict(f"node {found[0].writer!r} is lost again")
    draft.put_volume_group(replace(found[0], failover=None))
    return Done()


def record_failover_blocker(draft: Draft, command: DelayFailover) -> AnyOutcome:
    found = _find_failover_or_refuse(draft, command.group, command.failover)
    if isinstance(found, Refusal):
        return found
    group, failover = found
    if failover.ordered != command.ordered:
        return conflict("a user has ordered the failover meanwhile")
    failover = replace(failover, ordered=False, to="", problem=command.problem, lacks_copy=command.lacks_copy)
    draft.put_volume_group(replace(group, failover=failover))
    return Done()


def finish_failover(draft: Draft, command: FinishFailover) -> AnyOutcome:
    found = _find_failover_or_refuse(draft, command.group, command.failover)
    if isinstance(found, Refusal):
        return found
    (group, failover), promotion = found, replace(command.promotion, at_s=draft.time_s)
    to = promotion.node_id
    if not has_lost_writer(draft.state, group):
        return conflict(f"node {group.writer!r} is back")
    if failover.ordered != command.ordered or failover.to not in ("", to):
        return conflict("a user has ordered another failover meanwhile")
    if not failover.ordered and group.fence != "armed":
        return conflict(f"node {group.writer!r} is not fenced")
    if to not in group.mirror_ids or is_node_lost_or_removed(draft.state, to):
        return conflict(f"node {to!r} is away, or has no copy")
    if not failover.ordered and (spread := explain_conflicting_per_node_data(draft.state, group.volumes, [to])):
        return conflict(spread)
    if not failover.ordered and (unconfirmed := explain_missing_writes(draft.state, group, to)):
        return conflict(unconfirmed)
    if refusal := _check_new_writer_copies(draft, group.volumes, command.engine_names):
        return refusal
    if draft.state.feature_level >= OBSERVED_DATABASES:
        # In an automatic failover, the mirror would have refused to take over unless it still had these databases' WAL.
        confirmed = list_databases_synced_to_mirror(draft.state, group, to)
        whole = (name for name in confirmed if not failover.ordered or name in command.whole_databases)
        group = replace(group, lossless_databases=tuple(whole))
    # A writer without a fence may have continued alone while it was cut off.
    group = replace(group, kept_responses=group.fence == "armed" and to in list_in_sync_mirrors(draft.state, group))
    if draft.state.feature_level >= WRITERS_STAY_UP:
        group = replace(group, former_addresses=list_writer_addresses(draft.state, group))
    for each in list_placed_group_tasks(draft.state, group):
        if each.node_id == to:
            # This task of a global app uses the new writer's own data, which is about to become a kept copy.
            task.mark_for_removal(draft, each)
    for name in group.volumes:
        source = find_live_copy(draft.state, name, group.writer)
        # A manual failover starts a new lineage: the accepted copy may be older than the backups, which then must not
        # be pruned.
        line = draft.generate_id() if source is None or failover.ordered else source.line
        base = (
            _make_failover_comparison_base(draft, group, name, command.snapshots[name], line)
            if name in command.snapshots
            else None
        )
        volume_copy_tracking.retain_live_copy_as_former_data(
            draft, draft.state.volumes[name], group.writer, "failed_over", base=base
        )
        _make_copy_live_on_node(
            draft, name, to, command.engine_names[name], line, None if source is None else source.load
        )
    _change_writer(draft, replace(group, failover=None, promotion=promotion), to)
    losses: dict[str, Any] = {
        "lag_s": promotion.lag_s,
        "most_lost_s": promotion.most_lost_s,
        "ordered": failover.ordered,
    }
    if group.lossless_databases:
        losses["lossless_databases"] = [strip_namespace(name) for name in group.lossless_databases]
    _emit_writer_change(
        draft, EventType.VOLUME_FAILED_OVER, group, to, data_at=format_utc(promotion.data_at_s), **losses
    )
    return Done()


def _make_failover_comparison_base(
    draft: Draft, group: VolumeGroup, volume: str, snapshot: str, line: str
) -> FailoverBaseline:
    lossless = (draft.state.databases[name].data for name in group.lossless_databases)
    directories = tuple(data.directory for data in lossless if data is not None and data.volume == volume)
    kept = group.kept_responses and draft.state.feature_level >= SAFE_RESTARTS
    return FailoverBaseline(
        key=group.keys[volume], snapshot=snapshot, line=line, databases=directories, kept_responses=kept
    )


# -- both


def _check_new_writer_copies(draft: Draft, volumes: list[str], engine_names: Mapping[str, str]) -> Refusal | None:
    if not all(is_pooled(engine_names.get(name, "")) for name in volumes):
        return conflict("the new writer lacks a copy of a volume")
    if any(copy_id(engine_names[name]) in draft.state.discarded_copies for name in volumes):
        return conflict("the new data of a volume was deleted meanwhile")
    return None


def _make_copy_live_on_node(
    draft: Draft, name: str, node_id: str, engine_name: str, line: str, load: DumpLoad | None = None
) -> None:
    """Make a copy on the node the volume's live data.

    `load` is a partly loaded database dump that the copy contains. The node then ends that restore.
    """
    volume = draft.state.volumes[name]
    volume_copy_tracking.retain_live_copy_as_former_data(draft, volume, node_id, "replaced")
    draft.put(replace(volume, node_id=node_id))
    volume_copy_tracking.record_live_copy(draft, name, node_id, engine_name, line=line, load=load)


def _change_writer(draft: Draft, group: VolumeGroup, to: str) -> None:
    """Make the node `to` the group's writer in a new epoch.

    The old writer becomes a mirror, and the tasks that use the volumes there are rescheduled.
    """
    former = group.writer
    others = [each for each in (*group.mirror_ids, former) if each != to and is_member(draft.state, each)]
    changed = replace(group, writer=to, epoch=draft.index, mirrors=tuple(map(Mirror, others)))
    if draft.state.feature_level >= UNDO:
        # Clear the last failure, which concerned a move from the former writer.
        changed = replace(changed, setback=None)
    if to != former:
        changed = replace(changed, long_lease_s=0.0, extended_at=0, lag_bounds={}, no_room="")
        if group.fence != "off":
            changed = replace(changed, fence="wanted", unfenced="")
    put_group(draft, changed)
    if to == former:
        return
    host_path_home.follow_volumes(draft, group.volumes, former, to)
    for each in list_group_tasks(draft.state, group):
        if each.node_id == former and not each.is_finished_job_attempt and each.id in draft.state.tasks:
            task.release(draft, each)
    for name in sorted(find_comounted_volumes(draft.state, group.volumes[0])):
        # No container has started on such a volume, so it is empty. It would tie the apps to the old writer.
        volume, copy = draft.state.volumes[name], find_live_copy(draft.state, name, former)
        if volume.node_id == former and copy is not None and copy.status == "new":
            volume_copy_tracking.retain_live_copy_as_former_data(draft, volume, former, "replaced")
            draft.put(replace(volume, node_id=to))
            volume_copy_tracking.authorize_empty_copy(draft, name, to)


def _emit_writer_change(draft: Draft, event_type: EventType, group: VolumeGroup, to: str, **data: Any) -> None:
    for name in group.volumes:
        resources = [f"volume/{name}", f"node/{to}"]
        draft.emit_event(
            event_type, resources, volume=strip_namespace(name), node_id=to, former_node_id=group.writer, **data
        )
