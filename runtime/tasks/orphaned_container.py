"""Identifies containers whose tasks the cluster no longer knows, for example after the node was unreachable."""

from consensus.model.task import Task
from runtime import labels
from runtime.engine.base import ContainerState
from runtime.logs.removed_container import FormerContainer


def identify_former_container(task_id: str, container: ContainerState) -> FormerContainer | None:
    """Reconstruct an unknown task from its container's labels, without the namespace. Return None if impossible."""
    app, node_id = container.labels.get(labels.APP), container.labels.get(labels.NODE)
    slot = labels.get_parent_task_id(task_id).split(".")[-2:-1]
    if not app or not slot or not slot[0].isdecimal():
        return None
    created_at_s = container.created_at_s
    task = Task(
        id=task_id, app=app, slot=int(slot[0]), revision=0, generation=0, created_at_s=created_at_s, node_id=node_id
    )
    return FormerContainer(task=task, namespace="")
