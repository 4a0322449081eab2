"""Startup order of apps: an app's first replicas are placed only once the apps that it depends on are up."""

from consensus.model.task_wait_reasons import AwaitsApps
from consensus.queries.apps.dependencies import list_unmet_dependencies
from consensus.store.state import State


def map_awaited_dependencies(state: State) -> dict[tuple[str, int], AwaitsApps]:
    """Return the dependencies that unplaced replicas are waiting for, by (app, revision).

    Replicas of a revision that is not in the result may be placed.
    """
    revisions = {(task.app, task.revision) for task in map(state.tasks.__getitem__, state.unplaced_task_ids)}
    return {key: AwaitsApps(tuple(awaited)) for key in revisions if (awaited := list_unmet_dependencies(state, *key))}
