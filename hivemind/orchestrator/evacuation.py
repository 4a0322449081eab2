"""Moves replicas away from nodes that answer but have not been able to start containers for `restart_grace_s`."""

from __future__ import annotations

from collections.abc import Iterator

from consensus.commands import EvacuateNode
from consensus.model.node import ConditionKind, Node
from consensus.store.state import State
from hivemind.orchestrator.config import OrchestratorConfig


def plan(state: State, config: OrchestratorConfig, wall_s: float) -> list[EvacuateNode]:
    """`wall_s` is Unix time. If no node accepts new tasks, replicas stay where they are."""
    if not any(node.schedulable for node in state.nodes.values()):
        return []
    return [EvacuateNode(node.id) for node in _due(state) if wall_s >= _at_s(node, config)]


def due_at_s(state: State, config: OrchestratorConfig) -> float:
    """When the next node has to be evacuated, in Unix seconds; infinity for never."""
    return min((_at_s(node, config) for node in _due(state)), default=float("inf"))


def _due(state: State) -> Iterator[Node]:
    for _, node in sorted(state.nodes.items()):
        # An unreachable node could not confirm that a replica has stopped, and its replicas may serve well.
        is_due = node.holds_tasks and node.obstacle is not None and not node.evacuated
        if is_due and node.condition(ConditionKind.UNREACHABLE) is None:
            yield node


def _at_s(node: Node, config: OrchestratorConfig) -> float:
    assert node.obstacle is not None
    return node.obstacle.since_s + config.restart_grace_s
