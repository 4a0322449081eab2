"""Warns about volumes with the same `name:`, which docker compose projects share but stacks do not."""

from collections.abc import Callable, Iterator

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from consensus.model.volume import COMPOSE_NAME_LABEL
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


def warn_about_same_name_volumes(
    state: State, stack: str, wanted: DesiredObjects, may_read: Callable[[str], bool]
) -> Iterator[DeployNote]:
    """Yield a warning for each volume that `stack` starts to use if another stack has one of the same name.

    Only stacks whose volumes the caller `may_read` are considered. Previews are skipped, since they are meant to have
    separate volumes.
    """
    own = {key: each.labels.get(COMPOSE_NAME_LABEL, "") for key, each in wanted.volumes.items() if each.type == "local"}
    for key, name in () if stack in state.previews else sorted((own | {key: key for key in wanted.external}).items()):
        present = state.volumes.get(find_or_make_row_key(make_namespace_lookup(state, "volumes"), stack, key))
        if present is not None and (present.type != "local" or state.list_tasks_mounting_volume(present.name)):
            continue
        found = {state.volumes[each].namespace for each in state.find(secondary_indexes.VOLUMES_BY_COMPOSE_NAME, name)}
        if others := sorted(each for each in found - {stack} if each not in state.previews and may_read(each)):
            yield DeployNote(
                f"volumes.{key}",
                f"is not shared with stack {others[0]}, as {name} would be under docker compose: each stack has its"
                " own volumes. `hivemind help compose-mounts` shows how two projects share files",
            )
