"""Explains stranded tasks, whose volume data is on a node that cannot run them, and suggests remedies."""

from collections.abc import Sequence

from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.deployment import Deployment
from consensus.model.mounts import normalize_path
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.queries.backups.lost_data import (
    is_failover_expected,
    is_move_advised,
    list_ways_to_continue,
    suggest_move_with_apps_stopped,
    suggest_path_recovery,
)
from consensus.queries.nodes.volume_drain_blockers import describe_move_off_draining_node, moves_on_drain
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.host_path_homes import map_pinned_paths, suggest_path_move
from consensus.queries.volumes.host_path_moves import list_volumes_blocking_move
from consensus.queries.volumes.volume_groups import find_volume_group, is_in_pool
from consensus.store.state import State


def list_stranded_volumes(state: State, task: Task) -> list[Volume]:
    """Return the task's volumes on the first node that cannot accept the task now. Empty if it is not stranded."""
    names = sorted({mount.name for mount in state.resolve_task_spec(task).all_volume_mounts})
    volumes = (volume for name in names if (volume := state.volumes.get(name)) is not None and volume.is_bound)
    stranded = [
        volume for volume in volumes if volume.node_id is not None and not _accepts_task(state, volume.node_id, task)
    ]
    return [volume for volume in stranded if volume.node_id == stranded[0].node_id]


def is_stranded(state: State, task: Task) -> bool:
    """Return whether the task's volumes or host paths are on a node that cannot accept it now."""
    homes = map_pinned_paths(state, task).values()
    return bool(list_stranded_volumes(state, task)) or not all(_accepts_task(state, each, task) for each in homes)


def explain_stranded_successor(state: State, app: App, deployment: Deployment) -> str:
    """Explain why the data of an old replica keeps its successor from starting, or return "" if none does.

    If old replicas stop first, such a replica keeps serving, so no new replica exists to report the reason.
    """
    old = (task for task in state.list_app_tasks(app.name) if task.revision not in deployment.new_revisions)
    successors = (replace(task, revision=deployment.new_revision, node_id=None) for task in old if state.serves(task))
    return next(filter(None, (explain_stranded_task(state, task) for task in successors)), "")


def explain_stranded_task(state: State, task: Task) -> str:
    """Explain where the task's data is, why it cannot run there, and which commands help. Return "" if it can run."""
    volumes = list_stranded_volumes(state, task)
    pins = map_pinned_paths(state, task)
    node_id = (
        volumes[0].node_id
        if volumes
        else next((each for each in pins.values() if not _accepts_task(state, each, task)), None)
    )
    if node_id is None:
        return ""
    paths = [path for path, each in pins.items() if each == node_id]
    is_lost, stack = is_node_lost_or_removed(state, node_id), state.resolve_task_spec(task).namespace
    recovery = suggest_path_recovery(state, stack, paths) if is_lost else ""
    moved_paths = [] if recovery else paths
    move = suggest_move_with_apps_stopped(state, moved_paths, suggest_path_move(*paths, apps="any other apps"))
    path_advice = recovery or move or suggest_path_move(*paths)
    if not volumes:
        return _explain_stranded_paths(state.nodes[node_id], paths, path_advice)
    node = state.nodes.get(node_id)
    names = ", ".join(strip_namespace(volume.name) for volume in volumes)
    place = f"the data of volume{'s' * (len(volumes) > 1)} {names} is on node {node_id}"
    activate = f"`hivemind node activate {node_id}`"
    is_inactive = node is not None and (node.draining or node.maintenance)
    if is_node_lost_or_removed(state, node_id) and is_failover_expected(state, volumes[0]):
        return f"{place}, which is down: a replica on another node is about to take over"
    if node is None or node.status is NodeStatus.LEFT:
        cause, ways = (
            "has left the cluster",
            ["let that machine join again", *_list_options_without_node(state, volumes, moved_paths)],
        )
    elif node.status is NodeStatus.LOST:
        start = f"start that machine and run {activate}" if is_inactive else "start that machine"
        cause, ways = "is down", [start, *_list_options_without_node(state, volumes, moved_paths)]
    elif node.status is not NodeStatus.READY:
        cause, ways = f"is {node.status}", [f"when it is ready, run {activate}" if is_inactive else "wait for it"]
    elif is_inactive:
        cause = "is drained" if node.draining else "is in maintenance"
        ways = [f"keep using that node with {activate}", _suggest_volume_move(state, task, volumes)]
        group = find_volume_group(state, volumes[0].name)
        if node.draining and group is not None and moves_on_drain(state, group):
            # The drain already moves the data, and what blocks that move would usually block a manual one too.
            ways[1] = f"wait for the drain ({describe_move_off_draining_node(state, group).message})"
    else:
        cause = f"cannot start containers ({node.obstacle and node.obstacle.message})"
        ways = [f"repair that machine, whose state `hivemind node info {node_id}` shows"]
    also = f". The files of host path {', '.join(paths)} are there too: to move, {path_advice}"
    return f"{place}, which {cause}: {', or '.join(filter(None, ways))}{also if paths else ''}"


