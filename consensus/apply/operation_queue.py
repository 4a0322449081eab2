"""Applies the commands that queue long-running operations, so that conflicting ones do not overlap.

An `Operation` row acts as the lock for an operation that has no other row in the state. It waits until no conflicting
operation is in progress.
"""

from msgspec.structs import replace

from consensus.apply import database_restore_upgrade
from consensus.apply.draft import Draft
from consensus.commands import BeginOperation, EndOperation, ResumeOperations
from consensus.model.operation import Operation
from consensus.outcomes import AnyOutcome, Done, blocked
from consensus.queries.operations.operation_claims import is_alive, list_operations
from consensus.queries.operations.operation_conflicts import (
    explain_step_refusal,
    find_operation_conflict,
    make_operation_scope,
)


def enqueue_operation(draft: Draft, command: BeginOperation) -> AnyOutcome:
    state, row = draft.state, command.row
    if row.id in state.operations:
        return Done()
    if reason := explain_step_refusal(state, row.step, row.stack, make_operation_scope(row)):
        return blocked(reason)
    draft.put(replace(row, since_s=draft.time_s, is_waiting=find_operation_conflict(state, row) is not None))
    return Done()


def end(draft: Draft, command: EndOperation) -> AnyOutcome:
    if command.id in draft.state.operations:
        draft.delete(Operation, command.id)
    return Done()


def resume_waiting_operations(draft: Draft, command: ResumeOperations) -> AnyOutcome:
    for row in list_operations(draft.state, command.stack):
        if not is_alive(draft.state, row):
            draft.delete(Operation, row.id)
        elif row.is_waiting and find_operation_conflict(draft.state, row) is None:
            draft.put(replace(row, is_waiting=False))
    database_restore_upgrade.resume_queued_upgrades(draft, command.stack)
    return Done()
