"""Records the homes of host paths: at a placement, a failover, a move, the removal of a node and an upgrade.

`consensus.queries.volumes.host_path_homes` has the rule that placement follows. Whenever a path comes into use on a
further node, the alert `host-path-split` says so. It stays until it is acknowledged or the split has ended.
"""

import hashlib
from collections.abc import Collection
from shlex import quote

from msgspec.structs import replace

from consensus.apply import alert
from consensus.apply.draft import Draft
from consensus.commands import AllowHostPathFailover
from consensus.log.feature_levels import HOST_PATH_HOMES
from consensus.model.alert import AlertKind, Severity
from consensus.model.backup_selection import is_within
from consensus.model.host_path_home import HostPathHome
from consensus.model.node import Node
from consensus.model.restore import PathRestore
from consensus.model.task import Task
from consensus.outcomes import AnyOutcome, Done
from consensus.queries.volumes.host_path_homes import (
    format_workloads,
    get_owner,
    has_several_replicas,
    is_global,
    is_lost,
    list_bound_volumes,
    list_overlapping_homes,
    list_overlapping_mounts,
    list_placed_tasks,
    list_volume_users,
    map_data_paths,
    map_path_users,
)
from consensus.store import secondary_indexes
from consensus.store.state import State


def record_placement(draft: Draft, task: Task) -> None:
    """Record that a task which has just been placed uses its host paths on its node."""
    owner = get_owner(draft.state, task)
    if draft.state.feature_level < HOST_PATH_HOMES or is_global(draft.state, owner):
        return
    node = draft.state.nodes[str(task.node_id)]
    for path, writes in map_data_paths(draft.state, draft.state.resolve_task_spec(task)).items():
        if node.find_path_kind(path) == "homeless":
            continue
        for home in list_overlapping_homes(draft.state, path):
            if writes and home.node_id == task.failover_from != node.id and is_within(home.path, path):
                _fail_over(draft, home, [owner], node.id)
            else:
                _add_user(draft, home, owner, node.id)
        if writes and path not in draft.state.host_path_homes and not has_several_replicas(draft.state, owner):
            _create(draft, path, owner, node.id)


def _create(draft: Draft, path: str, writer: str, node_id: str) -> None:
    """Record the first home of a path, together with the apps and jobs that already use it."""
    state, users, nodes, is_split = draft.state, {writer: node_id}, {node_id}, False
    for owner, spec in map_path_users(state, path).items():
        tasks = list_placed_tasks(state, owner, path) if owner != writer else []
        if tasks and not has_several_replicas(state, owner):
            tasks = tasks[-1:]
            users[owner] = str(tasks[0].node_id)
        others = {str(task.node_id) for task in tasks} - {node_id}
        nodes |= others
        is_split |= bool(others) and any(list_overlapping_mounts(state, spec, path))
    home_id = None if is_split else node_id
    home = HostPathHome(path=path, node_id=home_id, users=users, other_nodes=tuple(sorted(nodes - {home_id})))
    draft.put(home)
    if len(nodes) > 1:
        report_split(draft, home)


def _add_user(draft: Draft, home: HostPathHome, owner: str, node_id: str) -> None:
    state, changed = draft.state, home
    former_id = home.users.get(owner)
    if former_id != node_id and not has_several_replicas(state, owner):
        changed = replace(changed, users={**_select_existing_users(state, home), owner: node_id})
    if node_id not in home.node_ids:
        changed = replace(changed, other_nodes=tuple(sorted((*home.other_nodes, node_id))))
    is_unused = former_id in home.other_nodes and former_id not in changed.users.values()
    if is_unused and state.nodes[str(former_id)].find_path_kind(home.path) == "empty":
        changed = replace(changed, other_nodes=tuple(each for each in changed.other_nodes if each != former_id))
    if changed == home:
        return
    draft.put(changed)
    if home.other_nodes and not changed.other_nodes:
        resolve_alert(draft, home.path)
    elif node_id not in home.node_ids or (former_id is not None and node_id != home.node_id):
        report_split(draft, changed)


def _select_existing_users(state: State, home: HostPathHome) -> dict[str, str]:
    return {owner: node_id for owner, node_id in home.users.items() if owner in state.apps or owner in state.jobs}


def _fail_over(draft: Draft, home: HostPathHome, writers: list[str], node_id: str) -> None:
    """Move a home along with writers that leave its files behind.

    Jobs and readers follow, unless their volumes hold them. Other writers keep their node until they fail over too.
    """
    state = draft.state
    specs = map_path_users(state, home.path)
    followers = {
        owner
        for owner, spec in specs.items()
        if (owner in state.jobs or not any(list_overlapping_mounts(state, spec, home.path)))
        and not list_bound_volumes(state, spec)
    }
    users = {owner: each for owner, each in _select_existing_users(state, home).items() if owner not in followers}
    others = tuple(sorted(home.node_ids - {node_id}))
    draft.put(replace(home, node_id=node_id, users=users | dict.fromkeys(writers, node_id), other_nodes=others))
    cause = f"{format_workloads(state, writers)} moved to node {node_id}, and left the files of host path {home.path}"
    _raise_alert(draft, home.path, str(home.node_id), f"{cause} behind on node {home.node_id}")


