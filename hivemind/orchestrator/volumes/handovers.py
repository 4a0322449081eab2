"""Begins the moves of groups for drains and into the pool, and gives up those that cannot end."""

from __future__ import annotations

import math

from consensus.commands import BeginHandover, CancelHandover
from consensus.model.node import NodeStatus
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volume_copies import is_away
from consensus.queries.volume_groups import can_have_pool, find_policy, is_in_pool, merge_policies
from consensus.store.state import State
from hivemind.orchestrator.volumes.hosts import Hosts

RETRY_S = 60.0
"""The pause before a move that was given up is tried again. Each attempt may stop the apps for a moment."""


def plan_begin(state: State, group: VolumeGroup, hosts: Hosts, wall_s: float) -> tuple[BeginHandover | None, float]:
    """Return the handover that the group needs now, and when it may need one later, in Unix seconds."""
    writer, first = state.nodes[group.writer], group.volumes[0]
    if group.handover is not None or writer.status is not NodeStatus.READY:
        return None, math.inf
    has_copies = merge_policies(state, group.volumes).copies > 1
    outside = [name for name in group.volumes if not is_in_pool(state, name)]
    if outside:
        # The apps could not start again on a node that takes no tasks.
        is_due = writer.schedulable and can_have_pool(state, writer.id)
        is_due &= has_copies or any(find_policy(state, name).needs_pool for name in outside)
        options = [BeginHandover(first, writer.id, "pool")] if is_due else []
    elif has_copies and (writer.draining or writer.evacuated):
        mirrors = sorted(group.mirrors, key=lambda mirror: (not mirror.current, mirror.node_id))
        nodes = (state.nodes[mirror.node_id] for mirror in mirrors if can_have_pool(state, mirror.node_id))
        fitting = (node for node in nodes if node.schedulable and not hosts.explain_unfit(node))
        options = [BeginHandover(first, node.id, "drain") for node in fitting]
    else:
        options = []
    setback = group.setback
    if options and setback is not None and wall_s < setback.at_s + RETRY_S:
        other = next((each for each in options if (each.to, each.reason) != (setback.to, setback.reason)), None)
        return other, setback.at_s + RETRY_S
    return next(iter(options), None), math.inf


def plan_cancel(state: State, group: VolumeGroup, hosts: Hosts, *, is_whole: bool) -> CancelHandover | None:
    """Return the end of a handover that cannot or need not go on. `is_whole`: no app mounts the group with others."""
    handover = group.handover
    if handover is None:
        return None
    writer, to = state.nodes[group.writer], handover.to
    if is_away(state, to):
        problem = f"node {to} is down"
    elif not is_whole:
        problem = "an app has begun to mount it together with another volume"
    elif group.is_stopping or handover.reason == "pool":
        problem = ""
    elif handover.reason == "drain" and not (writer.draining or writer.evacuated):
        problem = f"node {writer.id} is active again"
    elif state.nodes[to].status is NodeStatus.READY:
        problem = f"node {to} takes no containers" if not state.nodes[to].schedulable else ""
        problem = problem or hosts.explain_unfit(state.nodes[to])
    else:
        problem = ""
    return CancelHandover(group.volumes[0], handover.since_s, problem) if problem else None
