"""Applies node commands: joining, status changes, maintenance, labels, reports and removal."""

from msgspec.structs import replace

from consensus.apply import alert, floating_address, host_path_home, pre_update_snapshot, subnets, volume_group
from consensus.apply.draft import Draft
from consensus.apply.task import release
from consensus.commands import (
    AddNode,
    ChangeNodeLabels,
    EvacuateNode,
    LabelNode,
    MarkUnreachable,
    RemoveNode,
    ReportConditions,
    ReportDevices,
    ReportFacts,
    ReportPaths,
    ReportPorts,
    ResolveAlert,
    SetMaintenance,
    SetNodeStatus,
    StartNode,
)
from consensus.model.alert import AlertKind
from consensus.model.event import EventType
from consensus.model.namespace import strip_namespace
from consensus.model.node import ConditionKind, Node, NodeCondition, NodeFacts, NodeStatus
from consensus.model.operation import OperationStep
from consensus.model.task import Health, Task, TaskState
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.queries.apps.dependencies import is_migration
from consensus.queries.nodes.leave_checks import explain_last_node
from consensus.queries.nodes.restart_during_drain import map_apps_interrupted_by_maintenance
from consensus.queries.nodes.volume_drain_blockers import list_last_copy_blockers, list_writer_blockers
from consensus.queries.operations.operation_conflicts import list_node_conflicts
from consensus.store.state import State

_GONE = (NodeStatus.LOST, NodeStatus.LEFT, NodeStatus.JOINING)
_HEALTH_WORD = {
    NodeStatus.JOINING: "unknown",
    NodeStatus.READY: "healthy",
    NodeStatus.RESTARTING: "degraded",
    NodeStatus.LOST: "unhealthy",
    NodeStatus.LEFT: "unhealthy",
}


def get_health_status_text(node: Node) -> str:
    """Return a node's health as shown by health endpoints and events, such as healthy or degraded."""
    word = _HEALTH_WORD[node.status]
    return "degraded" if word == "healthy" and node.obstacle is not None else word


def _check_feature_level(draft: Draft, node_id: str, facts: NodeFacts) -> AnyOutcome | None:
    level = draft.state.feature_level
    if facts.feature_level >= level:
        return None
    return conflict(
        f"node {node_id!r} knows feature level {facts.feature_level}, the cluster is at {level}: upgrade it"
    )


def _refuse_floating_address(draft: Draft, facts: NodeFacts) -> AnyOutcome | None:
    """Refuse a node that advertises a floating address.

    The node's traffic would reach the address's current holder.
    """
    if facts.address not in draft.state.addresses:
        return None
    return conflict(f"{facts.address} is a floating address; set --advertise to the machine's own address")


def add(draft: Draft, command: AddNode) -> AnyOutcome:
    refusal = _check_feature_level(draft, command.node_id, command.facts) or _refuse_floating_address(
        draft, command.facts
    )
    if refusal is not None:
        return refusal
    known = draft.state.nodes.get(command.node_id)
    if known is not None and known.status in (NodeStatus.READY, NodeStatus.RESTARTING):
        return conflict(
            f"a node {command.node_id!r} is a member already, at {known.facts.address}:{known.facts.peer_port}"
            f" ({known.status}); choose another --name, or remove that node first"
        )
    place = (command.facts.address, command.facts.peer_port)
    members_there = [
        node.id
        for node in draft.state.nodes.values()
        if (node.facts.address, node.facts.peer_port) == place
        and node.id != command.node_id
        and node.status is NodeStatus.READY
    ]
    if members_there:
        # Pick the node deterministically, because the message is part of the replicated state.
        return conflict(f"node {min(members_there)!r} is a member at {place[0]}:{place[1]} already")
    draft.put_node(
        Node(
            id=command.node_id,
            facts=command.facts,
            status_since_s=draft.time_s,
            joined_at_s=known.joined_at_s if known else draft.time_s,
            labels=known.labels if known else _find_cloud_machine_labels(draft, command.node_id),
            taints=known.taints if known else [],
            subnet=known.subnet if known else None,
            subnet6=known.subnet6 if known else None,
        )
    )
    subnets.allocate_subnets(draft)
    return Done()


def _find_cloud_machine_labels(draft: Draft, node_id: str) -> dict[str, str]:
    """Return the labels of the cloud machine that joined as this node, if any."""
    machines = sorted(draft.state.cloud_machines.values(), key=lambda machine: machine.name)
    return next((machine.node_labels for machine in machines if machine.node_id == node_id), {})


