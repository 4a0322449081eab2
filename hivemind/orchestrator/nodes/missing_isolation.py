"""Reschedules tasks that are stuck because their node cannot provide the network isolation that they need."""

from collections.abc import Iterator

from consensus.commands import RemoveTasks
from consensus.model.node import ConditionKind
from consensus.model.task import Task
from consensus.queries.network.isolation_needs import needs_isolation
from consensus.store.anonymous_volumes import find_slot_volumes
from consensus.store.state import State
from hivemind.orchestrator.batches import batched
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.cluster_snapshot import attach_scheduling_requirements, build_scheduler_snapshot
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.place import place_tasks


def plan_unisolated_removals(state: State, node_metrics: NodeLoadAndCoordinates) -> list[RemoveTasks]:
    """Return commands that remove the stuck tasks that fit on another node.

    Their replacements are placed like any new task. A task whose volumes' data is on the node stays there.
    """
    waiting = [wish for _, wish in attach_scheduling_requirements(state, _find_stuck_tasks(state))]
    if not waiting:
        return []
    decisions = place_tasks(build_scheduler_snapshot(state, waiting, node_metrics, ReservedResourcesCache()), waiting)
    return [RemoveTasks(batch) for batch in batched([each.task_id for each in decisions if each.node_id is not None])]


def _find_stuck_tasks(state: State) -> Iterator[Task]:
    for node in state.nodes.values():
        if node.tasks_count_as_alive and node.condition(ConditionKind.NO_ISOLATION) is not None:
            for task in state.list_node_tasks(node.id):
                has_anonymous_data = task.id in state.task_volumes or find_slot_volumes(state, task) is not None
                is_free = task.wanted and task.awaits_address and not has_anonymous_data
                if is_free and needs_isolation(state, task.app, state.resolve_task_spec(task)):
                    yield task