def _explain_stranded_paths(node: Node, paths: Sequence[str], advice: str) -> str:
    activate = f"run `hivemind node activate {node.id}`"
    is_inactive = node.draining or node.maintenance
    if node.status is NodeStatus.LOST:
        cause, way = "is down", f"start that machine and {activate}" if is_inactive else "start that machine"
    elif node.status is not NodeStatus.READY:
        cause, way = f"is {node.status}", f"when it is ready, {activate}" if is_inactive else "wait for it"
    elif is_inactive:
        cause, way = "is drained" if node.draining else "is in maintenance", activate
    else:
        cause, way = f"cannot start containers ({node.obstacle and node.obstacle.message})", "repair that machine"
    place = f"the files of host path {', '.join(paths)} are on node {node.id}"
    return f"{place}, which {cause}: {way}, or {advice}"


def _list_options_without_node(state: State, volumes: Sequence[Volume], moved_paths: Sequence[str]) -> list[str]:
    """Return the options for continuing without the volumes' node, which must help all of them.

    They omit the anonymous volumes that are part of the advice to move a hostpath volume or `moved_paths`.
    """
    paths = [*moved_paths, *(normalize_path(each.path or "") for each in volumes if is_move_advised(state, each))]
    covered = {volume.name for _, volume in list_volumes_blocking_move(state, paths)}
    ways = [list(list_ways_to_continue(state, volume)) for volume in volumes if volume.name not in covered]
    return ways[0] if len(ways) == 1 else [", and ".join(dict.fromkeys(each[0] for each in ways))]


def _accepts_task(state: State, node_id: str, task: Task) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and (node.accepts_bound_tasks if task.bound_to else node.schedulable)


def _suggest_volume_move(state: State, task: Task, volumes: Sequence[Volume]) -> str:
    commands = [
        f"`hivemind volume move {strip_namespace(volume.name)} NODE -n {volume.namespace}`" for volume in volumes
    ]
    if all(is_in_pool(state, volume.name) for volume in volumes):
        # Pooled volumes move together, and while their apps keep running.
        return f"move the data to another node with {commands[0]}"
    return _suggest_steps_with_apps_stopped(state, [task.app], volumes, "move the data to another node", commands)


def _suggest_steps_with_apps_stopped(
    state: State, apps: Sequence[str], volumes: Sequence[Volume], goal: str, commands: Sequence[str]
) -> str:
    """Return advice to stop the apps, run `commands` and start the apps, or "" if the data cannot be copied."""
    if any(volume.type != "local" for volume in volumes):
        return ""
    names = [format_for_command(app, state.apps[app].spec.namespace) for app in apps if app in state.apps]
    steps = *(f"`hivemind stop {app}`" for app in names), *commands, *(f"`hivemind start {app}`" for app in names)
    return f"{goal} with {', then '.join(steps)}"
