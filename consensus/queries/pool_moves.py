"""Rollouts that share their restart with a move into the storage pool.

The move stops the app's replicas, and their successors have the new revision. So the rollout only has to wait.
"""

from __future__ import annotations

from consensus.model.app import App
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.queries.volume_groups import awaits_pool_move, find_group
from consensus.store.state import State


def rollout_awaits_move(state: State, app: App) -> bool:
    """Return whether the app's rollout waits. A move that was already under way may take hours, and delays none."""
    if (deployment := _find_unstarted(state, app)) is None:
        return False
    for name in _list_volumes(state, app):
        group = find_group(state, name)
        is_older = group is not None and group.handover is not None and group.handover.since_s < deployment.created_at_s
        if not is_older and awaits_pool_move(state, name):
            return True
    return False


def find_move_failed_at_s(state: State, app: App) -> float:
    """Return when the move that the rollout has waited for was given up, in Unix seconds; 0 if there is none."""
    if _find_unstarted(state, app) is None:
        return 0.0
    setbacks = (group.setback for name in _list_volumes(state, app) if (group := find_group(state, name)))
    return max((each.at_s for each in setbacks if each is not None and each.reason == "pool"), default=0.0)


def _find_unstarted(state: State, app: App) -> Deployment | None:
    """Return the rollout until a new replica is scheduled. A move that keeps failing thus delays it only once."""
    deployment = state.find_deployment(app) if state.volume_policies and app.spec.all_volumes else None
    if deployment is None or deployment.status is not DeploymentStatus.IN_PROGRESS:
        return None
    new = (task for task in state.list_app_tasks(app.name) if task.revision in deployment.new_revisions)
    return None if any(task.node_id is not None or task.lacks_place for task in new) else deployment


def _list_volumes(state: State, app: App) -> set[str]:
    tasks = state.list_app_tasks(app.name)
    return {mount.name for task in tasks for mount in state.resolve_spec(task).all_volumes}