def record_daemon_start(draft: Draft, command: StartNode) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if node.status is NodeStatus.LEFT:
        return conflict(f"node {node.id!r} has left the cluster; join it again with a token")
    refusal = _check_feature_level(draft, node.id, command.facts) or _refuse_floating_address(draft, command.facts)
    if refusal is not None:
        return refusal
    started = replace(node, boot_id=command.boot_id, facts=command.facts, overlay=None, taken_ports=(), host_paths={})
    draft.put_node(started)
    # Only for a lost node: other nodes' task reports are accepted, and one may be newer than this command.
    for task_id in command.not_serving if node.status is NodeStatus.LOST else ():
        task = draft.state.tasks.get(task_id)
        if task is not None and task.node_id == node.id and task.status.serves:
            draft.put_task(replace(task, status=replace(task.status, health=Health.UNREADY)))
    subnets.allocate_subnets(draft)
    started = draft.state.nodes[node.id]
    _change_status(draft, started, NodeStatus.READY, "")
    return Done()


def set_status(draft: Draft, command: SetNodeStatus) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if node.status is not command.expected:
        return conflict(f"node {node.id!r} is {node.status}, not {command.expected}")
    if command.boot_id and command.boot_id != node.boot_id:
        return conflict(f"node {node.id!r} was started again meanwhile")
    _change_status(draft, node, command.status, command.message)
    return Done()


def set_maintenance(draft: Draft, command: SetMaintenance) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    drains = command.enable and command.drain
    count = len(draft.state.list_tasks_to_drain(node.id)) if drains else 0
    if drains and node.draining:
        # A repeated command continues the drain, so the tasks that have already left still count.
        count = max(count, node.drained_tasks)
    interrupted = (
        (map_apps_interrupted_by_maintenance(draft.state, node.id) | node.interrupted) if command.enable else {}
    )
    node = replace(node, maintenance=command.enable, draining=drains, drained_tasks=count, interrupted=interrupted)
    draft.put_node(node)
    return Done()


def set_labels_and_taints(draft: Draft, command: LabelNode) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    draft.put_node(replace(node, labels=command.labels, taints=command.taints))
    return Done()


def change_labels(draft: Draft, command: ChangeNodeLabels) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    labels = {**node.labels, **{key: value for key, value in command.labels.items() if value is not None}}
    for key, value in command.labels.items():
        if value is None:
            labels.pop(key, None)
    replaced = {(taint.key, taint.effect) for taint in command.add_taints}
    taints = [
        taint
        for taint in node.taints
        if (taint.key, taint.effect) not in replaced
        and not any(old.key == taint.key and old.effect in ("", taint.effect) for old in command.remove_taints)
    ]
    draft.put_node(replace(node, labels=labels, taints=[*taints, *command.add_taints]))
    return Done()


def remove(draft: Draft, command: RemoveNode) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if command.unless_last and (reason := explain_last_node(draft.state, node.id)):
        return conflict(reason)
    # All nodes must use the same order, because the ids of the successors depend on it.
    tasks = sorted(draft.state.list_node_tasks(node.id), key=lambda task: task.id)
    at_work = len(draft.state.list_tasks_to_drain(node.id))
    if at_work and not command.force:
        return conflict(f"node {node.id!r} still has {at_work} tasks; drain it first, or use force")
    if not command.force:
        for hold in list_writer_blockers(draft.state, node.id):
            return conflict(
                f"node {node.id!r} still writes volume {strip_namespace(hold.volume)!r}; drain it first, or use force"
            )
        for hold in list_last_copy_blockers(draft.state, node.id):
            return conflict(f"node {node.id!r} is still needed: {hold.message}, or use force")
        for claim in list_node_conflicts(draft.state, OperationStep.LEAVE, node.id):
            return conflict(f"node {node.id!r} is still needed for {claim.describe()}: wait for that, or use force")
    for task in tasks:
        release(draft, task)
    _change_status(draft, node, NodeStatus.LEFT, "removed")
    draft.delete_node(node.id)
    floating_address.release_addresses_of_node(draft, node.id)
    host_path_home.release_node(draft, node.id)
    volume_group.delete_node_pool_and_mirror_rows(draft, node.id)
    pre_update_snapshot.drop_snapshots_of_removed_node(draft, node.id)
    for kind in (AlertKind.CLOCK_WRONG, AlertKind.DISK_REVERTED, AlertKind.DAEMON_RESTARTING, AlertKind.OUT_OF_MEMORY):
        if kind.get_lifecycle_id(node.id) in draft.state.alerts:
            alert.resolve(draft, ResolveAlert(kind.get_lifecycle_id(node.id)))
    alert.resolve_alert_of_kind(draft, AlertKind.DISK_SLOW, node.id)
    alert.resolve_alert_of_kind(draft, AlertKind.UDP_BLOCKED, node.id)
    subnets.allocate_subnets(draft)
    return Done()


