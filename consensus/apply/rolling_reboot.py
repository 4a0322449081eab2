"""Applies the stages of a rolling reboot, which checks, drains, reboots and recovers one node at a time.

Each stage change and its effect on the node are one log entry, so a new leader never finds a half-finished step.
"""

from msgspec.structs import replace

from consensus.apply import alert, legacy_conflicts, node
from consensus.apply.draft import Draft
from consensus.commands import (
    AdvanceReboot,
    BeginReboot,
    CancelReboot,
    DelayReboot,
    EndReboot,
    RaiseAlert,
    ResolveAlert,
    SetMaintenance,
)
from consensus.commands.reboot import RebootPosition
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.operation import OperationStep
from consensus.model.rolling_reboot import NodeRebootProgress, RebootRun, RebootStatus
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.queries.nodes.drain import count_serving_replicas
from consensus.queries.operations.operation_claims import CLUSTER
from consensus.queries.operations.operation_conflicts import describe_wait, explain_step_refusal, list_node_conflicts
from consensus.queries.operations.reboots import count_complete_mirrors, find_latest_reboot, find_running_reboot

_ALERT_ID = AlertKind.REBOOT_FAILED.get_lifecycle_id()
_BY_USER = "a user has cancelled it"


def begin_rolling_reboot(draft: Draft, command: BeginReboot) -> AnyOutcome:
    node_ids = command.node_ids
    if not node_ids or len(set(node_ids)) < len(node_ids):
        return invalid("nodes: expected at least one node, and each only once")
    for node_id in node_ids:
        if node_id not in draft.state.nodes:
            return not_found("node", node_id)
    reason = explain_step_refusal(draft.state, OperationStep.CLUSTER_MAINTENANCE, CLUSTER)
    if reason := reason or legacy_conflicts.explain_reboot_conflict(draft.state):
        return conflict(reason)
    delete_last_reboot_record(draft)
    run = RebootRun(
        id=draft.generate_id(),
        node_ids=node_ids,
        accept_gap=command.accept_gap,
        timeout_s=command.timeout_s,
        step=NodeRebootProgress(node_id=node_ids[0], since_s=draft.time_s),
        started_at_s=draft.time_s,
    )
    draft.put(run)
    return Done()


def delete_last_reboot_record(draft: Draft) -> None:
    """Delete the record of the last rolling reboot, and its alert."""
    if (run := find_latest_reboot(draft.state)) is not None:
        draft.delete(RebootRun, run.id)
    if _ALERT_ID in draft.state.alerts:
        alert.resolve(draft, ResolveAlert(_ALERT_ID))


def cancel(draft: Draft, command: CancelReboot) -> AnyOutcome:
    run = find_running_reboot(draft.state)
    if run is None:
        if _ALERT_ID in draft.state.alerts:
            return alert.resolve(draft, ResolveAlert(_ALERT_ID))
        return conflict("no reboot is under way")
    if run.step.stage != "rebooting":
        _undo_drain(draft, run.step)
        _mark_reboot_ended(draft, run, "cancelled", _BY_USER)
    elif run.cancelling:
        _mark_reboot_ended(draft, run, "cancelled", f"{_BY_USER}, and node {run.step.node_id} stays drained")
    else:
        draft.put(replace(run, cancelling=True))
    return Done()


