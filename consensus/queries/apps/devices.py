"""Queries about which of a node's devices, such as GPUs, are allocated to tasks."""

from consensus.model.node import Node
from consensus.store.state import State


def map_devices_to_tasks(state: State, node: Node) -> dict[str, str]:
    """Map each allocated device unit to its task. A task holds its units until its containers are gone."""
    present = state.task_ids_by_node.get(node.id, ())
    return {unit: task_id for task_id, each in node.holdings.items() if task_id in present for unit in each.units}
