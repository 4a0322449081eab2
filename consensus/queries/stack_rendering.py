"""Finds a stack's stored source, and the rendered specs that its services have."""

from __future__ import annotations

from msgspec.structs import replace

from consensus.model.stack_rendering import Rendering, Unapplied
from consensus.queries.stack_deploys import find_open_deploy, find_settings_version
from consensus.store.state import State


def find_rendering(state: State, stack: str) -> Rendering | None:
    """Return the stack's rendering as it will be after the running rollouts.

    None if it is not stored, because a version before 0.8.0 or a mixed cluster has deployed the stack last.
    """
    row = state.stack_states.get(stack)
    if row is None or row.rendering is None:
        return None
    apps = row.rendering.apps | {name: each.spec for name, each in row.updates.items()}
    return replace(row.rendering, apps=apps, unapplied=list_unapplied(state, stack))


def list_unapplied(state: State, stack: str) -> tuple[Unapplied, ...]:
    """Return what the stack's services lack. A `setting` without a name stands for any that no deploy has rendered."""
    row = state.stack_states.get(stack)
    if row is None or row.rendering is None:
        return ()
    # A queued deploy has stored its settings, and renders them when it starts.
    is_current = row.rendered_settings == find_settings_version(state, stack) or find_open_deploy(state, stack)
    return tuple(sorted({*row.rendering.unapplied, *(() if is_current else [Unapplied(kind="setting")])}))
