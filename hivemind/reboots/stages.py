"""The state machine of a rolling reboot: what each stage waits for, and what follows it. Does no I/O."""

from collections.abc import Iterator

from msgspec import Struct

from consensus.commands import AdvanceReboot, DelayReboot, EndReboot
from consensus.commands.reboot import RebootPosition
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.operation import OperationStep
from consensus.model.rolling_reboot import NodeRebootProgress, RebootRun
from consensus.queries.nodes.drain import count_serving_replicas, measure_drain_progress
from consensus.queries.operations.operation_conflicts import describe_wait, is_migration_task, list_node_conflicts
from consensus.queries.operations.reboots import count_complete_mirrors
from consensus.queries.volumes.volume_groups import find_volume_group, merge_policies
from consensus.store.state import State
from hivemind.orchestrator.apps import global_apps
from hivemind.reboots.downtime import (
    AddressHolders,
    explain_quorum_loss,
    predict_downtime,
    would_drain_transfer_raft_vote,
)
from hivemind.reboots.machine_rebooter import MachineStatus

_MAX_REASONS = 3


class RebootObservation(Struct, frozen=True, kw_only=True):
    """The leader's latest observations about the node that is being rebooted, and about the cluster.

    Attributes:
        up: the nodes that are ready and caught up with the Raft log. Voters must also have responded.
        machine: the node's report about its machine, or None if it did not respond.
        is_overdue: whether the current stage has timed out.
    """

    leader_id: str
    voters: tuple[str, ...]
    up: frozenset[str]
    machine: MachineStatus | None
    addresses: dict[str, AddressHolders] = {}
    is_overdue: bool = False


class SendRebootRequest(Struct, frozen=True):
    """The decision to send the reboot request to the machine."""


Decision = AdvanceReboot | DelayReboot | EndReboot | SendRebootRequest


def decide_next_reboot_step(state: State, run: RebootRun, seen: RebootObservation) -> Decision:
    """Return the next action for a rolling reboot that is in progress."""
    step, node = run.step, state.nodes.get(run.step.node_id)
    position = RebootPosition(run.id, step.node_id, step.stage)
    if node is None or node.status is NodeStatus.LEFT:
        return EndReboot(position, "failed", "the node has left the cluster", restores=False)
    machine = seen.machine
    is_unordered = machine is not None and machine.boot == step.boot and machine.ordered_by != run.id
    if not node.draining and (step.stage == "draining" or (step.stage == "rebooting" and is_unordered)):
        return EndReboot(position, "cancelled", f"a user cancelled the drain of node {node.id}", restores=False)
    if step.stage == "rebooting":
        return _decide_step_while_rebooting(run, position, node, seen)
    if step.stage == "recovering":
        # If the user accepted downtime, no later check would notice that the machine went down again.
        absence = [] if node.id in seen.up else ["the node is not ready again"]
        reasons = [
            *absence,
            *_list_missing_replicas(state, step, node),
            *_list_floating_ips_not_ready(step, node, seen),
        ]
    elif problem := explain_cannot_reboot(node, machine):
        reasons = [problem]
    elif step.stage == "checking":
        reasons = [] if run.accept_gap else predict_downtime(state, node.id, seen.voters, seen.up, seen.addresses)
        # A drain would keep a restore from starting its services on the node.
        reasons = [*map(describe_wait, list_node_conflicts(state, OperationStep.DRAIN, node.id)), *reasons]
    else:
        reasons = [*_list_undrained_work(state, run, node, seen), *_list_pending_handovers(state, run, node, seen)]
    if reasons:
        return _wait_or_fail_if_overdue(run, position, seen, _join_reasons(reasons))
    if step.stage == "checking":
        fit = tuple(address for address, holders in seen.addresses.items() if node.id in holders.fit)
        return AdvanceReboot(position, addresses=fit)
    return AdvanceReboot(position, machine.boot if machine is not None and step.stage == "draining" else "")


def explain_cannot_reboot(node: Node, machine: MachineStatus | None) -> str:
    """Return why the node cannot be rebooted now, even if downtime is accepted, or "" if it can."""
    if node.status is not NodeStatus.READY:
        return f"the node is {node.status}"
    if machine is None:
        return "the node does not respond"
    return machine.problem and f"the node cannot reboot its machine: {machine.problem}"


def _wait_or_fail_if_overdue(
    run: RebootRun, position: RebootPosition, seen: RebootObservation, reason: str
) -> DelayReboot | EndReboot:
    if not seen.is_overdue:
        return DelayReboot(position, reason)
    return EndReboot(position, "failed", f"after {run.timeout_s:g} s of {position.stage}, {reason}", restores=True)


def _join_reasons(reasons: list[str]) -> str:
    reasons = list(dict.fromkeys(reasons))
    more = len(reasons) - _MAX_REASONS
    return "; ".join(reasons[:_MAX_REASONS]) + (f"; and {more} more" if more > 0 else "")


