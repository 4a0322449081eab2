"""Node pool scale-down: decide which nodes can be removed without losing data, capacity or quorum.

Does no I/O.
"""

from collections.abc import Collection, Iterable, Mapping

from msgspec.structs import replace

from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.commands import PlaceTasks, RemoveNode, SetMaintenance
from consensus.log.entry import CommandId
from consensus.model.node import Node, NodeStatus
from consensus.model.volume_group import Mirror, VolumeGroup
from consensus.queries.nodes.drain import count_serving_replicas, is_held
from consensus.queries.nodes.volume_drain_blockers import list_last_copy_blockers, moves_on_drain
from consensus.queries.volumes.data_transfers import list_sites_on_node
from consensus.queries.volumes.host_path_homes import list_paths_used_on
from consensus.queries.volumes.update_snapshots import is_volume_in_use
from consensus.queries.volumes.volume_groups import merge_policies
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.cluster_snapshot import build_scheduler_snapshot, list_pending_tasks
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.place import place_tasks
from hivemind.orchestrator.volumes.group_planning import CoMountedVolumesCache
from hivemind.orchestrator.volumes.handovers import (
    explain_min_available_block,
    list_handover_target_nodes,
    list_nodes_for_additional_copy,
)
from runtime.registry.maintenance_plan import list_images_only_on_node

MAX_CPU_UTILISATION = 0.8
"""The maximum CPU utilisation that the remaining nodes may have after a removal, based on current usage.

This check is needed because containers that reserve no CPU fit anywhere.
"""


def describe_data_at_risk(
    state: State, node_id: str, leaving: Collection[str] = (), moving: Collection[str] = ()
) -> str:
    """Describe the data that would be lost with a node's disk, or return "" if there is none.

    This also works for a node that has left. `leaving` lists the IDs of nodes that are removed before it. `moving`
    lists the volumes that its drain moves elsewhere.
    """
    if volumes := describe_volumes_at_risk(state, node_id, moving):
        return volumes
    return next(
        (f"it has the only copy of image {row.name}" for row, _ in list_images_only_on_node(state, node_id, leaving)),
        "",
    )


def describe_volumes_at_risk(state: State, node_id: str, moving: Collection[str] = ()) -> str:
    """Describe the volume data that would be lost with a node's disk, or return "" if there is none.

    Images are ignored, because a node hands them over to other nodes when it leaves.
    """
    bound = {name for name, each in state.volumes.items() if each.is_bound and each.node_id == node_id}
    # The volume of a global app has data on each node.
    copies = (copy for copy in state.live_copies.values() if copy.node_id == node_id and copy.status == "present")
    automatic = {
        name for name in bound if state.volumes[name].is_automatic_snapshot and not is_volume_in_use(state, name)
    }
    volumes = sorted((bound | {copy.volume for copy in copies}).difference(automatic, moving))
    if volumes:
        return f"it has the data of volume {', '.join(volumes[:3])}"
    for hold in list_last_copy_blockers(state, node_id):
        return f"it has a replica of volume {hold.volume}, whose writer is lost"
    kept = sorted(key for key, copy in state.kept_copies.items() if copy.node_id == node_id)
    return f"it has kept copy {', '.join(kept[:3])}" if kept else ""


def explain_why_node_is_kept(state: State, node: Node, leaving: Collection[str]) -> str:
    """Return why a node must not be removed, such as maintenance or data loss, or "" if it may be.

    `leaving` lists the IDs of nodes that are removed before it.
    """
    if node.maintenance and not node.draining:
        return "its node is in maintenance"
    if paths := list_paths_used_on(state, node.id):
        return f"it has the files of host path {', '.join(paths[:3])}"
    if sites := list_sites_on_node(state, node.id):
        return f"it runs PHP site {', '.join(sites[:3])}, which may have files outside its volumes"
    groups = _list_node_volume_groups(state, node.id)
    moving = [
        name for group in groups if group.writer == node.id and moves_on_drain(state, group) for name in group.keys
    ]
    if data := describe_data_at_risk(state, node.id, leaving, moving):
        return data
    return next(filter(None, (_explain_volume_group_needs_node(state, group, leaving) for group in groups)), "")


def _list_node_volume_groups(state: State, node_id: str) -> list[VolumeGroup]:
    """Return the volume groups for which the node is the writer or a mirror."""
    return [group for _, group in sorted(state.volume_groups.items()) if node_id in (group.writer, *group.mirror_ids)]


def _explain_volume_group_needs_node(state: State, group: VolumeGroup, leaving: Collection[str]) -> str:
    """Return why a volume group (volumes replicated together) cannot lose a node, or "" if it can.

    The group can lose a node if all its replicas are up to date, and another node is free to hold a replica.
    """
    name, members = group.volumes[0], (group.writer, *group.mirror_ids)
    is_complete = all(mirror.current for mirror in group.mirrors) and all(
        _is_node_ready_and_not_draining(state, each) for each in members
    )
    if not is_complete or group.handover or group.failover or any(each in leaving for each in members):
        return f"the replicas of volume {name} are incomplete, or are being moved"
    if all(
        node.id in leaving
        for node in list_nodes_for_additional_copy(
            state, group, CoMountedVolumesCache(state).make_host_evaluator(group.volumes)
        )
    ):
        return f"no other node can take its replica of volume {name}"
    return ""


