"""Tasks whose data is on a node that cannot run them, and the ways out in words for users. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from consensus.encoding.timestamp import format_utc
from consensus.model.backup import BackupSchedule, S3Target
from consensus.model.namespace import in_command, short
from consensus.model.node import NodeStatus
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.queries.copy_records import (
    is_away,
    list_kept_copies,
    list_standby_nodes,
    suggest_promotion,
    suggest_restore,
)
from consensus.queries.volume_groups import find_group, foresee_failover_problem, is_in_pool
from consensus.store.state import State


def list_stranded_volumes(state: State, task: Task) -> list[Volume]:
    """Return the task's volumes on the first node that takes no such task now; empty if all are within its reach."""
    names = sorted({mount.name for mount in state.resolve_spec(task).all_volumes})
    volumes = (volume for name in names if (volume := state.volumes.get(name)) is not None and volume.is_bound)
    stranded = [volume for volume in volumes if volume.node_id is not None and not _takes(state, volume.node_id, task)]
    return [volume for volume in stranded if volume.node_id == stranded[0].node_id]


def describe_stranded(state: State, task: Task) -> str:
    """Say where the task's data is, why the task cannot run there, and which commands help; "" if it can."""
    volumes = list_stranded_volumes(state, task)
    if not volumes:
        return ""
    node_id = str(volumes[0].node_id)
    node = state.nodes.get(node_id)
    names = ", ".join(short(volume.name) for volume in volumes)
    place = f"the data of volume{'s' * (len(volumes) > 1)} {names} is on node {node_id}"
    activate = f"`hivemind node activate {node_id}`"
    is_inactive = node is not None and (node.draining or node.maintenance)
    if is_away(state, node_id) and _is_taking_over(state, volumes[0]):
        return f"{place}, which is down: a copy on another node is about to take over"
    if node is None or node.status is NodeStatus.LEFT:
        cause, ways = "has left the cluster", ["let that machine join again", *_suggest_recovery(state, task, volumes)]
    elif node.status is NodeStatus.LOST:
        start = f"start that machine and run {activate}" if is_inactive else "start that machine"
        cause, ways = "is down", [start, *_suggest_recovery(state, task, volumes)]
    elif node.status is not NodeStatus.READY:
        cause, ways = f"is {node.status}", [f"when it is ready, run {activate}" if is_inactive else "wait for it"]
    elif is_inactive:
        cause = "is drained" if node.draining else "is in maintenance"
        ways = [f"keep using that node with {activate}", _suggest_move(state, task, volumes)]
    else:
        cause = f"cannot start containers ({node.obstacle and node.obstacle.message})"
        ways = [f"repair that machine, whose state `hivemind node info {node_id}` shows"]
    return f"{place}, which {cause}: {', or '.join(filter(None, ways))}"


def describe_takeover(state: State, volume: Volume) -> str:
    """Say in a sentence how a copy replaces a volume's node that is away; "" if the volume has no copy."""
    if _is_taking_over(state, volume):
        return "A copy on another node is about to take over."
    way = _suggest_copy(state, volume)
    return way and f"Start node {volume.node_id}, or {way}."


def _is_taking_over(state: State, volume: Volume) -> bool:
    """Return whether the leader promotes a copy without a further order, as far as the state tells."""
    group = find_group(state, volume.name)
    if group is None or not list_standby_nodes(state, volume):
        return False
    return (group.failover is not None and group.failover.ordered) or not foresee_failover_problem(state, group)


def _suggest_copy(state: State, volume: Volume) -> str:
    group = find_group(state, volume.name)
    if group is None or not group.mirrors:
        return ""
    away = " or ".join(each for each in group.mirror_ids if is_away(state, each))
    ways = (away and f"start node {away}, which has a copy", suggest_kept_copy(state, volume))
    return suggest_promotion(state, volume) or ", or ".join(filter(None, ways))


def suggest_kept_copy(state: State, volume: Volume) -> str:
    """Return the way to go on with the newest kept copy that is within reach; "" if there is none."""
    kept = (copy for copy in list_kept_copies(state, volume) if copy.found and not is_away(state, copy.node_id))
    if (copy := next(kept, None)) is None:
        return ""
    names = sorted({task.app for task in state.list_volume_users(volume.name) if task.app in state.apps})
    apps = [in_command(name, state.apps[name].spec.namespace) for name in names]
    commands = (
        *(f"`hivemind stop {app}`" for app in apps),
        f"`hivemind volume kept restore {copy.id} -n {volume.namespace}`",
        *(f"`hivemind start {app}`" for app in apps),
    )
    data = f"the older data that node {copy.node_id} has kept since {format_utc(copy.kept_at_s)}"
    return f"go on with {data} with {', then '.join(commands)}"


def _suggest_recovery(state: State, task: Task, volumes: Sequence[Volume]) -> list[str]:
    """Return the ways on without the volumes' node. One promotion serves all volumes, since they are one group."""
    copied = (way for volume in volumes if (way := _suggest_copy(state, volume)))
    return [next(copied, ""), _suggest_restore(state, task, volumes)]


def _takes(state: State, node_id: str, task: Task) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and (node.may_have_bound if task.bound_to else node.schedulable)


def _suggest_move(state: State, task: Task, volumes: Sequence[Volume]) -> str:
    commands = [f"`hivemind volume move {short(volume.name)} NODE -n {volume.namespace}`" for volume in volumes]
    if all(is_in_pool(state, volume.name) for volume in volumes):
        # They move together, and while their apps run.
        return f"move the data to another node with {commands[0]}"
    return _suggest_steps(state, task, volumes, "move the data to another node", commands)


def _suggest_restore(state: State, task: Task, volumes: Sequence[Volume]) -> str:
    """Files are restored while the app is stopped, and dumps while it runs."""
    files: list[str] = []
    dumps: list[str] = []
    for volume in volumes:
        schedule = _choose_schedule(state, volume)
        is_dump = schedule is not None and schedule.spec.dump is not None
        (dumps if is_dump else files).append(suggest_restore(volume, schedule))
    goal = "restore a backup on another node"
    if not files:
        return f"{goal} with {', and '.join(dumps)}"
    steps = _suggest_steps(state, task, volumes, goal, files)
    return steps and ", then ".join([steps, *dumps])


def _choose_schedule(state: State, volume: Volume) -> BackupSchedule | None:
    """Backups in a directory are on the volume's own node, so only those in a bucket are within reach."""
    schedules = state.list_backup_schedules(volume.name)
    return next((each for each in schedules if isinstance(each.spec.target, S3Target) and each.last_good), None)


def _suggest_steps(state: State, task: Task, volumes: Sequence[Volume], goal: str, commands: Sequence[str]) -> str:
    """Return `commands` between the stop and the start of the task's app; "" if the cluster cannot copy the data."""
    if any(volume.type != "local" for volume in volumes):
        return ""
    if task.app in state.apps:
        app = in_command(task.app, state.apps[task.app].spec.namespace)
        commands = [f"`hivemind stop {app}`", *commands, f"`hivemind start {app}`"]
    return f"{goal} with {', then '.join(commands)}"
