"""Looks up a stack's stored source and the service specs rendered from it, and any unapplied settings."""

from msgspec.structs import replace

from consensus.model.stack_rendering import Rendering, Unapplied
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress, find_newest_settings_version
from consensus.store.state import State


def find_rendering(state: State, stack: str) -> Rendering | None:
    """Return the stack's source and rendered specs, as they will be once the running rollouts complete.

    Returns None if they are not stored, because the stack was last deployed by a version before 0.8.0 or by a
    mixed-version cluster.
    """
    row = state.stack_states.get(stack)
    if row is None or row.rendering is None:
        return None
    apps = row.rendering.apps | {name: each.spec for name, each in row.updates.items()}
    return replace(row.rendering, apps=apps, unapplied=list_unapplied_changes(state, stack))


def list_unapplied_changes(state: State, stack: str) -> tuple[Unapplied, ...]:
    """Return the requested changes that are not in effect in the stack's services.

    A `setting` entry without a name represents all settings that no deploy has rendered yet.
    """
    row = state.stack_states.get(stack)
    if row is None or row.rendering is None:
        return ()
    # A queued deploy has stored its settings, and renders them when it starts.
    is_current = row.rendered_settings == find_newest_settings_version(state, stack) or find_deploy_in_progress(
        state, stack
    )
    return tuple(sorted({*row.rendering.unapplied, *(() if is_current else [Unapplied(kind="setting")])}))
