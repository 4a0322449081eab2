"""Applies the placement of global apps, which run one replica per node, like a DaemonSet.

The leader chooses the nodes. Each chosen node gets its own replica slot.
"""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.apply.replica_slots import choose_free_slots, desired_tasks_by_slot
from consensus.apply.rollout import scale_app_during_deployment
from consensus.apply.task import create_task, mark_for_removal
from consensus.commands import PlaceGlobalApp
from consensus.outcomes import AnyOutcome, Done, conflict, not_found


def place_replicas_on_nodes(draft: Draft, command: PlaceGlobalApp) -> AnyOutcome:
    """Create a global app's replicas on newly chosen nodes, and remove its replicas from nodes no longer chosen."""
    app = draft.state.apps.get(command.name)
    if app is None:
        return not_found("app", command.name)
    if not app.spec.is_global:
        return conflict(f"app {app.name!r} is not global")
    nodes = [node_id for node_id in command.node_ids if node_id in draft.state.nodes]
    places = {slot: node_id for slot, node_id in app.places.items() if node_id in nodes}
    slots = desired_tasks_by_slot(draft.state.list_app_tasks(app.name))
    for slot, tasks in slots.items():
        if slot not in places:
            for task in tasks:
                mark_for_removal(draft, task)
    new = [node_id for node_id in nodes if node_id not in places.values()]
    added = dict(zip(choose_free_slots(places, len(new)), new, strict=True))
    app = replace(
        app, places={**places, **added}, spec=replace(app.spec, replicas=len(nodes)), updated_at_s=draft.time_s
    )
    draft.put_app(app)
    if app.name in draft.state.changing_apps:
        scale_app_during_deployment(draft, app, len(nodes))
    else:
        for slot in sorted(added):
            create_task(draft, app, slot)
    return Done()
