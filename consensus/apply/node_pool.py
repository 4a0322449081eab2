"""Applies commands for node pools: groups of cloud machines that the cluster scales automatically."""

from consensus.apply import cloud, generic_rows
from consensus.apply.draft import Draft
from consensus.commands import CreateNodePool, DeleteCloudMachine, DeleteNodePool, ReportNodePool, UpdateNodePool
from consensus.model.cloud_machine import MachinePhase
from consensus.model.event import EventType
from consensus.model.node_pool import NodePool, NodePoolReport
from consensus.outcomes import AnyOutcome, Done, Refusal, not_found


def create(draft: Draft, command: CreateNodePool) -> AnyOutcome:
    return _check_provider_exists(draft, command.row) or generic_rows.create(draft, command)


def update(draft: Draft, command: UpdateNodePool) -> AnyOutcome:
    outcome = _check_provider_exists(draft, command.row) or generic_rows.update(draft, command)
    if not isinstance(outcome, Refusal):
        _delete_pool_machines(draft, command.row.name, only_failed=True)
    return outcome


def delete(draft: Draft, command: DeleteNodePool) -> AnyOutcome:
    outcome = generic_rows.delete(draft, command)
    if not isinstance(outcome, Refusal):
        _delete_pool_machines(draft, command.name, only_failed=False)
        if command.name in draft.state.pool_reports:
            draft.delete(NodePoolReport, command.name)
    return outcome


def store_pool_report(draft: Draft, command: ReportNodePool) -> AnyOutcome:
    """Store a node pool's status report, and emit an event if its message has changed."""
    new, name = command.report, command.report.name
    if name not in draft.state.node_pools:
        return not_found("node pool", name)
    old = draft.state.pool_reports.get(name)
    if new.message and (old is None or new.message != old.message):
        draft.emit_event(EventType.NODE_POOL_REPORTED, [f"node-pool/{name}"], name=name, message=new.message)
    draft.put(new)
    return Done()


def _check_provider_exists(draft: Draft, pool: NodePool) -> Refusal | None:
    return None if pool.provider in draft.state.cloud_providers else not_found("cloud provider", pool.provider)


def _delete_pool_machines(draft: Draft, pool: str, *, only_failed: bool) -> None:
    # All nodes must emit the same events in the same order.
    for name, machine in sorted(draft.state.cloud_machines.items()):
        if machine.pool == pool and (machine.phase is MachinePhase.FAILED or not only_failed):
            cloud.request_machine_deletion(
                draft, DeleteCloudMachine(name=name, reason=f"node pool {pool!r} was deleted")
            )
