"""Explains stranded tasks, whose volume data is on a node that cannot run them, and suggests remedies."""

from __future__ import annotations

from collections.abc import Sequence

from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import HOST_PATH_MOVES
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.queries.backups.recovery_options import (
    RecoveryOption,
    find_best_recovery_option,
    is_known_only_from_backup,
    suggest_restore_commands,
)
from consensus.queries.volumes.copy_records import (
    is_node_lost_or_removed,
    list_kept_copies,
    list_reachable_mirror_nodes,
    suggest_mirror_promotion,
)
from consensus.queries.volumes.host_path_homes import map_pinned_paths, suggest_path_move
from consensus.queries.volumes.volume_groups import find_volume_group, is_in_pool, predict_failover_problem
from consensus.store.state import State


def list_stranded_volumes(state: State, task: Task) -> list[Volume]:
    """Return the task's volumes on the first node that cannot accept the task now. Empty if it is not stranded."""
    names = sorted({mount.name for mount in state.resolve_task_spec(task).all_volume_mounts})
    volumes = (volume for name in names if (volume := state.volumes.get(name)) is not None and volume.is_bound)
    stranded = [
        volume for volume in volumes if volume.node_id is not None and not _accepts_task(state, volume.node_id, task)
    ]
    return [volume for volume in stranded if volume.node_id == stranded[0].node_id]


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
    if not volumes:
        return _explain_stranded_paths(state.nodes[node_id], paths)
    node = state.nodes.get(node_id)
    names = ", ".join(strip_namespace(volume.name) for volume in volumes)
    place = f"the data of volume{'s' * (len(volumes) > 1)} {names} is on node {node_id}"
    activate = f"`hivemind node activate {node_id}`"
    is_inactive = node is not None and (node.draining or node.maintenance)
    if is_node_lost_or_removed(state, node_id) and _is_failover_expected(state, volumes[0]):
        return f"{place}, which is down: a replica on another node is about to take over"
    if node is None or node.status is NodeStatus.LEFT:
        cause, ways = (
            "has left the cluster",
            ["let that machine join again", *_list_options_without_node(state, task, volumes)],
        )
    elif node.status is NodeStatus.LOST:
        start = f"start that machine and run {activate}" if is_inactive else "start that machine"
        cause, ways = "is down", [start, *_list_options_without_node(state, task, volumes)]
    elif node.status is not NodeStatus.READY:
        cause, ways = f"is {node.status}", [f"when it is ready, run {activate}" if is_inactive else "wait for it"]
    elif is_inactive:
        cause = "is drained" if node.draining else "is in maintenance"
        ways = [f"keep using that node with {activate}", _suggest_volume_move(state, task, volumes)]
    else:
        cause = f"cannot start containers ({node.obstacle and node.obstacle.message})"
        ways = [f"repair that machine, whose state `hivemind node info {node_id}` shows"]
    also = f". The files of host path {', '.join(paths)} are there too: to move, {suggest_path_move(*paths)}"
    return f"{place}, which {cause}: {', or '.join(filter(None, ways))}{also if paths else ''}"


def _explain_stranded_paths(node: Node, paths: Sequence[str]) -> str:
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
    return f"{place}, which {cause}: {way}, or {suggest_path_move(*paths)}"


def describe_mirror_takeover(state: State, volume: Volume) -> str:
    """Describe how a mirror can take over from the volume's lost node, or return "" if the volume has no mirror."""
    if _is_failover_expected(state, volume):
        return "A replica on another node is about to take over."
    way = _suggest_mirror_or_kept_copy(state, volume)
    return way and f"Start node {volume.node_id}, or {way}."


def _is_failover_expected(state: State, volume: Volume) -> bool:
    """Return whether the leader is expected to promote a mirror without further user action."""
    group = find_volume_group(state, volume.name)
    if group is None or not list_reachable_mirror_nodes(state, volume):
        return False
    return (group.failover is not None and group.failover.ordered) or not predict_failover_problem(state, group)


def _suggest_mirror_or_kept_copy(state: State, volume: Volume) -> str:
    group = find_volume_group(state, volume.name)
    if group is None or not group.mirrors:
        return ""
    away = " or ".join(each for each in group.mirror_ids if is_node_lost_or_removed(state, each))
    ways = (away and f"start node {away}, which has a replica", suggest_kept_copy(state, volume))
    return suggest_mirror_promotion(state, volume) or ", or ".join(filter(None, ways))


