"""Finds a stack's lost volumes and host paths, and words the advice that leads to `hivemind stack recover`.

These queries see only the replicated state. The recovery itself asks the nodes and the backup targets what they hold.
"""

from collections.abc import Collection, Iterator

from msgspec import Struct

from consensus.log.feature_levels import PARTIAL_RESTORES
from consensus.model.moment import Moment
from consensus.model.mounts import normalize_path
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume import Volume
from consensus.model.volume_copies import KeptCopy
from consensus.queries.backups.host_path_backups import map_host_paths_to_nodes
from consensus.queries.backups.recovery_options import (
    describe_missing_data_before_level_9,
    find_best_recovery_option,
    format_wal_restore_command,
    is_known_only_from_backup,
    suggest_restore_commands,
)
from consensus.queries.backups.restores import find_newest_restore, list_incomplete_data, list_workloads
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.volumes.copy_records import (
    find_live_copy,
    is_node_lost_or_removed,
    list_kept_copies,
    list_live_copies,
    list_reachable_mirror_nodes,
    suggest_mirror_promotion,
)
from consensus.queries.volumes.host_path_homes import find_home_node, has_several_replicas, is_global
from consensus.queries.volumes.host_path_moves import list_volumes_blocking_move
from consensus.queries.volumes.volume_groups import explain_writer_outage, find_volume_group, predict_failover_problem
from consensus.store.state import State
from consensus.store.tables import list_keys


class LostData(Struct, frozen=True, kw_only=True):
    """A local volume or a host path whose data is unreachable, missing or incomplete.

    Attributes:
        name: a volume's name without its namespace, or a host path.
        node_id: the node that had the data.
        volume: None for a host path.
    """

    stack: str
    name: str
    node_id: str
    volume: Volume | None = None

    @property
    def title(self) -> str:
        return f"{'host path' if self.volume is None else 'volume'} {self.name}"


def list_lost_data(state: State, stack: str) -> list[LostData]:
    """Return the stack's lost volumes, and then its lost host paths."""
    last = find_newest_restore(state, stack)
    incomplete = list_incomplete_data(last) if last is not None and last.lacks_data and last.has_only_data else []
    volumes = (state.volumes[key] for key in sorted(list_keys(state, "volumes", stack)))
    lost = [
        LostData(stack=stack, name=name, node_id=each.node_id, volume=each)
        for each in volumes
        if each.node_id and ((name := strip_namespace(each.name)) in incomplete or is_volume_lost(state, each))
    ]
    homes = map_host_path_homes(state, stack)
    paths = (path for path in sorted(homes) if path in incomplete or _is_path_lost(state, stack, path, homes[path]))
    return [*lost, *(LostData(stack=stack, name=path, node_id=homes[path]) for path in paths)]


def _is_path_lost(state: State, stack: str, path: str, node_id: str) -> bool:
    """Return whether a host path's node is out of service, or no longer finds a path that was used or backed up."""
    if is_node_lost_or_removed(state, node_id):
        return True
    if all(exists or normalize_path(each) != path for each, exists in state.nodes[node_id].host_paths.items()):
        return False
    good = get_stack_backup_state(state, stack).last_good
    return (good is not None and path in good.report.host_paths) or find_home_node(state, path) == node_id


def is_volume_lost(state: State, volume: Volume) -> bool:
    """Return whether a local volume's node is out of service, or cannot find the data."""
    if volume.type != "local" or volume.snapshot or volume.node_id is None:
        return False
    copy, group = find_live_copy(state, volume.name, volume.node_id), find_volume_group(state, volume.name)
    if is_node_lost_or_removed(state, volume.node_id):
        # Each node of a global app has its own data, which another node's must not replace.
        others = (each.node_id for each in list_live_copies(state, volume.name))
        return all(is_node_lost_or_removed(state, each) for each in others)
    return (copy is not None and copy.status == "missing") or bool(group and explain_writer_outage(state, group))


