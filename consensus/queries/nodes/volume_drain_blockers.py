"""Explains which replicated volumes still depend on a node that is being drained, removed or deleted."""

from collections.abc import Iterator

from msgspec import Struct

from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.task import Task
from consensus.model.volume_group import VolumeGroup
from consensus.queries.nodes.restart_during_drain import find_node_to_resume_on
from consensus.queries.operations.operation_conflicts import describe_wait, find_move_conflict
from consensus.queries.volumes.architecture_warnings import warn_of_cross_architecture_move
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import (
    describe_initializing,
    find_initializing_replica,
    has_lost_writer,
    is_in_pool,
    list_task_groups,
    list_volumes_with_data_on,
    merge_policies,
)
from consensus.store import secondary_indexes
from consensus.store.state import State


class DrainBlocker(Struct, frozen=True):
    """A reason why the cluster still needs a node for a replicated volume.

    Attributes:
        volume: the volume by which messages refer to its volume group.
        blocked: whether something is preventing progress.
        pinned: whether the problem will not resolve by waiting.
    """

    volume: str
    message: str
    blocked: bool = False
    pinned: bool = False


def moves_on_drain(state: State, group: VolumeGroup) -> bool:
    """Return whether the group moves off a draining writer, because it is replicated or a user is moving it."""
    is_moving = group.handover is not None and group.handover.to != group.writer
    return is_moving or merge_policies(state, group.volumes).copies > 1


def find_group_moving_task(state: State, task: Task) -> VolumeGroup | None:
    """Return the volume group whose move will take the task off its draining node. The task serves until then."""
    node = state.nodes.get(task.node_id or "")
    if node is None or not node.draining:
        return None
    groups = (group for group in list_task_groups(state, task) if group.writer == node.id)
    return next((group for group in groups if moves_on_drain(state, group)), None)


def find_draining_node_to_resume_on(state: State, task: Task) -> str:
    """Return the node in maintenance that accepts the replica because its volumes are still there, or "".

    Without this, a move that stops the apps and then fails would leave them stopped. This exception does not apply to a
    rollout, which waits for the move. On a draining node, a rollout would keep replacing its own replicas.
    """
    if node_id := find_node_to_resume_on(state, task):
        return node_id
    groups = list_task_groups(state, task)
    app, node = state.apps.get(task.app), state.nodes.get(groups[0].writer) if len(groups) == 1 else None
    if app is None or app.rollout or task.run or task.bound_to or node is None or not node.maintenance:
        return ""
    is_awaited = moves_on_drain(state, groups[0]) if node.draining else groups[0].setback is not None
    return node.id if is_awaited and node.status is NodeStatus.READY and node.obstacle is None else ""


def list_drain_blockers(state: State, node_id: str) -> list[DrainBlocker]:
    """Return the replicated volumes for which the node is the writer, or may hold the only complete data."""
    return [*list_writer_blockers(state, node_id), *list_last_copy_blockers(state, node_id)]


def list_writer_blockers(state: State, node_id: str) -> Iterator[DrainBlocker]:
    """Yield the replicated volumes that still have this node as their writer."""
    for _, group in sorted(state.volume_groups.items()):
        if group.writer == node_id and moves_on_drain(state, group):
            yield describe_move_off_draining_node(state, group)
    # The leader forms no group while it can find no node for a mirror.
    wanted = state.find(secondary_indexes.COPYING_POLICIES, "")
    for name in list_volumes_with_data_on(
        state, (name for name in wanted if name not in state.group_by_volume), node_id
    ):
        fewer = _format_set_copies_command(name, state.volumes[name].namespace, 1)
        message = (
            f"volume {strip_namespace(name)} has no copy on another node: add a node that can have a storage pool,"
            f" or leave the data here with {fewer}"
        )
        yield DrainBlocker(name, message, blocked=True, pinned=True)


