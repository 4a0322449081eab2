"""Replaces the tasks of lost and removed nodes by new ones."""

from __future__ import annotations

from consensus.commands import RescheduleTasks
from consensus.model.node import Node, NodeStatus
from consensus.queries.volume_groups import list_task_groups
from consensus.queries.writers import waits_for_node
from consensus.store.state import State
from hivemind.orchestrator import mass_loss
from hivemind.orchestrator.batches import batched
from runtime.supervision.containment import contained


def _waits(state: State, node: Node | None, task_id: str, wall_s: float) -> bool:
    """Whether the task waits for its node: for `reschedule_after`, or, if it must not run twice, until the node returns
    or is removed."""
    task = state.tasks[task_id]
    if waits_for_node(state, task):
        return True
    app = state.apps.get(task.app)
    if node is None or node.status is not NodeStatus.LOST or not task.wanted or app is None:
        return False
    if any(group.fence == "armed" and group.failover is None for group in list_task_groups(state, task)):
        # No successor can start before the lease has ended. If only the daemon was killed, it is back by then.
        return True
    # The successor of a one-shot that has completed would do its work again.
    return task.has_completed or wall_s - node.status_since_s < app.spec.reschedule_after_s


def awaits_nodes(state: State) -> bool:
    """Whether a lost node has tasks, which may have to be replaced after some time."""
    return any(node.status is NodeStatus.LOST and state.task_ids_by_node.get(node.id) for node in state.nodes.values())


def plan(state: State, wall_s: float) -> list[RescheduleTasks]:
    """Replace the tasks that do not wait for their node. `wall_s` is Unix time.

    After a mass loss all tasks wait: the other nodes would have no room for them, and the lost ones may come back.
    """
    if mass_loss.pauses_rescheduling(state):
        return []
    stranded: list[str] = []
    for node_id, task_ids in state.task_ids_by_node.items():
        node = state.nodes.get(node_id)
        if node is None or not node.holds_tasks:
            for task_id in task_ids:
                with contained(f"container {task_id}"):
                    if not _waits(state, node, task_id, wall_s):
                        stranded.append(task_id)
    return [RescheduleTasks(batch) for batch in batched(sorted(stranded))]
