"""Finds the volumes that are homes of mounted sources; see `consensus.model.mount_source`."""

from __future__ import annotations

from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.store.state import State
from consensus.store.tables import list_keys


def map_stack_volumes(state: State, stack: str) -> dict[str, Volume]:
    """Return the volumes of a stack's namespace by their unqualified names."""
    return {strip_namespace(key): state.volumes[key] for key in list_keys(state, "volumes", stack)}


def find_machine_node(state: State, machine: str) -> str | None:
    """Return the node that runs on a machine, or None if there is none, or several."""
    found = [node.id for node in state.nodes.values() if machine and node.machine == machine]
    return found[0] if len(found) == 1 else None
