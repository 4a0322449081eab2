"""Predict the downtime that rebooting a node would cause, as messages for users. Does no I/O."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.commands import SetMaintenance
from consensus.log.entry import CommandId
from consensus.model.app import App
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import Node, NodeStatus, format_node_ids
from consensus.model.task import Task, TaskState
from consensus.model.volume_group import VolumeGroup
from consensus.queries.nodes.drain import count_serving_replicas, is_held
from consensus.queries.nodes.stranded_tasks import list_stranded_volumes
from consensus.queries.nodes.volume_drain_blockers import find_group_moving_task, list_drain_blockers
from consensus.queries.operations.reboots import count_complete_mirrors
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.cluster_snapshot import attach_scheduling_requirements, build_scheduler_snapshot
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.place import place_tasks
from hivemind.orchestrator.volumes.group_planning import CoMountedVolumesCache
from hivemind.orchestrator.volumes.handovers import explain_min_available_block, list_handover_target_nodes


class AddressHolders(Struct, frozen=True):
    """The nodes that hold, or could hold, one floating address.

    Attributes:
        held: the nodes that hold it, including unresponsive nodes that might.
        fit: the nodes that are active and report no problem with the address.
    """

    held: set[str]
    fit: set[str]


def predict_downtime(
    state: State, node_id: str, voters: Collection[str], up: Collection[str], addresses: Mapping[str, AddressHolders]
) -> list[str]:
    """Describe each outage that draining and rebooting the node now would cause.

    `up` lists the responsive nodes.
    """
    draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("dry-run", 1))
    apply_command(draft, SetMaintenance(node_id=node_id, enable=True, drain=True))
    drained = draft.state
    quorum = (
        "" if would_drain_transfer_raft_vote(state, node_id, voters, up) else explain_quorum_loss(node_id, voters, up)
    )
    holds = (hold.message for hold in list_drain_blockers(drained, node_id) if hold.blocked)
    gaps = (
        quorum,
        *_describe_app_outages(drained, node_id),
        *holds,
        *_describe_floating_ip_outages(node_id, addresses),
    )
    return list(dict.fromkeys(filter(None, gaps)))


def explain_quorum_loss(node_id: str, voters: Collection[str], up: Collection[str]) -> str:
    """Explain why the cluster would lose its quorum without the node, or return "" if it would not."""
    others = [voter for voter in voters if voter != node_id]
    down = [voter for voter in others if voter not in up]
    if node_id not in voters or len(others) - len(down) > len(voters) // 2:
        return ""
    cause = f"voter {format_node_ids(down)} is not ready" if down else "too few other nodes are voters"
    return f"the cluster would lose its quorum: {cause}"


def would_drain_transfer_raft_vote(state: State, node_id: str, voters: Collection[str], up: Collection[str]) -> bool:
    """Return whether a drain would transfer the node's Raft vote to another node, as in a two-node cluster."""
    heirs = (node for node in _list_other_ready_nodes(state, node_id) if node.id in up and not node.draining)
    return node_id in voters and len(voters) < 3 and all(each in up for each in voters) and any(heirs)


def _list_other_ready_nodes(state: State, node_id: str) -> list[Node]:
    return [node for node in state.nodes.values() if node.id != node_id and node.status is NodeStatus.READY]


def _describe_floating_ip_outages(node_id: str, addresses: Mapping[str, AddressHolders]) -> Iterator[str]:
    for address, holders in addresses.items():
        if node_id in holders.held | holders.fit and not holders.fit - {node_id}:
            yield f"no other node is ready to hold the floating address {address}"


def _describe_app_outages(state: State, node_id: str) -> Iterator[str]:
    """Describe each app that would stop or drop below its `min_available`.

    In `state`, the node must be draining.
    """
    tasks = sorted(state.list_tasks_to_drain(node_id), key=lambda task: task.id)
    running = [each for each in tasks if each.wanted and each.status.state is TaskState.RUNNING and not each.run]
    stuck: dict[str, list[str]] = defaultdict(list)
    for task, reason in _list_unmovable_tasks(state, [task for task in running if task.app in state.apps]):
        stuck[task.app].append(reason)
    for name, reasons in sorted(stuck.items()):
        app = state.apps[name]
        left = count_serving_replicas(state, app) - len(reasons)
        if left < (1 if app.spec.is_global else max(1, app.spec.min_available_count)):
            loss = "stop" if left <= 0 else f"have only {left} of {app.spec.replicas} replicas"
            yield f"app {_format_app_name(app)} would {loss}: {reasons[0]}"


def _format_app_name(app: App) -> str:
    return app.name if "/" in app.name or app.spec.namespace == "default" else f"{app.spec.namespace}/{app.name}"


def _list_unmovable_tasks(state: State, tasks: list[Task]) -> Iterator[tuple[Task, str]]:
    """Yield each task that could not move to another node, with the reason."""
    movable = []
    for task in tasks:
        app = state.apps[task.app]
        if (group := find_group_moving_task(state, task)) is not None:
            if reason := _explain_unmovable_volumes(state, group):
                yield task, reason
        elif volumes := list_stranded_volumes(state, task):
            volume = volumes[0]
            command = f"`hivemind volume update {format_for_command(volume.name, volume.namespace)} --copies 2`"
            advice = f" ({command} makes one)" if volume.type == "local" and not app.spec.is_global else ""
            yield task, f"its volume {strip_namespace(volume.name)} has no replica on another node{advice}"
        elif not state.serves(task):
            continue
        elif app.spec.is_global:
            yield task, "it is a global app, and no other node runs it"
        elif is_held(state, app, task, count_serving_replicas(state, app)):
            yield task, "its replica must stop before another starts, which its min_available does not allow"
        else:
            movable.append(task)
    pending = attach_scheduling_requirements(state, movable)
    wishes = [wish for _, wish in pending]
    placements = (
        place_tasks(build_scheduler_snapshot(state, wishes, NodeLoadAndCoordinates(), ReservedResourcesCache()), wishes)
        if wishes
        else []
    )
    for (task, _), placement in zip(pending, placements, strict=True):
        if placement.node_id is None:
            yield task, f"its replica fits on no other node ({placement.message})"


def _explain_unmovable_volumes(state: State, group: VolumeGroup) -> str:
    volume = f"its volume {strip_namespace(group.volumes[0])}"
    if not count_complete_mirrors(state, group):
        return f"{volume} has no complete replica on a ready node"
    if not list_handover_target_nodes(state, group, CoMountedVolumesCache(state).make_host_evaluator(group.volumes)):
        return f"no other node can take {volume} and run its apps"
    return explain_min_available_block(state, group)