def suggest_kept_copy(state: State, volume: Volume) -> str:
    """Return advice on continuing from the newest reachable kept (retained) copy, or "" if there is none."""
    whole = (copy for copy in list_kept_copies(state, volume) if not copy.is_partial)
    kept = (copy for copy in whole if copy.found and not is_node_lost_or_removed(state, copy.node_id))
    if (copy := next(kept, None)) is None:
        return ""
    names = sorted({task.app for task in state.list_tasks_mounting_volume(volume.name) if task.app in state.apps})
    apps = [format_for_command(name, state.apps[name].spec.namespace) for name in names]
    commands = (
        *(f"`hivemind stop {app}`" for app in apps),
        f"`hivemind volume kept restore {copy.id} -n {volume.namespace}`",
        *(f"`hivemind start {app}`" for app in apps),
    )
    data = f"the older data that node {copy.node_id} has kept since {format_utc(copy.kept_at_s)}"
    return f"continue from {data} with {', then '.join(commands)}"


def _list_options_without_node(state: State, task: Task, volumes: Sequence[Volume]) -> list[str]:
    """Return the options for continuing without the volumes' node.

    The volumes form one group, so a single promotion covers all of them. Hostpath volumes must each move as well.
    """
    if state.feature_level >= HOST_PATH_MOVES and (folders := [each for each in volumes if each.type == "hostpath"]):
        moves = " and ".join(map(_suggest_host_path_move, folders))
        local = [each for each in volumes if each.type != "hostpath"]
        ways = filter(None, _list_options_without_node(state, task, local) if local else ())
        return [f"{moves}, and {way}" for way in ways] or [moves]
    copied = (way for volume in volumes if (way := _suggest_mirror_or_kept_copy(state, volume)))
    return [next(copied, ""), _suggest_restore(state, [task.app], volumes)]


def _suggest_host_path_move(volume: Volume) -> str:
    command = f"hivemind volume move {strip_namespace(volume.name)} NODE -n {volume.namespace}"
    return f"put the files of {volume.path} on another node and run `{command}`"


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


def suggest_restore_without_node(state: State, volume: Volume) -> str:
    """Return advice on restoring a backup without the volume's node, or "" if no backup is reachable."""
    if _is_failover_expected(state, volume) or _find_reachable_backup(state, volume) is None:
        return ""
    return _suggest_restore(
        state, sorted({task.app for task in state.list_tasks_mounting_volume(volume.name)}), [volume]
    )


def _suggest_restore(state: State, apps: Sequence[str], volumes: Sequence[Volume]) -> str:
    """Return the steps to restore the volumes from backups on another node.

    Files are restored while the apps are stopped. Dumps need the apps running, and a restore from a WAL archive
    restarts them.
    """
    files: list[str] = []
    others: list[str] = []
    notes: list[str] = []
    for volume in volumes:
        recovery = _find_reachable_backup(state, volume)
        (files if recovery is None or recovery.kind == "files" else others).append(
            suggest_restore_commands(volume, recovery)
        )
        if recovery is not None and recovery.kind == "archive":
            shared = f", if other nodes mount {recovery.directory} too" if recovery.directory else ""
            notes.append(f" ({recovery.source} lacks {recovery.data_loss_description}{shared})")
        if recovery is not None and recovery.kind == "point":
            # A recovery point replaces all volumes, so it would undo any other steps.
            return f"restore a backup on another node with {others[-1]}"
    goal = "restore a backup on another node"
    if not files:
        return f"{goal} with {', and '.join(others)}{''.join(notes)}"
    steps = _suggest_steps_with_apps_stopped(state, apps, volumes, goal, files)
    return steps and ", then ".join([steps, *others]) + "".join(notes)


def _find_reachable_backup(state: State, volume: Volume) -> RecoveryOption | None:
    """Return the best recovery option that works without the volume's node, or None.

    A backup directory is usually on that node, so file backups and dumps in a directory are left out. For these, the
    user is advised to supply the backup file by hand. That is not possible for a WAL archive, which therefore stays an
    option.
    """
    recovery = find_best_recovery_option(
        state, volume, without_node=True, is_outdated=is_known_only_from_backup(state, volume)
    )
    return None if recovery is None or (recovery.directory and recovery.kind in ("files", "dump")) else recovery


def _suggest_steps_with_apps_stopped(
    state: State, apps: Sequence[str], volumes: Sequence[Volume], goal: str, commands: Sequence[str]
) -> str:
    """Return advice to stop the apps, run `commands` and start the apps, or "" if the data cannot be copied."""
    if any(volume.type != "local" for volume in volumes):
        return ""
    names = [format_for_command(app, state.apps[app].spec.namespace) for app in apps if app in state.apps]
    steps = *(f"`hivemind stop {app}`" for app in names), *commands, *(f"`hivemind start {app}`" for app in names)
    return f"{goal} with {', then '.join(steps)}"
