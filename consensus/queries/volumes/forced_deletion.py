"""Finds the tasks that the forced deletion of a volume stops."""

from consensus.log.feature_levels import STOPPED_VOLUME_USERS
from consensus.model.task import Task
from consensus.store.state import State


def list_tasks_stopped_by_deletion(state: State, volume: str) -> list[Task]:
    """Return the tasks whose containers may still write to `volume`, and are not stopping yet.

    Finished tasks stay, so that they do not run again. A task without a node has mounted nothing yet. Only a local
    volume's data is deleted, so the users of other types keep working.
    """
    row = state.volumes.get(volume)
    if state.feature_level < STOPPED_VOLUME_USERS or row is None or row.type != "local":
        return []
    return [
        task
        for task in state.list_tasks_mounting_volume(volume)
        if task.wanted and task.node_id is not None and not (task.status.final or task.is_finished_job_attempt)
    ]