def map_host_path_homes(state: State, stack: str) -> dict[str, str]:
    """Return the node that has each mounted host path, as far as the cluster has recorded one.

    A volume's node overrides a path's recorded home, which overrides the node of its last backup or restore.
    """
    good, homes = get_stack_backup_state(state, stack).last_good, dict[str, str]()
    if good is not None and good.report.host_paths:
        homes |= good.report.host_paths
        for row in state.list_restores(stack):
            if row.swap.is_after(good.start):
                homes |= {each.path: each.node_id for each in row.paths}
        mounted = map_host_paths_to_nodes(state, stack)
        homes = {path: node_id for path, node_id in homes.items() if path in mounted}
    for spec in list_workloads(state, stack) if state.host_path_homes else ():
        if not (is_global(state, spec.name) or has_several_replicas(state, spec.name)):
            found = ((path, find_home_node(state, path, spec.name)) for path in map(normalize_path, spec.host_paths))
            homes |= {path: node_id for path, node_id in found if node_id}
    for volume in (state.volumes[key] for key in sorted(list_keys(state, "volumes", stack))):
        if volume.type == "hostpath" and volume.path:
            path = normalize_path(volume.path)
            if node_id := volume.node_id or find_home_node(state, path):
                homes[path] = node_id
    return homes


def list_usable_kept_copies(state: State, volume: Volume) -> list[KeptCopy]:
    """Return the reachable, complete kept copies of this volume, but none of an earlier one with its name."""
    return [
        copy
        for copy in list_kept_copies(state, volume)
        if copy.found and not copy.is_partial and not is_node_lost_or_removed(state, copy.node_id)
        if copy.reason != "deleted" and not volume.creation.is_after(Moment(copy.kept_at_s, copy.kept_index))
    ]


def has_recorded_source(state: State, lost: LostData) -> bool:
    """Return whether the state knows of a reachable replica, a kept copy or a backup of the data."""
    if (volume := lost.volume) is None:
        good = get_stack_backup_state(state, lost.stack).last_good
        return good is not None and lost.name in good.report.host_paths
    if list_reachable_mirror_nodes(state, volume) or list_usable_kept_copies(state, volume):
        return True
    is_outdated = is_known_only_from_backup(state, volume)
    backup = find_best_recovery_option(state, volume, without_node=True, is_outdated=is_outdated)
    return backup is not None or is_unused(state, volume)


def is_unused(state: State, volume: Volume) -> bool:
    """Return whether no container has ever started on the volume, which is therefore empty."""
    copy = find_live_copy(state, volume.name, volume.node_id)
    return copy is not None and copy.status == "new"


def is_failover_expected(state: State, volume: Volume) -> bool:
    """Return whether the leader is expected to promote a mirror without further user action."""
    group = find_volume_group(state, volume.name)
    if group is None or not list_reachable_mirror_nodes(state, volume):
        return False
    return (group.failover is not None and group.failover.ordered) or not predict_failover_problem(state, group)


def _describe_volume(volume: Volume) -> LostData:
    if volume.type == "hostpath":
        return LostData(stack=volume.namespace, name=normalize_path(volume.path or ""), node_id=volume.node_id or "")
    name = strip_namespace(volume.name)
    return LostData(stack=volume.namespace, name=name, node_id=volume.node_id or "", volume=volume)


def _suggest_recovery(stack: str) -> str:
    return f"recover the data from its newest replica or backup with `hivemind stack recover {stack}`"


def suggest_path_recovery(state: State, stack: str, paths: Collection[str]) -> str:
    """Return a clause on recovering these lost host paths, or "" unless all of them have a backup."""
    good = get_stack_backup_state(state, stack).last_good
    return _suggest_recovery(stack) if good is not None and good.report.host_paths.keys() >= set(paths) else ""


