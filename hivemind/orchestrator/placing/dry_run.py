"""Dry runs of deploys: applies a command to a scratch copy of the state, and simulates the placement."""

from msgspec import Struct
from msgspec.structs import replace

from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.commands import (
    AllowHostPathFailover,
    DeleteApp,
    DeployApp,
    Placement,
    PlaceTasks,
    RemoveTasks,
    RescheduleTasks,
)
from consensus.log.entry import CommandId
from consensus.model.app_spec import AppSpec
from consensus.model.node import NodeStatus
from consensus.outcomes import Deployed, Refusal, conflict
from consensus.queries.namespace_authorization import WORKLOADS, make_namespace_lookup
from consensus.queries.volumes.host_path_homes import map_pinned_paths
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from hivemind.orchestrator.apps import global_apps, replicas
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.cluster_snapshot import build_scheduler_snapshot, list_pending_tasks
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.place import ExplainedPlacement, place_with_explanations


class DryRun(Struct, frozen=True):
    """A dry run's placement of each replica, in slot order, and the ids of the tasks that it would preempt."""

    replicas: list[ExplainedPlacement]
    preempted: list[str]


def dry_run(
    state: State,
    spec: AppSpec,
    node_metrics: NodeLoadAndCoordinates,
    now_s: float,
    *,
    reach: frozenset[str] | None = None,
    updates: bool = False,
) -> Refusal | DryRun:
    """Simulate deploying a spec and placing its replicas, without changing the cluster.

    Args:
        reach: the namespaces whose rows the result may name, or None for all.
        updates: whether this updates an existing app of the same name. The result then shows the final placement.
    """
    draft = Draft(state, index=0, time_s=now_s, command_id=CommandId("dry-run", 1))
    draft.reach = reach
    if updates:
        _remove_existing_app(draft, spec)
    outcome = apply_command(draft, DeployApp(spec))
    if not isinstance(outcome, Deployed):
        return outcome if isinstance(outcome, Refusal) else conflict(f"unexpected outcome of a deploy: {outcome}")
    name = outcome.name
    for command in global_apps.plan_global_app_nodes(draft.state, [name]):
        apply_command(draft, command)
    while missing := replicas.plan(draft.state, [name]):
        for step in missing:
            apply_command(draft, step)
    after = draft.state
    tasks = [
        replace(pending, demand=pending.demand.assume_unchecked_paths_exist())
        for _, pending in list_pending_tasks(after)
    ]
    explained = place_with_explanations(
        build_scheduler_snapshot(after, tasks, node_metrics, ReservedResourcesCache()), tasks
    )
    by_task = {one.placement.task_id: one for one in explained}
    apply_command(draft, PlaceTasks([one.placement for one in explained]))
    preempted = [
        task_id
        for found in placement.plan(draft.state, node_metrics)
        if isinstance(found, RemoveTasks)
        for task_id in found.task_ids
    ]
    # Replicas of a deleted app of this name may still be stopping.
    return DryRun([by_task[task.id] for task in after.list_app_tasks(name) if task.id in by_task], preempted)


def simulate_replica_placement(draft: Draft, spec: AppSpec) -> list[Placement]:
    """Deploy a spec to the draft, and return each replica's placement, or an empty list if the spec is refused."""
    _remove_existing_app(draft, spec)
    if not isinstance(outcome := apply_command(draft, DeployApp(spec)), Deployed):
        return []
    # As in a failover, host paths on a lost node only delay the replicas.
    for task_id in outcome.task_ids:
        for node_id in map_pinned_paths(draft.state, draft.state.tasks[task_id]).values():
            apply_command(draft, AllowHostPathFailover(node_id, [task_id]))
    state = draft.state
    tasks = [
        replace(each, demand=each.demand.assume_unchecked_paths_exist())
        for task, each in list_pending_tasks(state)
        if task.app == outcome.name
    ]
    explained = place_with_explanations(
        build_scheduler_snapshot(state, tasks, NodeLoadAndCoordinates(), ReservedResourcesCache()), tasks
    )
    apply_command(draft, PlaceTasks([one.placement for one in explained]))
    placed = map(draft.state.tasks.__getitem__, outcome.task_ids)
    return [Placement(task.id, task.node_id, task.placement_message) for task in placed]


def _remove_existing_app(draft: Draft, spec: AppSpec) -> None:
    """Remove the app named like `spec` and its tasks from the draft. Its volumes stay on their nodes."""
    name = find_or_make_row_key(make_namespace_lookup(draft.state, *WORKLOADS), spec.namespace, spec.name)
    if name in draft.state.apps:
        apply_command(draft, DeleteApp(name))
        for task in draft.state.list_app_tasks(name):
            draft.delete_task(task)


def explain_stuck_apps_if_node_lost(state: State, node_id: str) -> dict[str, str]:
    """Return, by app, why replicas could not be rescheduled if this node were lost. Volume data is ignored."""
    draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("dry-run", 1))
    draft.put_node(replace(state.nodes[node_id], status=NodeStatus.LOST))
    moving = [task for task in state.list_node_tasks(node_id) if task.wanted and not task.run and not task.bound_to]
    apply_command(draft, RescheduleTasks([task.id for task in moving if not task.has_completed]))
    apply_command(draft, AllowHostPathFailover(node_id, sorted(draft.state.unplaced_task_ids)))
    after = draft.state
    tasks = [
        replace(each, demand=each.demand.assume_unchecked_paths_exist())
        for task, each in list_pending_tasks(after)
        if task.id not in state.tasks
    ]
    placements = (
        one.placement
        for one in place_with_explanations(
            build_scheduler_snapshot(after, tasks, NodeLoadAndCoordinates(), ReservedResourcesCache()), tasks
        )
    )
    return {after.tasks[each.task_id].app: each.message for each in placements if each.node_id is None}
