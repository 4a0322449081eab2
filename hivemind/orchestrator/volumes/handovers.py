"""Plans handovers: controlled moves of a volume group, with its apps, to a new writer node.

The writer is the node that has the group's live data. A handover starts when the writer is drained, when the writer
lacks capacity after a failover, or to move volumes into the node's storage pool. Handovers that cannot finish are
cancelled.
"""

import math
from collections.abc import Iterator
from itertools import chain, islice

from consensus.commands import BeginHandover, CancelHandover, DelayHandover, NoteRoom
from consensus.log.feature_levels import WRITERS_STAY_UP
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.volume_group import Mirror, VolumeGroup
from consensus.queries.nodes.drain import count_serving_replicas
from consensus.queries.nodes.volume_drain_blockers import moves_on_drain
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import (
    belongs_in_pool,
    can_have_pool,
    has_damaged_data_on_node,
    is_in_pool,
    list_group_tasks,
    list_placed_group_tasks,
    list_task_groups,
    merge_policies,
)
from consensus.store.state import State
from hivemind.orchestrator.volumes.host_eligibility import VolumeHostEvaluator

RETRY_S = 60.0
"""Delay before a cancelled move is retried. Each attempt may briefly stop the apps."""
_POLL_S = 2.0


def plan_handover_start(
    state: State, group: VolumeGroup, hosts: VolumeHostEvaluator, wall_s: float
) -> tuple[BeginHandover | DelayHandover | None, float]:
    """Return the command that starts a needed handover, if any, and the Unix time at which to check again.

    If a drain needs a handover but is blocked, the command records the blocker instead.
    """
    writer, first, setback = state.nodes[group.writer], group.volumes[0], group.setback
    if group.handover is not None or writer.status is not NodeStatus.READY:
        return None, math.inf
    is_leaving = writer.draining or writer.evacuated
    if setback is not None and setback.reason == "drain" and not is_leaving:
        # Clear the old failure, so that it neither delays the next drain nor is shown as its blocker.
        return DelayHandover(group.id, group.epoch, ""), math.inf
    has_copies = merge_policies(state, group.volumes).copies > 1
    outside = [name for name in group.volumes if not is_in_pool(state, name)]
    if outside:
        # The apps could not restart on a node that is not schedulable.
        is_due = writer.schedulable and can_have_pool(state, writer.id)
        is_due &= has_copies or any(belongs_in_pool(state, name) for name in outside)
        options = [BeginHandover(first, writer.id, "pool")] if is_due else []
    elif has_copies and is_leaving:
        targets = list_handover_target_nodes(state, group, hosts)
        if problem := explain_min_available_block(state, group) if targets else _explain_no_target(state, group, hosts):
            is_known = setback is not None and (setback.to, setback.problem) == ("", problem)
            # Poll, because replica health and node capacity change without triggering a new plan.
            return None if is_known else DelayHandover(group.id, group.epoch, problem), wall_s + _POLL_S
        options = [BeginHandover(first, node_id, "drain") for node_id in targets]
    elif _lacks_capacity_after_failover(state, group, hosts):
        options = [BeginHandover(first, node_id, "move") for node_id in list_handover_target_nodes(state, group, hosts)]
    else:
        options = []
    if options and setback is not None and wall_s < setback.at_s + RETRY_S:
        other = next((each for each in options if (each.to, each.reason) != (setback.to, setback.reason)), None)
        return other, setback.at_s + RETRY_S
    return next(iter(options), None), math.inf


def _lacks_capacity_after_failover(state: State, group: VolumeGroup, hosts: VolumeHostEvaluator) -> bool:
    """Return whether a failover promoted a node that has the data but cannot start the group's apps."""
    if group.promotion is None or group.promotion.node_id != group.writer or list_placed_group_tasks(state, group):
        return False
    writer = state.nodes[group.writer]
    is_awaited = any(task.wanted and task.node_id is None and not task.run for task in list_group_tasks(state, group))
    return is_awaited and (not writer.schedulable or bool(hosts.explain_why_apps_cannot_start(writer)))


def plan_failover_capacity_report(state: State, group: VolumeGroup, hosts: VolumeHostEvaluator) -> NoteRoom | None:
    """Return a command that records whether the group's apps could start on another node, if that changed.

    This warns users before a failover happens.
    """
    if state.feature_level < WRITERS_STAY_UP:
        return None
    is_stuck = group.fence == "armed" and not list_handover_target_nodes(state, group, hosts)
    problem = _explain_no_target(state, group, hosts) if is_stuck else ""
    return None if problem == group.no_room else NoteRoom(group.id, group.epoch, problem)


