"""Queries for routes with `durable_responses`, which delay a response until its writes are on a mirror.

These queries determine which volumes a response waits for, and which mirrors have the acknowledged writes. A request
may write through any app that it reaches, so a route covers all replicated volumes in its namespace.
"""

from collections.abc import Iterable

from consensus.model.app import App
from consensus.model.namespace import strip_namespace
from consensus.model.volume_group import SYNC_INTERVAL_S, VolumeGroup
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.databases import explain_missing_commits, list_volume_databases
from consensus.queries.volumes.volume_groups import find_mounting_workloads, merge_policies
from consensus.store import secondary_indexes
from consensus.store.state import State


def list_apps_with_durable_routes(state: State, namespace: str) -> list[App]:
    return [state.apps[key] for key in state.find(secondary_indexes.DURABLE_APPS, namespace)]


def has_durable_routes(state: State, namespace: str) -> bool:
    return bool(state.get_indexed_keys(secondary_indexes.DURABLE_APPS, namespace))


def must_wait_without_mirror(state: State, namespace: str) -> bool:
    """Return whether responses must keep waiting while no mirror is available to confirm their writes."""
    return any(app.spec.without_copy == "wait" for app in list_apps_with_durable_routes(state, namespace))


def list_replicated_groups(state: State, namespace: str) -> list[VolumeGroup]:
    groups = (state.volume_groups[key] for key in state.find(secondary_indexes.GROUPS_BY_NAMESPACE, namespace))
    return [group for group in groups if _is_replicated(state, group)]


def list_groups_delaying_responses(state: State, namespace: str) -> list[VolumeGroup]:
    return [group for group in list_replicated_groups(state, namespace) if delays_responses(state, group)]


def delays_responses(state: State, group: VolumeGroup) -> bool:
    """Return whether durable responses wait for this volume group to be replicated."""
    if not has_durable_routes(state, group.namespace):
        return False
    return _is_replicated(state, group) and not _has_only_databases(state, group)


def find_sync_interval_s(state: State, group: VolumeGroup) -> float:
    """Return the interval between the group's replication rounds.

    Synchronous groups always use the shortest interval, because only a mirror with recent rounds can confirm writes or
    commits.
    """
    interval_s = merge_policies(state, group.volumes).sync_interval_s
    if interval_s == SYNC_INTERVAL_S or needs_synchronous_replication(state, group.namespace, group.keys):
        return SYNC_INTERVAL_S
    return interval_s


def needs_synchronous_replication(state: State, namespace: str, volumes: Iterable[str]) -> bool:
    """Return whether durable responses or a managed database wait for the mirrors of these volumes."""
    servers = (state.apps[row.app] for name in volumes for row in list_volume_databases(state, name))
    return has_durable_routes(state, namespace) or any(app.spec.database for app in servers)


def _is_replicated(state: State, group: VolumeGroup) -> bool:
    """Return whether the group has more than one copy. An unreplicated volume also has a group while it moves."""
    return merge_policies(state, group.volumes).copies > 1


def _has_only_databases(state: State, group: VolumeGroup) -> bool:
    """Return whether only managed databases use the group. They replicate each commit before acknowledging it."""
    for name in group.keys:
        servers = {row.app for row in list_volume_databases(state, name) if state.apps[row.app].spec.database}
        if not servers or not find_mounting_workloads(state, [name]) <= servers:
            return False
    return True


def list_in_sync_mirrors(state: State, group: VolumeGroup) -> list[str]:
    """Return the mirrors that have every write that a durable route has acknowledged."""
    return group.in_sync_mirror_ids if delays_responses(state, group) else []


def explain_missing_writes(state: State, group: VolumeGroup, node_id: str) -> str:
    """Return why the mirror on `node_id` may lack acknowledged commits or writes, or "" if it has them all."""
    if delays_responses(state, group) and node_id not in group.in_sync_mirror_ids:
        return f"the copy on node {node_id} may lack writes that durable responses have acknowledged"
    return explain_missing_commits(state, group, node_id)


def explain_out_of_sync(state: State, group: VolumeGroup) -> str:
    """Return why no reachable mirror has all acknowledged writes of the group; "" if one has."""
    name = strip_namespace(group.volumes[0])
    if not group.mirrors:
        return f"volume {name} has no replica on another node"
    reachable = [node_id for node_id in group.mirror_ids if not is_node_lost_or_removed(state, node_id)]
    if not reachable:
        return f"node {group.mirror_ids[0]}, which has the replica of volume {name}, is down"
    if all(explain_missing_writes(state, group, node_id) for node_id in reachable):
        return f"the replica of volume {name} on node {reachable[0]} has not caught up"
    return ""
