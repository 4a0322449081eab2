"""Which devices of a node are in use."""

from __future__ import annotations

from consensus.model.node import Node
from consensus.store.state import State


def map_device_holders(state: State, node: Node) -> dict[str, str]:
    """Return the task that holds each unit in use. A task holds its units until its containers are gone."""
    present = state.task_ids_by_node.get(node.id, ())
    return {unit: task_id for task_id, each in node.holdings.items() if task_id in present for unit in each.units}
