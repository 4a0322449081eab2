"""Rejects a deploy that deletes a serving service when its replacement could not start."""

from collections.abc import Sequence

from api.deploy_engine.plan.changes import PlannedChange
from api.http.errors import Conflict
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.log.feature_levels import STARTABLE_SUCCESSORS
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.namespace_authorization import WORKLOADS, make_namespace_lookup
from consensus.queries.nodes.restart_during_drain import explain_start_blocker
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


def check_replacements_can_start(state: State, stack: str, planned: Sequence[PlannedChange]) -> None:
    """Raise `Conflict` if none of the nodes that a replacement service needs is schedulable.

    `planned` are the changes that are applied now.
    """
    if (reason := explain_unschedulable_replacement(state, stack, planned)) is not None:
        raise Conflict(reason)


def explain_unschedulable_replacement(state: State, stack: str, planned: Sequence[PlannedChange]) -> str | None:
    if state.feature_level < STARTABLE_SUCCESSORS or all(node.schedulable for node in state.nodes.values()):
        return None
    apps = [each for each in planned if each.kind == "app"]
    deleted = (find_row_by_name(state, "apps", stack, each.name) for each in apps if each.verb == "delete")
    for old in (app for app in deleted if any(map(state.serves, state.list_app_tasks(app.name)))):
        for new in apps:
            key = find_or_make_row_key(make_namespace_lookup(state, *WORKLOADS), stack, new.name)
            reasons = [
                explain_start_blocker(state, key, node_id) for node_id in _list_nodes_for_replacement(state, old, new)
            ]
            if reasons and all(reasons):
                return f"{strip_namespace(old.name)} would stop, and {new.name} could not start: {reasons[0]}"
    return None


def _list_nodes_for_replacement(state: State, old: App, new: PlannedChange) -> list[str]:
    """Return the nodes on which `new` could replace `old`, or an empty list if it is not a replacement."""
    if not isinstance(new.spec, AppSpec):
        return []
    mounted = {mount.name for mount in new.spec.all_volume_mounts}
    if isinstance(new.before, AppSpec):
        mounted -= {mount.name for mount in to_user_facing_spec(state, new.before).all_volume_mounts}
    volumes = (
        state.volumes.get(mount.name) for mount in old.spec.all_volume_mounts if strip_namespace(mount.name) in mounted
    )
    homes = {volume.node_id for volume in volumes if volume is not None and volume.is_bound and volume.node_id}
    return sorted(homes or (state.nodes if new.verb == "create" else ()))