def describe_move_off_draining_node(state: State, group: VolumeGroup) -> DrainBlocker:
    """Describe the progress of moving the group off its draining writer."""
    name, handover, setback = merge_policies(state, group.volumes).volume, group.handover, group.setback
    volume = f"volume {strip_namespace(name)}"
    if has_lost_writer(state, group):
        message = (
            f"the data of {volume} is out of reach, and no copy has taken over: see"
            f" {_format_volume_info_command(name, group)}"
        )
        return DrainBlocker(name, message, blocked=True)
    if handover is not None and (task := find_initializing_replica(state, group)) is not None:
        return DrainBlocker(
            name, f"the move of {volume} waits: {explain_wait_for_initializing_task(state, task)}", blocked=task.failing
        )
    if handover is not None and (claim := find_move_conflict(state, group)) is not None:
        return DrainBlocker(name, f"the move of {volume} is {describe_wait(claim)}")
    if handover is not None and handover.reason == "pool":
        return DrainBlocker(name, f"{volume} moves into the storage pool first")
    if handover is not None and group.is_stopping:
        return DrainBlocker(
            name, f"{volume} moves to node {handover.to}: its containers stop, and the last changes follow"
        )
    if handover is not None:
        is_complete = any(mirror.node_id == handover.to and mirror.current for mirror in group.mirrors)
        data = "the latest changes are" if is_complete else "all its data is"
        warnings = warn_of_cross_architecture_move(state, group.keys, group.writer, handover.to)
        return DrainBlocker(name, "; ".join([f"{volume} moves to node {handover.to}: {data} being copied", *warnings]))
    if not all(is_in_pool(state, each) for each in group.volumes):
        message = (
            f"{volume} has no copy yet, because it is not in the storage pool:"
            f" keep its node active (`hivemind node activate {group.writer}`) until the copy is complete"
        )
        return DrainBlocker(name, message, blocked=True, pinned=True)
    if setback is not None and setback.reason == "drain":
        attempt = f"its move to node {setback.to} was given up, and will be tried again: " if setback.to else ""
        return DrainBlocker(name, f"{volume} stays for now: {attempt}{setback.problem}", blocked=True)
    return DrainBlocker(name, f"{volume} is about to move")


def explain_wait_for_initializing_task(state: State, task: Task) -> str:
    """Explain why a move does not stop the initializing task, and which command does."""
    stop = f"hivemind stop {format_for_command(task.app, state.resolve_task_spec(task).namespace)}"
    return f"{describe_initializing(task)}; `{stop}` stops it anyway"


def list_last_copy_blockers(state: State, node_id: str) -> Iterator[DrainBlocker]:
    """Yield the volumes whose writer is lost and for which this node has a mirror.

    Every mirror counts, because the state does not record which mirror is the newest, or whether a mirror that is not
    `current` has older data.
    """
    for _, group in sorted(state.volume_groups.items()):
        if node_id in group.mirror_ids and has_lost_writer(state, group):
            name = merge_policies(state, group.volumes).volume
            message = (
                f"the copy here may be the newest data of volume {strip_namespace(name)}, which node"
                f" {group.writer} cannot serve:"
                f" see {_format_volume_info_command(name, group)}"
            )
            yield DrainBlocker(name, message, blocked=True)


def list_mirror_blockers(state: State, node_id: str) -> Iterator[DrainBlocker]:
    """Yield the volumes that still have a mirror on a draining node, `blocked` if no other node can take it."""
    for _, group in sorted(state.volume_groups.items()):
        if node_id not in group.mirror_ids or has_lost_writer(state, group):
            continue
        policy = merge_policies(state, group.volumes)
        copy = f"the replica of volume {strip_namespace(policy.volume)}"
        others = [
            each
            for each in group.mirrors
            if each.node_id != node_id and not is_node_lost_or_removed(state, each.node_id)
        ]
        staying = [each for each in others if not state.nodes[each.node_id].draining]
        if coming := [each.node_id for each in staying if not each.current]:
            yield DrainBlocker(policy.volume, f"{copy} stays until the one on node {', '.join(coming)} is complete")
        elif len(staying) >= policy.copies - 1:
            yield DrainBlocker(policy.volume, f"{copy} is about to be removed")
        else:
            fewer = _format_set_copies_command(policy.volume, group.namespace, len(staying) + 1)
            message = f"no other node can take {copy}: add one, or drop it with {fewer}"
            yield DrainBlocker(policy.volume, message, blocked=True)


def _format_set_copies_command(volume: str, namespace: str, copies: int) -> str:
    return f"`hivemind volume update {format_for_command(volume, namespace)} --copies {copies}`"


def _format_volume_info_command(volume: str, group: VolumeGroup) -> str:
    return f"`hivemind volume info {format_for_command(volume, group.namespace)}`"
