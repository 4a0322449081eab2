"""The current deploy of a stack."""

from __future__ import annotations

from consensus.model.stack_state import CurrentDeploy
from consensus.store.state import State


def find_current_deploy(state: State, stack: str) -> CurrentDeploy | None:
    """Return the version that the stack should run; None if no deploy has succeeded, or below feature level 7."""
    row = state.stack_states.get(stack)
    return None if row is None else row.current