def _decide_step_while_rebooting(
    run: RebootRun, position: RebootPosition, node: Node, seen: RebootObservation
) -> Decision:
    machine = seen.machine
    if machine is None or not machine.boot:
        reason = "the machine is not back"
    elif machine.boot != run.step.boot:
        reason = _explain_rebooted_node_not_ready(node, machine)
        if not reason:
            return AdvanceReboot(position)
    elif machine.ordered_by == run.id:
        if machine.failure:
            return EndReboot(position, "failed", machine.failure, restores=True)
        reason = "the machine accepted the reboot request, but has not gone down"
    elif run.cancelling:
        return EndReboot(position, "cancelled", "a user cancelled it", restores=True)
    else:
        # Check the quorum again: after a leader change, the last check may be old.
        loss = "" if run.accept_gap else explain_quorum_loss(node.id, seen.voters, seen.up)
        reason = explain_cannot_reboot(node, machine) or loss
        if not reason and not seen.is_overdue:
            return SendRebootRequest()
        return _wait_or_fail_if_overdue(run, position, seen, reason or "the node has not accepted the reboot request")
    if not seen.is_overdue:
        return DelayReboot(position, reason)
    advice = f"The node stays drained: when it is back, run `hivemind node activate {node.id}`"
    return EndReboot(position, "failed", f"after {run.timeout_s:g} s, {reason}. {advice}", restores=False)


def _explain_rebooted_node_not_ready(node: Node, machine: MachineStatus) -> str:
    """Return why a rebooted node is not ready yet, or "" if it is.

    After a quick reboot, the replicated state may still describe the previous daemon process.
    """
    if node.status is not NodeStatus.READY or node.boot_id != machine.daemon:
        return "the machine is back, but its node is not ready"
    if node.obstacle is not None:
        return f"the machine is back, but cannot start containers ({node.obstacle.message})"
    if node.filters_packets and node.overlay is None:
        return "the machine is back, but has not joined the overlay"
    return ""


def _list_undrained_work(state: State, run: RebootRun, node: Node, seen: RebootObservation) -> Iterator[str]:
    """Yield a message for each container or volume that the drain still has to move."""
    progress = measure_drain_progress(state, node)
    remaining = [] if progress is None else progress.remaining
    # An app's other replicas are queued behind its blocked replica.
    blocked_apps = {each.app for each in remaining if each.blocked and not each.volume}
    # A replacement that is waiting for capacity, or for the old replica to stop, will be placed eventually.
    blocked_apps = {app for app in blocked_apps if not any(task.wait for task in state.list_app_tasks(app))}
    for each in remaining:
        task = state.tasks.get(each.task_id)
        if run.accept_gap and seen.is_overdue and task is not None and is_migration_task(state, task):
            continue
        is_leaving = task is not None and (not task.wanted or bool(task.run))
        is_stuck = each.blocked if each.volume else each.pinned or each.app in blocked_apps
        # A user who accepts downtime does not accept half-initialized data.
        is_initializing = task is not None and state.is_task_initializing_data(task)
        if run.accept_gap and is_stuck and not (is_leaving or is_initializing):
            continue
        # Do not wait for a broken replica: it serves no requests, and its replacement may never become healthy.
        if task is not None and not (is_leaving or is_initializing or task.serving or each.volume or each.pinned):
            continue
        yield each.message if each.volume or task is None else f"container {task.name}: {each.message}"


def _list_pending_handovers(state: State, run: RebootRun, node: Node, seen: RebootObservation) -> Iterator[str]:
    """Yield a message for each role the node must still hand over: floating addresses, vote and leadership."""
    for address, holders in seen.addresses.items():
        if node.id in holders.held and (holders.fit or not run.accept_gap):
            yield f"the node still holds the floating address {address}"
    heirs = (state.nodes[voter] for voter in seen.voters if voter != node.id and voter in seen.up)
    if would_drain_transfer_raft_vote(state, node.id, seen.voters, seen.up):
        yield "the node is still a voter"
    elif seen.leader_id == node.id and any(heir.schedulable for heir in heirs):
        yield "the node is still the leader"
    elif not run.accept_gap and (loss := explain_quorum_loss(node.id, seen.voters, seen.up)):
        yield loss


def _list_floating_ips_not_ready(step: NodeRebootProgress, node: Node, seen: RebootObservation) -> Iterator[str]:
    """Yield a message for each floating address that the rebooted node is not ready to hold yet.

    The next node can hand over its addresses without downtime only once this node is ready for them.
    """
    for address in () if node.maintenance else step.addresses:
        if address in seen.addresses and node.id not in seen.addresses[address].fit:
            yield f"the node is not ready to hold the floating address {address}"


def _list_missing_replicas(state: State, step: NodeRebootProgress, node: Node) -> Iterator[str]:
    """Yield a message for each app or volume that has not regained the replicas it had before the drain.

    Replicas that are no longer desired are not counted.
    """
    stale = [
        task
        for task in map(state.tasks.get, step.remaining)
        if task is not None and task.serving and task.status.started_at_s == step.remaining[task.id]
    ]
    for name, before in step.replicas.items():
        app = state.apps.get(name)
        # A node that was already in maintenance stays there, so tasks that only it can run will not restart.
        if app is None or (node.maintenance and any(task.is_unschedulable for task in state.list_app_tasks(name))):
            continue
        wanted = before if global_apps.plan_global_app_nodes(state, [name]) else min(before, app.spec.replicas)
        serving = count_serving_replicas(state, app) - sum(task.app == name for task in stale)
        if serving < wanted:
            yield f"app {strip_namespace(name)} has {max(0, serving)} of {wanted} replicas"
    for volume, before in step.copies.items():
        group = find_volume_group(state, volume)
        if group is None or node.maintenance:
            continue
        wanted = min(before, merge_policies(state, group.volumes).copies - 1)
        if group.handover is not None or group.failover is not None:
            yield f"volume {strip_namespace(volume)} is moving"
        elif (complete := count_complete_mirrors(state, group)) < wanted:
            yield f"volume {strip_namespace(volume)} has {complete + 1} of {wanted + 1} copies"
