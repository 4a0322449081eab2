"""Records the anonymous volumes of a stack's deleted services, and gives them back in a rollback.

Any other new service of the same name starts with new volumes, as with Docker.
"""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.log.feature_levels import REMOVED_VOLUMES
from consensus.model.anonymous_volume import AppVolumes
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL
from consensus.model.namespace import strip_namespace
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.stacks.removed_volumes import select_free_volumes


def record_removed_volumes(draft: Draft, app: App, volumes: AppVolumes) -> None:
    """Record the anonymous volumes of an app that is being deleted, if it is a stack's service."""
    state, row = draft.state, draft.state.stack_states.get(app.spec.namespace)
    if row is None or STACK_LABEL not in app.spec.labels or state.feature_level < REMOVED_VOLUMES:
        return
    earlier = {
        service: slots
        for service, slots in row.removed_volumes.items()
        if any(each.volume in state.volumes for slot in slots.values() for each in (*slot.used, *slot.unused))
    }
    draft.put(replace(row, removed_volumes=earlier | {strip_namespace(app.name): volumes.slots}))


def return_removed_volumes(draft: Draft, stack: str) -> None:
    """Give the services that this entry's rollback step has created the anonymous volumes that they had."""
    if (row := draft.state.stack_states.get(stack)) is None:
        return
    remaining = dict(row.removed_volumes)
    for service in sorted(remaining):
        app = find_row_by_name(draft.state, "apps", stack, service)
        if app is None or app.name in draft.before.apps:
            continue
        if slots := select_free_volumes(draft.state, remaining.pop(service)):
            draft.put(AppVolumes(app=app.name, slots=slots))
    if remaining != row.removed_volumes:
        draft.put(replace(row, removed_volumes=remaining))
