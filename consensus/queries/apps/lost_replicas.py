"""Queries about replicas on lost nodes. They may still be running, so they are kept until a successor serves."""

from collections.abc import Collection

from consensus.log.feature_levels import AWAITED_REPLICAS
from consensus.model.app_spec import AppSpec
from consensus.model.node import NodeStatus
from consensus.model.task import Task
from consensus.store.state import State

GRACE_S = 300.0
"""The default `reschedule_after` for replicas of global apps, and for replicas whose data is on the lost node.

Kubernetes waits equally long for a node (`default-unreachable-toleration-seconds`).
"""


def get_data_wait_s(spec: AppSpec) -> float:
    """Return how long a replica without `keep_lost` waits for a lost node that has its data."""
    return GRACE_S if spec.reschedule_after is None else spec.reschedule_after_s


def is_on_lost_node(state: State, task: Task) -> bool:
    node = state.nodes.get(task.node_id or "")
    return node is not None and node.status is NodeStatus.LOST


def is_stuck_on_unusable_node(state: State, task: Task) -> bool:
    """Return whether a task should run but is not serving, on a node that cannot start containers."""
    node = state.nodes.get(task.node_id or "")
    return node is not None and node.evacuated and task.wanted and not (state.serves(task) or task.status.final)


def omit_superseded_replicas(state: State, tasks: Collection[Task]) -> list[Task]:
    """Return `tasks` without the replicas on lost nodes whose successor is also listed, so each counts once."""
    lost = {task.id for task in tasks if is_on_lost_node(state, task)}
    if not lost:
        return list(tasks)
    taken = {(task.app, task.slot, task.revision) for task in tasks if task.wanted and task.id not in lost}
    return [task for task in tasks if task.id not in lost or (task.app, task.slot, task.revision) not in taken]


def list_superseded_replicas(state: State, tasks: Collection[Task]) -> list[Task]:
    """Return the `tasks` on lost nodes that already have a successor, and are kept only until it serves."""
    if state.feature_level < AWAITED_REPLICAS:
        return []
    replicas = [task for app in {task.app for task in tasks} for task in state.list_app_tasks(app) if not task.run]
    succeeded = {task.id for task in replicas} - {task.id for task in omit_superseded_replicas(state, replicas)}
    return sorted((task for task in tasks if task.id in succeeded), key=lambda task: task.id)
