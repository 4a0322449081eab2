"""A full scan of the mounted volumes, with which tests compare the indexed and cached results."""

from collections.abc import Iterator

from consensus.queries.volumes.volume_groups import SpecWithVolumes, _list_owner_volume_sets
from consensus.store import secondary_indexes
from consensus.store.state import State


def list_mounted_volume_sets(state: State) -> Iterator[SpecWithVolumes]:
    """Yield the volumes that each replica and job mounts or will mount, including for stopped apps."""
    tables = (secondary_indexes.BY_MOUNT[table] for table in ("apps", "jobs"))
    owners = {key for lookup in tables for key in state.find(lookup, *state.list_terms(lookup))}
    of_specs = secondary_indexes.BY_MOUNT["specs"]
    owners.update(state.app_volumes, (owner for owner, _ in state.find(of_specs, *state.list_terms(of_specs))))
    for owner in owners:
        yield from _list_owner_volume_sets(state, owner)