def has_running_jobs(state: State, node_id: str) -> bool:
    """Return whether the node is running a job or a pipeline, which would have to start over."""
    return any(task.run and not task.is_finished_job_attempt for task in state.list_node_tasks(node_id)) or any(
        run.node_id == node_id and not run.status.ended for run in state.pipeline_runs.values()
    )


def _is_node_ready_and_not_draining(state: State, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and node.status is NodeStatus.READY and not node.draining


def keeps_raft_majority(state: State, voters: Collection[str], leaving: Collection[str]) -> bool:
    """Return whether the ready voters that remain are still a majority.

    If the cluster has only one Raft voter, that voter hands over its role before it leaves, so any other ready node is
    enough.
    """
    stay = [voter for voter in voters if voter not in leaving and _is_node_ready_and_not_draining(state, voter)]
    if len(voters) <= 1:
        return any(_is_node_ready_and_not_draining(state, node_id) for node_id in state.nodes if node_id not in leaving)
    return 2 * len(stay) > len(voters)


class ScaleDownSimulation:
    """A simulation of the cluster after some nodes are removed and their tasks are rescheduled.

    `cpu_use` is each node's CPU utilisation as a fraction, by node ID.
    """

    def __init__(self, state: State, cpu_use: Mapping[str, float], now_s: float) -> None:
        self._state = state
        self._now_s = now_s
        self._cache = ReservedResourcesCache()
        self._used_cores = sum(_get_cpu_cores(state, node_id) * use for node_id, use in cpu_use.items())
        self.leaving: list[str] = []
        # Drains that are already in progress get the free capacity first.
        self.is_full = not all(self.try_remove_node(node.id) for node in _list_nodes_by_id(state) if node.draining)

    def try_remove_node(self, node_id: str) -> bool:
        """Remove the node from the simulation if its tasks fit on the other nodes. Return whether they do."""
        draft = Draft(
            self._state, index=0, time_s=self._now_s, command_id=CommandId("node pools", len(self.leaving) + 1)
        )
        if _is_drain_blocked(draft, node_id) or not _simulate_volume_moves(draft, node_id):
            return False
        waiting = frozenset(self._state.unplaced_task_ids)
        apply_command(draft, RemoveNode(node_id=node_id, force=True))
        ready = [node for node in draft.state.nodes.values() if node.status is NodeStatus.READY]
        if not ready or self._used_cores > MAX_CPU_UTILISATION * sum(node.facts.cpu_cores for node in ready):
            return False
        moved = [wish for task, wish in list_pending_tasks(draft.state) if task.id not in waiting]
        if moved:
            placements = place_tasks(
                build_scheduler_snapshot(draft.state, moved, NodeLoadAndCoordinates(), self._cache), moved
            )
            if any(placement.node_id is None for placement in placements):
                return False
            apply_command(draft, PlaceTasks(placements))
        self._state = draft.state
        self.leaving.append(node_id)
        return True


def _is_drain_blocked(draft: Draft, node_id: str) -> bool:
    """Return whether an app's `min_available` would keep a task from being drained off the node."""
    apply_command(draft, SetMaintenance(node_id=node_id, enable=True, drain=True))
    state = draft.state
    for task in state.list_node_tasks(node_id):
        app = state.apps.get(task.app)
        if (
            app is not None
            and app.spec.min_available is not None
            and is_held(state, app, task, count_serving_replicas(state, app))
        ):
            return True
    return False


def _simulate_volume_moves(draft: Draft, node_id: str) -> bool:
    """Simulate moving the node's writer and mirror roles to other nodes.

    Return whether every role finds a node.
    """
    for group in _list_node_volume_groups(draft.state, node_id):
        state = draft.state
        hosts, writer = CoMountedVolumesCache(state).make_host_evaluator(group.volumes), group.writer
        if writer == node_id:
            targets = list_handover_target_nodes(state, group, hosts)
            if not targets or explain_min_available_block(state, group):
                return False
            writer = targets[0]
            for name in group.volumes:
                draft.put(replace(state.volumes[name], node_id=writer))
        free = (node.id for node in list_nodes_for_additional_copy(state, group, hosts))
        wanted = merge_policies(state, group.volumes).copies - 1
        mirrors = [each for each in (*group.mirror_ids, *free) if each not in (node_id, writer)][:wanted]
        if len(mirrors) < wanted:
            return False
        draft.put_volume_group(replace(group, writer=writer, mirrors=tuple(map(Mirror, mirrors))))
    return True


def _list_nodes_by_id(state: State) -> Iterable[Node]:
    return (node for _, node in sorted(state.nodes.items()))


def _get_cpu_cores(state: State, node_id: str) -> float:
    node = state.nodes.get(node_id)
    return 0.0 if node is None else node.facts.cpu_cores