def record_occupied_ports(draft: Draft, command: ReportPorts) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if command.boot_id != node.boot_id:
        return conflict(f"node {node.id!r} was started again meanwhile")
    draft.put_node(replace(node, taken_ports=command.taken))
    return Done()


def record_host_paths(draft: Draft, command: ReportPaths) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if command.boot_id != node.boot_id:
        return conflict(f"node {node.id!r} was started again meanwhile")
    node = replace(node, host_paths=command.found, path_kinds=command.kinds)
    draft.put_node(node)
    host_path_home.release_homeless_paths(draft, node)
    return Done()


def record_devices(draft: Draft, command: ReportDevices) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if command.boot_id != node.boot_id:
        return conflict(f"node {node.id!r} was started again meanwhile")
    draft.put_node(replace(node, devices=command.devices))
    return Done()


def record_node_facts(draft: Draft, command: ReportFacts) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if command.boot_id != node.boot_id:
        return conflict(f"node {node.id!r} was started again meanwhile")
    draft.put_node(replace(node, facts=command.facts, machine=command.machine))
    subnets.allocate_subnets(draft)
    return Done()


def record_node_conditions(draft: Draft, command: ReportConditions) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if command.boot_id != node.boot_id:
        return conflict(f"node {node.id!r} was started again meanwhile")
    since_s = {condition.kind: condition.since_s for condition in node.conditions}
    conditions = tuple(
        replace(condition, since_s=since_s.get(condition.kind, draft.time_s)) for condition in command.conditions
    )
    conditions += tuple(each for each in node.conditions if each.kind is ConditionKind.UNREACHABLE)
    _set_conditions(draft, node, conditions)
    return Done()


def mark_unreachable(draft: Draft, command: MarkUnreachable) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    conditions = tuple(each for each in node.conditions if each.kind is not ConditionKind.UNREACHABLE)
    if not command.message:
        _set_conditions(draft, node, conditions)
        return Done()
    condition = NodeCondition(kind=ConditionKind.UNREACHABLE, message=command.message, since_s=draft.time_s)
    _set_conditions(draft, node, (*conditions, condition))
    # Reschedule the tasks that were assigned to the node before the leader noticed the fault.
    for task in sorted(draft.state.list_node_tasks(node.id), key=lambda task: task.id):
        if task.wanted and task.status.state <= TaskState.ASSIGNED and _is_task_safe_to_run_twice(draft.state, task):
            release(draft, task)
    return Done()


def _is_task_safe_to_run_twice(state: State, task: Task) -> bool:
    """Return whether a task is safe to reschedule, even if its node has started it without reporting that."""
    app = state.apps.get(task.app)
    if app is None or task.run or app.spec.is_global or is_migration(state, app):
        return False
    spec = state.resolve_task_spec(task)
    return not (spec.keep_lost or spec.all_volume_mounts or spec.sharing_by_writable_volume)


def _set_conditions(draft: Draft, node: Node, conditions: tuple[NodeCondition, ...]) -> None:
    changed = replace(node, conditions=conditions)
    changed = replace(changed, evacuated=node.evacuated and changed.obstacle is not None)
    draft.put_node(changed)
    _emit_health_change(draft, node, changed, "; ".join(condition.message for condition in conditions))


def evacuate(draft: Draft, command: EvacuateNode) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if node.obstacle is None:
        return conflict(f"node {node.id!r} can start containers again")
    draft.put_node(replace(node, evacuated=True))
    return Done()


def _change_status(draft: Draft, node: Node, status: NodeStatus, message: str) -> None:
    if node.status is status:
        return
    changed = replace(node, status=status, status_message=message, status_since_s=draft.time_s)
    draft.put_node(changed)
    if status is NodeStatus.READY and node.status in _GONE:
        draft.emit_event(EventType.NODE_JOINED, [f"node/{node.id}"], **_make_event_fields(changed))
    _emit_health_change(draft, node, changed, message)
    if status in (NodeStatus.LOST, NodeStatus.LEFT):
        draft.emit_event(EventType.NODE_LEFT, [f"node/{node.id}"], **_make_event_fields(changed), message=message)


def _emit_health_change(draft: Draft, before: Node, node: Node, message: str) -> None:
    previous, new = get_health_status_text(before), get_health_status_text(node)
    if previous != new:
        draft.emit_event(
            EventType.NODE_HEALTH_CHANGED,
            [f"node/{node.id}"],
            **_make_event_fields(node),
            previous_status=previous,
            new_status=new,
            message=message,
        )


def _make_event_fields(node: Node) -> dict[str, str]:
    return {"id": node.id, "node_id": node.id, "address": node.facts.address, "status": node.status.value}
