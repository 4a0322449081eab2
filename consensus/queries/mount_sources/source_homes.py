"""Finds the volumes that are homes of mounted sources; see `consensus.model.mount_source`."""

from collections.abc import Iterable, Mapping

from consensus.model.mount_source import join_sub_paths
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State
from consensus.store.tables import list_keys


def map_stack_volumes(state: State, stack: str) -> dict[str, Volume]:
    """Return the volumes of a stack's namespace by their unqualified names."""
    return {strip_namespace(key): state.volumes[key] for key in list_keys(state, "volumes", stack)}


def map_homes(state: State, stack: str, also: Iterable[str] = ()) -> dict[str, Volume]:
    """Return the stack's volumes that have sources, and those of `also` that exist, by their unqualified names.

    Unlike `map_stack_volumes`, this does not read the other volumes of a large namespace.
    """
    lookup = make_namespace_lookup(state, "volumes")
    named = filter(None, (find_row_key(lookup, stack, name) for name in also))
    keys = sorted({*state.find(secondary_indexes.HOMES_BY_STACK, stack), *named})
    return {strip_namespace(key): state.volumes[key] for key in keys}


def map_moved_homes(volumes: Mapping[str, Volume]) -> dict[str, str]:
    """Map the former homes of moved folders to their present ones, both as a volume's name and the path in it."""
    current = [
        (join_sub_paths(name, each.sub_path), each)
        for name, volume in sorted(volumes.items())
        for each in volume.sources or ()
        if not each.is_former
    ]
    in_use = {address for address, _ in current}
    return {old: address for address, each in current for old in each.former_homes if old not in in_use}


def find_machine_node(state: State, machine: str) -> str | None:
    """Return the node that runs on a machine, or None if there is none, or several."""
    found = [node.id for node in state.nodes.values() if machine and node.machine == machine]
    return found[0] if len(found) == 1 else None
