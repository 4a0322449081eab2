"""Evacuates nodes that are reachable, but have been unable to start containers for `restart_grace_s`."""

from collections.abc import Iterator

from consensus.commands import EvacuateNode
from consensus.model.node import ConditionKind, Node
from consensus.store.state import State
from hivemind.orchestrator.config import OrchestratorConfig


def plan_evacuations(state: State, config: OrchestratorConfig, wall_s: float) -> list[EvacuateNode]:
    """Return commands for the nodes whose evacuation is due, unless no node accepts new tasks.

    `wall_s` is Unix time.
    """
    if not any(node.schedulable for node in state.nodes.values()):
        return []
    return [
        EvacuateNode(node.id)
        for node in _list_nodes_unable_to_start_tasks(state)
        if wall_s >= _evacuation_time_s(node, config)
    ]


def find_next_evacuation_s(state: State, config: OrchestratorConfig) -> float:
    """Return when the next node must be evacuated, in Unix seconds, or infinity for never."""
    return min(
        (_evacuation_time_s(node, config) for node in _list_nodes_unable_to_start_tasks(state)), default=float("inf")
    )


def _list_nodes_unable_to_start_tasks(state: State) -> Iterator[Node]:
    for _, node in sorted(state.nodes.items()):
        # Skip unreachable nodes: they could not confirm that a replica has stopped, and their replicas may be serving
        # well.
        is_due = node.tasks_count_as_alive and node.obstacle is not None and not node.evacuated
        if is_due and node.condition(ConditionKind.UNREACHABLE) is None:
            yield node


def _evacuation_time_s(node: Node, config: OrchestratorConfig) -> float:
    assert node.obstacle is not None
    return node.obstacle.since_s + config.restart_grace_s
