"""Moves the current deploy of a stack, in the entry that decides a result."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from consensus.apply import git_commit
from consensus.apply.draft import Draft
from consensus.log.features import STACK_STATES
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.stack_state import CurrentDeploy, StackState


def update(draft: Draft, stack: str, **changes: Any) -> None:
    """Change fields of the stack's row, which is created if necessary. Does nothing below the row's feature level."""
    if draft.state.feature_level < STACK_STATES:
        return
    row = draft.state.stack_states.get(stack)
    changed = replace(row or StackState(stack=stack), **changes)
    if changed != row:
        draft.put(changed)
    new, old = changed.current, row and row.current
    if new is not None and (old is None or (old.number, old.restore) != (new.number, new.restore)):
        git_commit.follow(draft, stack, new)


def follow_deploy(draft: Draft, row: StackDeploy) -> None:
    """Record a new deploy, or its new status."""
    if row.status is StackDeployStatus.SUCCEEDED:
        update(draft, row.stack, current=CurrentDeploy(number=row.number, source=row.source, objects=row.objects))
    else:
        update(draft, row.stack)


def forget(draft: Draft, stack: str) -> None:
    if stack in draft.state.stack_states:
        draft.delete(StackState, stack)