def suggest_move_with_apps_stopped(state: State, paths: Collection[str], move: str) -> str:
    """Return the advice `move` with the steps that anonymous volumes on a lost node need, or "" if there are none.

    The move of `paths` is refused while an app waits for such a volume.
    """
    blockers = list_volumes_blocking_move(state, paths)
    if not blockers:
        return ""
    apps = dict.fromkeys(format_for_command(spec.name, spec.namespace) for spec, _ in blockers)
    stops, starts = (" and ".join(f"`hivemind {verb} {app}`" for app in apps) for verb in ("stop", "start"))
    names = ", ".join(strip_namespace(volume.name) for _, volume in blockers)
    restores = " and ".join(dict.fromkeys(next(list_ways_to_continue(state, volume)) for _, volume in blockers))
    return (
        f"run {stops}, {move}, then {restores} (otherwise anonymous volume {names} is replaced with an empty one),"
        f" then run {starts}"
    )


def is_move_advised(state: State, volume: Volume) -> bool:
    """Return whether a lost volume is a hostpath volume that `stack recover` cannot replace."""
    return volume.type == "hostpath" and not (
        state.feature_level >= PARTIAL_RESTORES and has_recorded_source(state, _describe_volume(volume))
    )


def list_ways_to_continue(state: State, volume: Volume) -> Iterator[str]:
    """Yield clauses on how to continue without the lost data of a local or hostpath volume, the best first."""
    name, where = strip_namespace(volume.name), f"-n {volume.namespace}"
    has_source = has_recorded_source(state, _describe_volume(volume))
    if is_move_advised(state, volume):
        move = f"put the files of {volume.path} on another node and run `hivemind volume move {name} NODE {where}`"
        yield suggest_move_with_apps_stopped(state, [normalize_path(volume.path or "")], move) or move
    elif has_source and state.feature_level >= PARTIAL_RESTORES:
        yield _suggest_recovery(volume.namespace)
    elif has_source:
        # The level cannot rise while a node is lost, so an interrupted upgrade needs the commands of older versions.
        backup = find_best_recovery_option(state, volume, without_node=True)
        yield suggest_mirror_promotion(state, volume) or f"restore it with {suggest_restore_commands(volume, backup)}"
    else:
        group = find_volume_group(state, volume.name)
        if away := [each for each in (group.mirror_ids if group else ()) if is_node_lost_or_removed(state, each)]:
            yield f"start node {' or '.join(away)}, which has a replica"
        yield f"restore a backup file of your own with `hivemind volume restore {name} FILE {where}`"


def describe_missing_data(state: State, volume: Volume, node_id: str) -> str:
    """Return the message for a volume whose data is missing on a node, with the commands to recover."""
    if state.feature_level < PARTIAL_RESTORES:
        return describe_missing_data_before_level_9(state, volume, node_id)
    name = strip_namespace(volume.name)
    ways = [
        *(list_ways_to_continue(state, volume) if node_id == volume.node_id else ()),
        f"start empty with `hivemind volume reset {name} -n {volume.namespace}`",
    ]
    return (
        f"the data of volume {name} is missing on node {node_id}, so no container starts with it: {', or '.join(ways)}"
    )


def warn_of_unused_sources(state: State, volume: Volume, at_s: float = 0.0, *, is_preview: bool = True) -> str:
    """Return a sentence if a lost volume has a replica or a backup that is newer than the Unix time `at_s`, or "".

    It is for commands that give the volume the data of that time, or by default none. Afterwards the volume is no
    longer lost, so only a preview names `stack recover`.
    """
    if not is_volume_lost(state, volume):
        return ""
    backup = find_best_recovery_option(state, volume, without_node=False)
    if nodes := list_reachable_mirror_nodes(state, volume):
        source = f"a replica on node {nodes[0]}"
    elif backup is not None and backup.data_at_s > at_s + 1:
        source = f"{backup.source}, which lacks only {backup.data_loss_description}"
    else:
        return ""
    fact = f"Volume {strip_namespace(volume.name)} has newer data in {source}."
    if is_preview:
        return f"{fact} To use that, {next(list_ways_to_continue(state, volume))}."
    if not nodes and backup is not None and backup.kind == "archive" and not at_s:
        return f"{fact} `{format_wal_restore_command(backup.database, volume.namespace)}` restores it."
    return fact