def follow_volumes(draft: Draft, volumes: Collection[str], former_id: str, node_id: str) -> None:
    """Let the users of replicated volumes that have a new writer use their host paths on that node."""
    state = draft.state
    if not state.host_path_homes:
        return
    for spec in list_volume_users(state, volumes):
        for path, writes in map_data_paths(state, spec).items():
            for home in list_overlapping_homes(draft.state, path):
                if has_several_replicas(state, spec.name) or home.users.get(spec.name, home.node_id) != former_id:
                    continue
                if writes and home.node_id == former_id and is_within(home.path, path):
                    _fail_over(draft, home, [spec.name], node_id)
                else:
                    _add_user(draft, home, spec.name, node_id)


def allow_failover(draft: Draft, command: AllowHostPathFailover) -> AnyOutcome:
    """Let unplaced tasks leave a node that is still lost. It may have returned since the leader's decision."""
    for task_id in command.task_ids if is_lost(draft.state, command.node_id) else ():
        task = draft.state.tasks.get(task_id)
        if task is not None and task.node_id is None:
            draft.put_task(replace(task, failover_from=command.node_id))
    return Done()


def release_homeless_paths(draft: Draft, node: Node) -> None:
    """Delete the homes of paths that turn out to be sockets or network file systems on the nodes that use them."""
    for path in sorted(path for path, kind in node.path_kinds.items() if kind == "homeless"):
        for home in list_overlapping_homes(draft.state, path):
            if node.id in home.node_ids and node.find_path_kind(home.path) == "homeless":
                draft.delete(HostPathHome, home.path)
                resolve_alert(draft, home.path)


def release_node(draft: Draft, node_id: str) -> None:
    """Release the homes of a removed node, and report the paths whose users have lost their files with it."""
    for path in draft.state.find(secondary_indexes.HOMES_BY_NODE, node_id):
        home = draft.state.host_path_homes[path]
        users = {owner: each for owner, each in home.users.items() if each != node_id}
        others = set(home.other_nodes) - {node_id}
        home_id = home.node_id
        if home_id in (None, node_id):
            in_use = set(users.values())
            home_id = in_use.pop() if len(in_use) == 1 else None
        if home_id is None and not users:
            draft.delete(HostPathHome, path)
        else:
            draft.put(replace(home, node_id=home_id, users=users, other_nodes=tuple(sorted(others - {home_id}))))
        current = map_path_users(draft.state, path)
        if names := format_workloads(draft.state, (each for each in current if home.users.get(each) == node_id)):
            cause = f"the files of host path {path}, used by {names}, were left behind on the removed node {node_id}"
            _raise_alert(draft, path, node_id, cause)


def forget_cluster(draft: Draft) -> None:
    """Release all homes in a disaster recovery, whose plan reports the host paths that it does not restore."""
    for path in sorted(draft.state.host_path_homes):
        draft.delete(HostPathHome, path)
        resolve_alert(draft, path)


def derive_homes(draft: Draft) -> None:
    """Record the homes of the host paths that placed tasks write to, on the nodes where those tasks are."""
    state = draft.state
    for owner in sorted((*state.apps, *state.jobs)):
        if is_global(state, owner) or has_several_replicas(state, owner):
            continue
        for path, writes in map_data_paths(state, (state.apps.get(owner) or state.jobs[owner]).spec).items():
            if writes and path not in draft.state.host_path_homes and (tasks := list_placed_tasks(state, owner, path)):
                _create(draft, path, owner, str(tasks[-1].node_id))


def report_split(draft: Draft, home: HostPathHome) -> None:
    places = []
    for node_id in sorted(home.node_ids)[:10]:
        names = format_workloads(draft.state, (owner for owner, each in home.users.items() if each == node_id))
        places.append(f"{node_id} ({names})" if names else node_id)
    cause = f"host path {home.path} is used on several nodes, each with its own files: {', '.join(places)}"
    _raise_alert(draft, home.path, home.node_id or min(home.node_ids), cause)


def report_left_by_restore(draft: Draft, stack: str, restored: PathRestore) -> None:
    cause = (
        f"a restore of stack {stack} has moved host path {restored.path} to node {restored.node_id}. The files on node"
        f" {restored.lost_node} stay there, and may have later writes"
    )
    _raise_alert(draft, restored.path, restored.lost_node, cause)


def _raise_alert(draft: Draft, path: str, node_id: str, cause: str) -> None:
    advice = (
        f"To use one directory, stop the apps that mount it, put the files at {path} on one node, run"
        f" `hivemind volume move {quote(path)} NODE`, and start them. Otherwise, acknowledge this alert"
    )
    alert.raise_alert_of_kind(
        draft, AlertKind.HOST_PATH_SPLIT, _make_subject(path), Severity.WARNING, f"node/{node_id}", f"{cause}. {advice}"
    )


def resolve_alert(draft: Draft, path: str) -> None:
    alert.resolve_alert_of_kind(draft, AlertKind.HOST_PATH_SPLIT, _make_subject(path))


def _make_subject(path: str) -> str:
    """Return a digest of the path, since an alert's id must fit in a URL path."""
    return hashlib.sha256(path.encode()).hexdigest()[:10]
