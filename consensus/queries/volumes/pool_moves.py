"""Decides which first starts and rollouts wait for a volume to move into the node's btrfs storage pool.

A new app starts only once its volumes are in their final location. During a rollout, the move stops the app's replicas,
and their successors get the new revision, so the move and the update share one restart. Other replicas never wait for
the copy, which may take hours.
"""

from collections.abc import Iterable

from consensus.model.app import App
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.task import Task
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.volume_groups import (
    awaits_pool_move,
    find_comounted_volumes,
    find_initializing_replica,
    find_volume_blocking_start,
    find_volume_group,
)
from consensus.store.state import State


def map_tasks_awaiting_volume_moves(state: State, tasks: Iterable[Task]) -> dict[str, str]:
    """Map the id of each task that cannot be scheduled until a move ends to the volume being moved."""
    found = {
        task.id: find_volume_blocking_start(state, task) or _find_volume_awaiting_pool(state, task) for task in tasks
    }
    return {task_id: volume for task_id, volume in found.items() if volume}


def _find_volume_awaiting_pool(state: State, task: Task) -> str:
    """Return a volume whose upcoming move would stop the task right after its first start, or ""."""
    mounts = state.resolve_task_spec(task).all_volume_mounts if state.volume_policies else ()
    if not mounts:
        return ""
    app, names = state.apps.get(task.app), [mount.name for mount in mounts]
    if app is not None and not task.run and not _is_first_start(state, app, task):
        deployment = _find_unstarted_rollout(state, app)
        is_new = deployment is not None and task.revision in deployment.new_revisions
        return _find_move_for_rollout(state, deployment, names) if deployment is not None and is_new else ""
    # The move stops all users of a volume group, including those that mount only its other volumes.
    together = sorted({each for name in names for each in find_comounted_volumes(state, name)})
    for name in (each for each in together if awaits_pool_move(state, each)):
        group = find_volume_group(state, name)
        is_older = group is not None and _move_began_before(group, task.created_at_s)
        is_in_use = any(
            user.node_id and not user.is_finished_job_attempt for user in state.list_tasks_mounting_volume(name)
        )
        # A move never stops a job run, so a run waits only if that delays nothing else.
        if not ((is_older or is_in_use) if task.run else (is_older and is_in_use)):
            return name
    return ""


def _is_first_start(state: State, app: App, task: Task) -> bool:
    if not app.spec.is_global:
        return task.created_at_s == app.created_at_s
    # The leader creates these replicas after their app.
    return app.generation == 1 and not app.rollout and not any(each.node_id for each in state.list_app_tasks(app.name))


def app_awaits_pool_move(state: State, app: App) -> bool:
    """Return whether the app's rollout or first start is waiting for a move, which suspends its deadline."""
    unplaced = (task for task in state.list_app_tasks(app.name) if task.wanted and task.node_id is None)
    return rollout_awaits_move(state, app) or any(_find_volume_awaiting_pool(state, task) for task in unplaced)


def rollout_awaits_move(state: State, app: App) -> bool:
    """Return whether the app's rollout is waiting for a move.

    A move that was already in progress when the rollout began may take hours, so the rollout does not wait for it.
    """
    deployment = _find_unstarted_rollout(state, app)
    return deployment is not None and bool(
        _find_move_for_rollout(state, deployment, _list_current_and_rollout_volumes(state, app))
    )


def _find_move_for_rollout(state: State, deployment: Deployment, volumes: Iterable[str]) -> str:
    for name in sorted(volumes):
        group = find_volume_group(state, name)
        # The move may wait for a replica that never becomes ready, and that this rollout is meant to repair.
        if group is not None and (
            _move_began_before(group, deployment.created_at_s) or find_initializing_replica(state, group)
        ):
            continue
        if awaits_pool_move(state, name):
            return name
    return ""


def _move_began_before(group: VolumeGroup, at_s: float) -> bool:
    return group.handover is not None and group.handover.since_s < at_s


def find_move_failed_at_s(state: State, app: App) -> float:
    """Return the Unix time at which the move that the app was waiting for was abandoned, or 0 if there is none."""
    if _find_unstarted_rollout(state, app) is None:
        return 0.0
    setbacks = (
        group.setback
        for name in _list_current_and_rollout_volumes(state, app)
        if (group := find_volume_group(state, name))
    )
    return max((each.at_s for each in setbacks if each is not None and each.reason == "pool"), default=0.0)


def _find_unstarted_rollout(state: State, app: App) -> Deployment | None:
    """Return the app's rollout if none of its new replicas has been scheduled yet, otherwise None.

    Only such a rollout waits for a move, so a move that keeps failing delays a rollout only once.
    """
    deployment = state.find_active_deployment(app) if state.volume_policies else None
    if deployment is None or deployment.status is not DeploymentStatus.IN_PROGRESS:
        return None
    new = (task for task in state.list_app_tasks(app.name) if task.revision in deployment.new_revisions)
    return None if any(task.node_id is not None or task.is_unschedulable for task in new) else deployment


def _list_current_and_rollout_volumes(state: State, app: App) -> set[str]:
    """Return the volumes of the app's replicas, and those that its rollout adds."""
    specs = [state.resolve_task_spec(task) for task in state.list_app_tasks(app.name)]
    if (deployment := state.find_active_deployment(app)) is not None:
        specs.append(state.specs[app.name, deployment.new_revision])
    return {mount.name for spec in specs for mount in spec.all_volume_mounts}
