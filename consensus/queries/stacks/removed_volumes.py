"""Finds the anonymous volumes that a rollback gives back to a service that it creates again."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from consensus.model.anonymous_volume import AnonymousMount, SlotVolumes
from consensus.store.state import State


def get_removed_slots(state: State, stack: str, service: str) -> Mapping[str, SlotVolumes]:
    """Return the anonymous volumes that a service had when it was deleted, by replica slot."""
    row = state.stack_states.get(stack)
    return {} if row is None else row.removed_volumes.get(service, {})


def select_free_volumes(state: State, slots: Mapping[str, SlotVolumes]) -> dict[str, SlotVolumes]:
    """Return `slots` without the volumes that were deleted, or that an app or job mounts by name.

    Such a workload would be a second writer.
    """

    def is_mounted(name: str) -> bool:
        rows = (
            getattr(state, table)[key] for table in ("apps", "jobs") for key in state.find_rows_mounting(table, [name])
        )
        return any(mount.may_refer_to(name) for row in rows for mount in row.spec.all_volume_mounts)

    def select(mounts: Iterable[AnonymousMount]) -> tuple[AnonymousMount, ...]:
        return tuple(each for each in mounts if each.volume in state.volumes and not is_mounted(each.volume))

    free = {key: replace(slot, used=select(slot.used), unused=select(slot.unused)) for key, slot in slots.items()}
    return {key: slot for key, slot in free.items() if slot.used or slot.unused}