def advance_reboot_stage(draft: Draft, command: AdvanceReboot) -> AnyOutcome:
    run = _find_reboot_at_expected_step(draft, command.position)
    if isinstance(run, Refusal):
        return run
    step = replace(run.step, since_s=draft.time_s)
    if step.node_id not in draft.state.nodes:
        return not_found("node", step.node_id)
    match step.stage:
        case "checking":
            step = _drain_node_for_reboot(draft, replace(step, addresses=command.addresses))
        case "draining":
            if not draft.state.nodes[step.node_id].draining:
                return conflict(f"node {step.node_id!r} was activated meanwhile")
            for claim in list_node_conflicts(draft.state, OperationStep.DRAIN, step.node_id):
                return conflict(describe_wait(claim))
            tasks = sorted(draft.state.list_tasks_to_drain(step.node_id), key=lambda task: task.id)
            remaining = {task.id: task.status.started_at_s for task in tasks if task.serving}
            step = replace(step, stage="rebooting", boot=command.boot, remaining=remaining)
        case "rebooting":
            _undo_drain(draft, step)
            step = replace(step, stage="recovering")
            if run.cancelling:
                _mark_reboot_ended(draft, replace(run, step=step), "cancelled", _BY_USER)
                return Done()
        case "recovering":
            if run.rebooted_nodes == run.node_ids:
                _mark_reboot_ended(draft, run, "completed", "")
                return Done()
            step = NodeRebootProgress(node_id=run.node_ids[len(run.rebooted_nodes)], since_s=draft.time_s)
    draft.put(replace(run, step=step, message=""))
    return Done()


def record_wait_reason(draft: Draft, command: DelayReboot) -> AnyOutcome:
    run = _find_reboot_at_expected_step(draft, command.position)
    if isinstance(run, Refusal):
        return run
    draft.put(replace(run, message=command.message))
    return Done()


def end(draft: Draft, command: EndReboot) -> AnyOutcome:
    run = _find_reboot_at_expected_step(draft, command.position)
    if isinstance(run, Refusal):
        return run
    if command.restores:
        _undo_drain(draft, run.step)
    _mark_reboot_ended(draft, run, command.status, command.message)
    if command.status == "failed":
        raised = Alert(
            id=_ALERT_ID,
            kind=AlertKind.REBOOT_FAILED,
            severity=Severity.WARNING if command.restores else Severity.CRITICAL,
            resource=f"node/{run.step.node_id}",
            message=f"The reboot has stopped at node {run.step.node_id}: {command.message}",
            created_at_s=draft.time_s,
        )
        alert.raise_alert(draft, RaiseAlert(raised))
    return Done()


def _find_reboot_at_expected_step(draft: Draft, position: RebootPosition) -> RebootRun | Refusal:
    run = find_running_reboot(draft.state)
    if run is None or RebootPosition(run.id, run.step.node_id, run.step.stage) != position:
        return conflict("the reboot has gone on meanwhile")
    return run


def _drain_node_for_reboot(draft: Draft, step: NodeRebootProgress) -> NodeRebootProgress:
    """Drain the node that is about to reboot, and record the availability of its apps and volumes.

    The record holds the cluster-wide numbers of serving replicas of its apps and of complete copies of its volumes.

    These numbers must be reached again after the reboot.
    """
    state, before = draft.state, draft.state.nodes[step.node_id]
    apps = sorted({task.app for task in state.list_tasks_to_drain(before.id) if task.app in state.apps})
    groups = (each for _, each in sorted(state.volume_groups.items()) if before.id in (each.writer, *each.mirror_ids))
    node.set_maintenance(draft, SetMaintenance(node_id=before.id, enable=True, drain=True))
    return replace(
        step,
        stage="draining",
        was_in_maintenance=before.maintenance,
        was_draining=before.draining,
        replicas={name: count_serving_replicas(state, state.apps[name]) for name in apps},
        copies={volume: count_complete_mirrors(state, group) for group in groups for volume in group.volumes},
    )


def _undo_drain(draft: Draft, step: NodeRebootProgress) -> None:
    """Undo the step's drain, unless a user has changed the node's availability since."""
    now = draft.state.nodes.get(step.node_id)
    if step.stage in ("draining", "rebooting") and now is not None and now.draining:
        earlier = SetMaintenance(node_id=now.id, enable=step.was_in_maintenance, drain=step.was_draining)
        node.set_maintenance(draft, earlier)


def _mark_reboot_ended(draft: Draft, run: RebootRun, status: RebootStatus, message: str) -> None:
    draft.put(replace(run, status=status, message=message, cancelling=False, ended_at_s=draft.time_s))
