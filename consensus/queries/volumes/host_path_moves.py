"""Plans the move of a host path to another node: which apps, jobs and volumes of all stacks follow, and which stay.

A move copies nothing. It records that a person has put the files on the other node.
"""

import math
from collections.abc import Iterable, Iterator
from shlex import quote

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.backup_selection import is_within
from consensus.model.host_path_home import list_overlap_terms
from consensus.model.mounts import normalize_path
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.lost_replicas import get_data_wait_s
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.host_path_homes import (
    find_home_node,
    format_workloads,
    has_several_replicas,
    is_lost,
    list_bound_volumes,
    list_overlapping_homes,
    list_overlapping_mounts,
    list_placed_tasks,
    map_data_paths,
    map_path_users,
    may_run_on,
)
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store import secondary_indexes
from consensus.store.anonymous_volumes import find_slot_volumes, list_inherited_mounts
from consensus.store.state import State


class PathMove(Struct, frozen=True):
    """The effect of moving a host path, and the paths inside it, to the node `node_id`.

    Attributes:
        source: the only node whose directory moves, or None for all nodes.
        volumes: the hostpath volumes with a node of their own that follow.
        followers: the apps and jobs that follow, or are already there.
        staying: the reason for each app or job that stays.
    """

    path: str
    node_id: str
    source: str | None
    volumes: list[Volume]
    followers: list[str]
    staying: dict[str, str]


def plan_path_move(state: State, path: str, node_id: str, source: str | None = None) -> PathMove:
    """Plan the move of a normalized path to a member of the cluster."""
    homes = list_overlapping_homes(state, path)
    nested = map(
        state.volumes.__getitem__, state.find(secondary_indexes.VOLUMES_BY_PATH_TREE, *list_overlap_terms(path))
    )
    volumes = {
        each.name: each
        for each in nested
        if each.node_id not in (None, node_id)
        and source in (None, each.node_id)
        and is_within(normalize_path(each.path or ""), path)
    }
    users = {
        owner: spec
        for owner, spec in map_path_users(state, path).items()
        if any(each.name in volumes for each in spec.all_volume_mounts)
        or (
            not has_several_replicas(state, owner)
            and (source is None or any(home.users.get(owner) == source for home in homes))
        )
    }
    staying: dict[str, str] = {}
    # A volume stays with any user that stays, which in turn holds the volume's other users.
    while found := {
        owner: reason
        for owner, spec in users.items()
        if owner not in staying and (reason := _explain_stay(state, spec, path, node_id, volumes))
    }:
        staying |= found
        held = {mount.name for owner in found for mount in users[owner].all_volume_mounts}
        volumes = {name: each for name, each in volumes.items() if name not in held}
    return PathMove(
        path, node_id, source, list(volumes.values()), [each for each in users if each not in staying], staying
    )


def _explain_stay(state: State, spec: WorkloadSpec, path: str, node_id: str, moving: dict[str, Volume]) -> str:
    for volume in list_bound_volumes(state, spec):
        if volume.name in moving or volume.node_id == node_id:
            continue
        name = strip_namespace(volume.name)
        if volume.type == "hostpath" and is_within(path, normalize_path(volume.path or "")):
            return f"its volume {name} is the directory {volume.path} on node {volume.node_id}"
        if volume.type == "local" and not is_node_lost_or_removed(state, str(volume.node_id)):
            command = f"hivemind volume move {format_for_command(volume.name, volume.namespace)} {node_id}"
            return f"its volume {name} is on node {volume.node_id}: run `{command}` first"
    for parent in map_data_paths(state, spec):
        others = [home for home in list_overlapping_homes(state, parent) if not is_within(home.path, path)]
        if (
            parent != path
            and is_within(path, parent)
            and (held := {each.users.get(spec.name) for each in others} - {None, node_id})
        ):
            return f"it mounts {parent}, whose other files are on node {min(map(str, held))}"
    if not may_run_on(state, spec, state.nodes[node_id]):
        # A stopped app at the home may follow, or neither its affinity nor its path could be changed first.
        is_at_home = find_home_node(state, path, spec.name) == find_home_node(state, path)
        if _list_active_tasks(state, spec.name, path, node_id) or not is_at_home:
            advice = "; it follows once it is stopped" if is_at_home else ""
            return f"its node affinity or tenant excludes node {node_id}{advice}"
    return ""


def _list_active_tasks(state: State, owner: str, path: str, node_id: str) -> list[Task]:
    """Return the tasks of `owner` that may be using the path on an available node other than `node_id`."""
    return [
        task
        for task in list_placed_tasks(state, owner, path)
        if task.node_id != node_id
        and not (task.is_finished_job_attempt or state.is_permanently_finished(task))
        and not is_node_lost_or_removed(state, str(task.node_id))
    ]