def list_handover_target_nodes(state: State, group: VolumeGroup, hosts: VolumeHostEvaluator) -> list[str]:
    """Return the nodes that could become the writer now.

    These are the suitable mirrors, best first. If no mirror is suitable, return at most one other node.
    """

    def rank(mirror: Mirror) -> tuple[object, ...]:
        harms_database, is_foreign = hosts.rank_architecture_mismatch(mirror.node_id)
        damaged = has_damaged_data_on_node(state, group.keys, mirror.node_id)
        return damaged, harms_database, not mirror.current, is_foreign, mirror.node_id

    mirrors = sorted(group.mirrors, key=rank)
    nodes = (state.nodes[mirror.node_id] for mirror in mirrors if can_have_pool(state, mirror.node_id))
    fitting = [node.id for node in nodes if node.schedulable and not hosts.explain_why_apps_cannot_start(node)]
    if fitting:
        return fitting
    # One is enough, since each attempt makes a whole copy.
    free = sorted(
        list_nodes_for_additional_copy(state, group, hosts), key=lambda node: hosts.rank_architecture_mismatch(node.id)
    )
    others = (node.id for node in free if not hosts.explain_why_apps_cannot_start(node))
    return list(islice(others, 1))


def list_nodes_for_additional_copy(state: State, group: VolumeGroup, hosts: VolumeHostEvaluator) -> Iterator[Node]:
    """Yield the nodes that could receive an additional copy of the group now."""
    taken = (group.writer, *group.mirror_ids)
    for _, node in sorted(state.nodes.items()):
        if node.id not in taken and node.schedulable and hosts.may_store_data(node):
            yield node


def _explain_no_target(state: State, group: VolumeGroup, hosts: VolumeHostEvaluator) -> str:
    mirrors = (state.nodes[each] for each in group.mirror_ids)
    nodes = (node for node in chain(mirrors, list_nodes_for_additional_copy(state, group, hosts)) if node.schedulable)
    reasons = filter(None, map(hosts.explain_why_apps_cannot_start, nodes))
    return next(reasons, "no other schedulable node supports a storage pool and can run its apps")


def explain_min_available_block(state: State, group: VolumeGroup) -> str:
    """Return why an app's `min_available` forbids stopping the group's replicas now, or "" if none does."""
    serving = [task for task in list_group_tasks(state, group) if task.wanted and state.serves(task)]
    for name in sorted({task.app for task in serving}):
        app = state.apps.get(name)
        if app is None or app.spec.min_available is None:
            continue
        stopping = {
            task.slot
            for task in state.list_app_tasks(name)
            if task.wanted
            and state.serves(task)
            and any(_group_stops_no_later_than(state, other, group) for other in list_task_groups(state, task))
        }
        if count_serving_replicas(state, app) - len(stopping) < app.spec.min_available_count:
            return (
                f"the move would leave app {strip_namespace(name)} with fewer replicas than its min_available"
                f" ({app.spec.min_available}); `hivemind volume move` moves it anyway"
            )
    return ""


def _group_stops_no_later_than(state: State, other: VolumeGroup, group: VolumeGroup) -> bool:
    """Return whether the apps of the volume group `other` stop before, or together with, the apps of `group`.

    One plan may start several handovers, so groups that wait for a drain are ordered by id.
    """
    if other.id == group.id or other.handover is not None:
        return True
    writer = state.nodes.get(other.writer)
    is_leaving = writer is not None and (writer.draining or writer.evacuated)
    return other.id < group.id and is_leaving and moves_on_drain(state, other)


def plan_handover_cancellation(
    state: State, group: VolumeGroup, hosts: VolumeHostEvaluator, *, is_whole: bool
) -> CancelHandover | None:
    """Return a command that cancels the group's handover if it cannot finish or is no longer needed.

    `is_whole` is true if no app mounts the group's volumes together with volumes outside the group.
    """
    handover = group.handover
    if handover is None:
        return None
    writer, to = state.nodes[group.writer], handover.to
    if is_node_lost_or_removed(state, to):
        problem = f"node {to} is down"
    elif not is_whole:
        problem = "an app now mounts it together with another volume"
    elif group.is_stopping or handover.reason == "pool":
        problem = ""
    elif handover.reason == "drain" and not (writer.draining or writer.evacuated):
        problem = f"node {writer.id} is active again"
    elif state.nodes[to].status is NodeStatus.READY:
        problem = f"node {to} is not schedulable" if not state.nodes[to].schedulable else ""
        problem = problem or hosts.explain_why_apps_cannot_start(state.nodes[to])
    else:
        problem = ""
    return CancelHandover(group.volumes[0], handover.since_s, problem) if problem else None
