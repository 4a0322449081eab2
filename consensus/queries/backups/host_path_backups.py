"""Determines which node holds each host path of a stack, and whether the stack's backups may read it."""

from collections import defaultdict
from collections.abc import Sequence

from consensus.log.feature_levels import HOST_PATH_MOVES
from consensus.model.backup_policy import StackBackup
from consensus.model.backup_selection import is_within, split_node_and_path
from consensus.model.mounts import normalize_path
from consensus.model.node import strip_id_suffix
from consensus.model.restore import PathRestore
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.queries.backups.restores import list_workloads
from consensus.queries.security.owner_authorization import may_change_nodes
from consensus.queries.volumes.copy_records import is_member, is_node_lost_or_removed
from consensus.queries.volumes.host_path_homes import find_home_node, has_several_replicas, is_global
from consensus.store.state import State
from consensus.store.tables import list_keys


class NoHolder(Exception):
    """The node that has a host path is ambiguous or unavailable. The message is meant for the user."""


def map_host_paths_to_nodes(state: State, stack: str) -> dict[str, set[str]]:
    """Return the host paths of the stack's containers and volumes, with the nodes that have the files they use."""
    nodes: dict[str, set[str]] = defaultdict(set)
    for volume in (state.volumes[key] for key in list_keys(state, "volumes", stack)):
        if volume.type == "hostpath" and volume.path:
            path, tasks = normalize_path(volume.path), state.list_tasks_mounting_volume(volume.name)
            if volume.node_id:
                nodes[path].update(filter(None, (volume.node_id, *(each.node_id for each in tasks))))
                continue
            for owner in {each.app for each in tasks} or {""}:
                nodes[path].update(_collect_nodes(state, path, owner, [each for each in tasks if each.app == owner]))
    for spec in list_workloads(state, stack):
        for path in map(normalize_path, spec.host_paths):
            nodes[path].update(_collect_nodes(state, path, spec.name, state.list_app_tasks(spec.name)))
    return dict(nodes)


def _collect_nodes(state: State, path: str, owner: str, tasks: Sequence[Task]) -> set[str]:
    """Return the home of the path for an app or job, or without one the nodes of its `tasks`."""
    is_spread = is_global(state, owner) or has_several_replicas(state, owner)
    home_id = None if is_spread else find_home_node(state, path, owner)
    return {home_id} if home_id else {each.node_id for each in tasks if each.node_id}


def list_stranded_host_volumes(state: State, stack: str, paths: Sequence[PathRestore]) -> list[tuple[Volume, str]]:
    """Return the stack's hostpath volumes on removed nodes, each with the node where `paths` restore it, or "".

    A node that `paths` replace counts as removed.
    """
    if state.feature_level < HOST_PATH_MOVES:
        return []
    volumes = (state.volumes[key] for key in sorted(list_keys(state, "volumes", stack)))
    replaced = {each.lost_node for each in paths}
    return [
        (volume, next((each.node_id for each in paths if is_within(normalize_path(volume.path), each.path)), ""))
        for volume in volumes
        if volume.type == "hostpath" and volume.path and volume.node_id
        if volume.node_id in replaced or not is_member(state, volume.node_id)
    ]


def find_host_path_node(state: State, stack: str, choice: str, last: str = "") -> str:
    """Return the node that holds the host path `choice`, given as ``/PATH`` or ``NODE:/PATH``.

    `last` is the node that held the path at the previous backup. Raises NoHolder.
    """
    named, path = split_node_and_path(choice)
    members = [node for node in state.nodes.values() if is_member(state, node.id)]
    if named:
        found = [node.id for node in members if named in (node.id, strip_id_suffix(node.id))]
        if not found:
            raise NoHolder(f"there is no node {named[:80]!r}")
    else:
        used = sorted(map_host_paths_to_nodes(state, stack).get(path, ()))
        found = (
            [each for each in used if is_member(state, each)]
            or used
            or [node.id for node in members if node.id == last]
            or [node.id for node in members if any(normalize_path(k) == path and v for k, v in node.host_paths.items())]
            or [node.id for node in members]
        )
    if len(found) != 1:
        raise NoHolder(f"it may be on any of the nodes {', '.join(sorted(found)[:5])}: name one, as NODE:{path}")
    if is_node_lost_or_removed(state, found[0]):
        raise NoHolder(describe_unavailable_node(found[0]))
    return found[0]


def describe_unavailable_node(node_id: str) -> str:
    return f"node {node_id} is not available"


def locate_included_host_paths(state: State, row: StackBackup, now_s: float) -> tuple[dict[str, str], dict[str, str]]:
    """Return two maps by included host path: the node of each readable path, and the problem of each other path."""
    homes, problems = dict[str, str](), dict[str, str]()
    mounted = map_host_paths_to_nodes(state, row.stack) if row.settings.include else {}
    last = {} if row.last_good is None else row.last_good.report.host_paths
    for choice in row.settings.include or ():
        path = split_node_and_path(choice)[1]
        if path not in mounted:
            problems[path] = f"the stack no longer mounts it: run `hivemind backup set {row.stack} --no-include {path}`"
        elif not may_change_nodes(state, row.included_by, now_s):
            problems[path] = (
                "the user who included it no longer has permission nodes:update: an admin can run"
                f" `hivemind backup set {row.stack} --include {choice}`"
            )
        else:
            try:
                homes[path] = find_host_path_node(state, row.stack, choice, last.get(path, ""))
            except NoHolder as error:
                problems[path] = str(error)
    return homes, problems
