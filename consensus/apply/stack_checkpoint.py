"""Stores and deletes stack checkpoints: the saved pre-deploy state to which a stack can be rolled back."""

from consensus.apply.draft import Draft
from consensus.commands import SetStackCheckpoint
from consensus.model.stack_checkpoint import StackCheckpoint
from consensus.outcomes import AnyOutcome, Done
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.stacks.stack_drift import list_stack_objects


def set_checkpoint(draft: Draft, command: SetStackCheckpoint) -> AnyOutcome:
    if command.checkpoint is not None:
        draft.put(command.checkpoint)
    elif command.stack in draft.state.last_deploys:
        draft.delete(StackCheckpoint, command.stack)
    return Done()


def delete_checkpoint_if_unneeded(draft: Draft, stack: str) -> None:
    """Delete a stack's checkpoint, unless a deploy in progress may still roll back to it."""
    row = find_deploy_in_progress(draft.state, stack)
    if stack in draft.state.last_deploys and (row is None or row.mode != "atomic"):
        draft.delete(StackCheckpoint, stack)


def drop_checkpoint_if_no_apps(draft: Draft, stack: str) -> None:
    """Delete the checkpoint once the stack has no apps, so that a later stack of that name cannot roll back to it."""
    if stack in draft.state.last_deploys and all(kind != "app" for kind, _ in list_stack_objects(draft.state, stack)):
        draft.delete(StackCheckpoint, stack)
