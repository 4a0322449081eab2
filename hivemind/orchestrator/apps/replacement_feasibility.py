"""Checks whether a replica's replacement could be scheduled at all, before the replica is stopped for it."""

from collections.abc import Iterable

from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.node import HostPort
from consensus.model.task import Task
from consensus.queries.backups.restores import is_held
from consensus.store.state import State
from hivemind.orchestrator.apps.desired_replica_sets import ReplicaSet, is_up_to_date, list_replica_sets
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.cluster_snapshot import attach_scheduling_requirements, build_scheduler_snapshot
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.place import place_tasks
from hivemind.orchestrator.scheduler.task_requirements import TaskRequirements


def map_irreplaceable_tasks(state: State, app: App, replica_set: ReplicaSet, tasks: Iterable[Task]) -> dict[str, str]:
    """Return the serving `tasks` that must stay because no node would accept their replacement, with the reason.

    The result is keyed by task id. Capacity, ports and devices are ignored, because stopping the task may free them.
    Drains and restarts have their own limits.
    """
    successors = []
    for task in filter(state.serves, tasks):
        revision = replica_set.revisions[task.slot]
        is_placed = any(
            other.node_id and is_up_to_date(state, other, revision) for other in replica_set.slots[task.slot]
        )
        if (app.rollout or task.revision != revision) and not is_placed:
            successors.append(replace(task, revision=revision, node_id=None))
    return _map_unplaceable_replacements(state, successors)


def explain_stop_all_blocker(state: State, app: App) -> str:
    """Return why a deployment that stops all replicas first must leave them serving, or "" if it need not."""
    deployment = state.find_active_deployment(app)
    if deployment is None or not (deployment.is_stopping_all and deployment.replicas and app.spec.replicas):
        return ""
    if state.is_namespace_suspended(app.spec.namespace) or is_held(state, app.spec):
        return ""
    serving = filter(state.serves, state.list_app_tasks(app.name))
    successors = [replace(task, revision=deployment.new_revision, node_id=None) for task in serving]
    reasons = _map_unplaceable_replacements(state, successors)
    return min(reasons.values(), default="") if len(reasons) == len(successors) else ""


def _map_unplaceable_replacements(state: State, successors: list[Task]) -> dict[str, str]:
    if not successors:
        return {}
    wishes = [
        replace(wish, demand=_ignore_freeable_resources(wish.demand))
        for _, wish in attach_scheduling_requirements(state, successors)
    ]
    decisions = place_tasks(
        build_scheduler_snapshot(state, wishes, NodeLoadAndCoordinates(), ReservedResourcesCache()), wishes
    )
    return {each.task_id: each.message for each in decisions if each.node_id is None}


def _ignore_freeable_resources(demand: TaskRequirements) -> TaskRequirements:
    ports = frozenset[HostPort]()
    return replace(
        demand.assume_unchecked_paths_exist(), cpu=0.0, memory_bytes=0, bound_ports=ports, host_ports=ports, devices=()
    )


def explain_irreplaceable_replicas(state: State, app: App) -> str:
    """Return why the app's outdated replicas must keep serving, or "" if their replacements could start."""
    for each in list_replica_sets(state, app):
        old = (
            task
            for slot, tasks in each.slots.items()
            for task in tasks
            if not is_up_to_date(state, task, each.revisions[slot])
        )
        if reasons := map_irreplaceable_tasks(state, app, each, old):
            return min(reasons.values())
    return ""
