"""Applies commands that move a running replica to another node.

A move starts a replacement on the target node, and is complete when the old replica is deleted.
"""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.apply.task import create_task, mark_for_removal
from consensus.commands import CancelMove, MoveTask
from consensus.model.replica_move import Move
from consensus.model.task import TaskState
from consensus.outcomes import AnyOutcome, Done
from consensus.store.anonymous_volumes import list_anonymous_mounts


def begin(draft: Draft, command: MoveTask) -> AnyOutcome:
    """Begin a move, unless the replica, its app or the node has changed since the leader's decision."""
    state = draft.state
    task, node = state.tasks.get(command.task_id), state.nodes.get(command.node_id)
    if task is None or node is None or not node.schedulable or not task.serving or task.node_id == node.id:
        return Done()
    app = state.apps.get(task.app)
    if app is None or app.spec.is_global or app.name in state.changing_apps or state.is_outdated(task):
        return Done()
    if list_anonymous_mounts(state, task) or state.resolve_task_spec(task).device_requests:
        return Done()
    if any(
        other.slot == task.slot and other.id != task.id and other.wanted for other in state.list_app_tasks(app.name)
    ):
        return Done()
    draft.put(Move(task_id=task.id, node_id=node.id, began_at_s=draft.time_s, reason=command.reason))
    successor = create_task(draft, app, task.slot, task.revision)
    status = replace(successor.status, state=TaskState.ASSIGNED)
    draft.put_task(replace(successor, node_id=node.id, placement_message=command.reason, status=status))
    return Done()


def cancel(draft: Draft, command: CancelMove) -> AnyOutcome:
    state = draft.state
    move, task = state.moves.get(command.task_id), state.tasks.get(command.task_id)
    if move is None or task is None or not task.wanted or not move.under_way:
        return Done()
    others = [other for other in state.list_app_tasks(task.app) if other.slot == task.slot and other.id != task.id]
    if any(other.serving for other in others):
        return Done()
    for other in others:
        if other.wanted:
            mark_for_removal(draft, other)
    draft.put(replace(move, failed_at_s=draft.time_s))
    return Done()