def explain_move_refusal(state: State, move: PathMove, volume: Volume | None = None) -> str:
    """Return why the move must not happen, or "". `volume` is the hostpath volume that the request names."""
    specs = map_path_users(state, move.path)
    required = [
        each
        for each in move.staying
        if volume and any(mount.name == volume.name for mount in specs[each].all_volume_mounts)
    ]
    for owner in required or ([] if move.followers else move.staying):
        return f"{format_workloads(state, [owner])} could not run on node {move.node_id}, because {move.staying[owner]}"
    if active := [each for each in move.followers if _list_active_tasks(state, each, move.path, move.node_id)]:
        stops = [
            f"`hivemind stop {format_for_command(each, specs[each].namespace)}`"
            for each in active
            if each in state.apps
        ]
        wait = ["wait for the jobs"] if len(stops) < len(active) else []
        return (
            f"host path {move.path} is in use on another node by {format_workloads(state, active)}:"
            f" {' and '.join([*(f'run {each}' for each in stops[:10]), *wait])}, then copy the files"
        )
    return ""


def list_volumes_blocking_move(state: State, paths: Iterable[str]) -> list[tuple[AppSpec, Volume]]:
    """Return the anonymous volumes that can delay a move of normalized paths to any node, each with its app."""
    followers = {
        owner
        for path in paths
        for owner, spec in map_path_users(state, path).items()
        if not has_several_replicas(state, owner)
        or any(each.type == "hostpath" for each in list_bound_volumes(state, spec))
    }
    return list(_list_volumes_left_behind(state, sorted(followers)))


def _list_volumes_left_behind(state: State, followers: Iterable[str]) -> Iterator[tuple[AppSpec, Volume]]:
    """Yield each anonymous volume on a lost node that a follower would replace with an empty one, with its app."""
    for spec in (state.apps[owner].spec for owner in followers if owner in state.apps):
        slots = (find_slot_volumes(state, task) for task in state.list_app_tasks(spec.name) if task.wanted)
        used = {mount for slot in slots if slot is not None for mount in slot.used}
        for mount in () if spec.keep_lost else list_inherited_mounts(state, spec.name, spec):
            volume, group = state.volumes[mount.volume], find_volume_group(state, mount.volume)
            if mount in used and is_lost(state, volume.node_id or "") and not (group and group.mirrors):
                yield spec, volume


def explain_early_move(state: State, move: PathMove, now_s: float) -> str:
    """Return why the move would end a follower's wait for its anonymous volume too early, or "".

    This is not part of `explain_move_refusal`, because earlier log entries have such moves. `now_s` is Unix time.
    """
    for spec, volume in _list_volumes_left_behind(state, move.followers):
        left_s = state.nodes[str(volume.node_id)].status_since_s + get_data_wait_s(spec) - now_s
        if left_s > 0:
            app = format_for_command(spec.name, spec.namespace)
            return (
                f"{format_workloads(state, [spec.name])} would start without the data of its anonymous volume"
                f" {strip_namespace(volume.name)}, which is on node {volume.node_id}: start that machine. Or run"
                f" `hivemind stop {app}`, repeat the move, restore that volume from a backup, and run"
                f" `hivemind start {app}`. To start with an empty volume, repeat the move in {math.ceil(left_s)} s"
            )
    return ""


def list_move_warnings(state: State, move: PathMove) -> Iterator[str]:
    """Yield the users that stay behind, and what the followers still need on the new node."""
    for owner, reason in move.staying.items():
        yield f"{format_workloads(state, [owner])} stays with the old files, because {reason}"
    for app, left in _list_volumes_left_behind(state, move.followers):
        yield (
            f"{format_workloads(state, [app.name])} starts with an empty anonymous volume. Its data stays in volume"
            f" {strip_namespace(left.name)} on node {left.node_id}"
        )
    specs, moved = map_path_users(state, move.path), {each.name for each in move.volumes}
    for owner in move.followers:
        spec, name = specs[owner], format_workloads(state, [owner])
        if not may_run_on(state, spec, state.nodes[move.node_id]):
            yield f"{name} cannot start until its node affinity allows node {move.node_id}"
        for volume in list_bound_volumes(state, spec):
            if volume.type == "local" and volume.node_id != move.node_id and volume.name not in moved:
                yield f"{name} also needs volume {strip_namespace(volume.name)}, which is on node {volume.node_id}"
        yield from warn_of_paths_elsewhere(state, spec, move.node_id, moved=move.path)


def warn_of_paths_elsewhere(state: State, spec: WorkloadSpec, node_id: str, *, moved: str = "") -> Iterator[str]:
    """Yield a warning for each host path, apart from `moved`, that keeps an app or job from starting on a node."""
    if has_several_replicas(state, spec.name):
        return
    for path in map_data_paths(state, spec):
        is_moved = bool(moved) and (is_within(path, moved) or is_within(moved, path))
        is_pinned = any(home.node_id for home in list_overlapping_homes(state, path))
        if is_pinned and not is_moved and (home_id := find_home_node(state, path, spec.name)) not in (None, node_id):
            yield (
                f"{format_workloads(state, [spec.name])} also needs the files of host path {path}, which are on node"
                f" {home_id}: copy them, and run `hivemind volume move {quote(path)} {node_id}`"
            )


def is_written(state: State, path: str) -> bool:
    """Return whether an app with one replica or a job writes to a normalized path or a nested one."""
    users = map_path_users(state, path).items()
    return any(
        any(list_overlapping_mounts(state, spec, path)) for name, spec in users if not has_several_replicas(state, name)
    )
