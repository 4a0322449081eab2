"""Rejects API requests that would replace the container of a database whose data is outside its volumes.

Such an app is "held"; see `consensus.queries.volumes.data_holds`. Each command is tried on a draft of the cluster
state, so no route needs its own check. This also works during a rolling upgrade, when the state machine's own conflict
checks must still behave as in the previous version.
"""

from api.http.errors import Conflict
from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.apply.secret_version_pins import find_newest_versions
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.commands import AnyCommand
from consensus.log.entry import CommandId
from consensus.log.feature_levels import DATA_HOLDS
from consensus.outcomes import Refusal
from consensus.queries.volumes.data_holds import (
    explain_data_hold,
    list_apps_under_data_hold,
    list_tasks_under_data_hold,
)
from consensus.store.state import State


def reject_data_losing_replacement(state: State, reach: NamespaceScope, command: AnyCommand, now_s: float) -> None:
    """Raise Conflict if `command` stops, restarts, updates or deletes an app whose database is outside its volumes."""
    # Skip other namespaces: the cluster rejects commands for them, and an error here would reveal their contents.
    if not (held := [key for key in list_apps_under_data_hold(state) if reach.holds(state.apps[key].spec.namespace)]):
        return
    draft = Draft(state, index=0, time_s=now_s, command_id=CommandId("data-holds", 1))
    if isinstance(apply_command(draft, command), Refusal):
        return
    for key in held:
        if _would_replace_container(state, draft.state, key):
            raise Conflict(explain_data_hold(key))


def _would_replace_container(before: State, after: State, key: str) -> bool:
    old, new = before.apps[key], after.apps.get(key)
    if new is None or new.spec.replicas < old.spec.replicas or new.rollout not in ("", old.rollout):
        return True
    is_rotated = find_newest_versions(before, old.spec) != find_newest_versions(after, old.spec)
    if is_rotated and before.feature_level < DATA_HOLDS:
        # A leader of the previous release would replace the container to apply the newer version.
        return True
    kept = {task.id for task in list_tasks_under_data_hold(after, key)}
    is_ended = any(task.id not in kept for task in list_tasks_under_data_hold(before, key))
    return is_ended or (new.revision, new.generation) != (old.revision, old.generation)
