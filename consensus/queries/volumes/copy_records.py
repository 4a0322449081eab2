"""Queries about the copies of a volume's data on the nodes, and user-facing descriptions of them.

A live copy is the data that containers use. A kept copy is replaced data that is retained for recovery.
"""

from consensus.log.feature_levels import SOURCE_HOMES, VOLUME_COPIES
from consensus.model.alert import AlertKind
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.volume_copies import REASONS, SITE_FILES_SUFFIX, KeptCopy, LiveCopy, live_copy_id
from consensus.queries.volumes.failover_losses import describe_kept_copy_differences
from consensus.store import secondary_indexes
from consensus.store.state import State

_MAX_NAMED_REPLICAS = 5


def tracks_volume_copies(state: State) -> bool:
    """Return whether the cluster tracks volume copies, which it does once all nodes are upgraded."""
    return state.feature_level >= VOLUME_COPIES


def find_live_copy(state: State, volume: str, node_id: str | None) -> LiveCopy | None:
    return None if node_id is None else state.live_copies.get(live_copy_id(volume, node_id))


def list_live_copies(state: State, volume: str) -> list[LiveCopy]:
    """Return the live copies of a volume on all nodes, ordered by node."""
    return [state.live_copies[key] for key in state.find(secondary_indexes.LIVE_COPIES_BY_VOLUME, volume)]


def list_kept_copies(state: State, volume: Volume) -> list[KeptCopy]:
    """Return the kept copies of a volume and of earlier volumes with the same name, newest first."""
    name = volume.namespace, strip_namespace(volume.name)
    copies = (state.kept_copies[key] for key in state.find(secondary_indexes.KEPT_COPIES_BY_VOLUME, name))
    return sorted(copies, key=lambda copy: (-copy.kept_index, -copy.kept_at_s, copy.id))


def list_full_volumes(state: State) -> list[tuple[str, str]]:
    """Return the sorted (volume, node id) pairs of all alerts about full volumes.

    The alerts' subjects have the format of `live_copy_id`.
    """
    parts = (alert.topic[1].partition("@") for alert in state.list_alerts(AlertKind.VOLUME_FULL))
    return sorted((volume, node_id) for volume, _, node_id in parts)


def is_member(state: State, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and node.status is not NodeStatus.LEFT


def is_node_lost_or_removed(state: State, node_id: str) -> bool:
    """Return whether the node is lost, or no longer a member."""
    return not is_member(state, node_id) or state.nodes[node_id].status is NodeStatus.LOST


def list_tasks_using_volume(state: State, volume: str) -> list[Task]:
    """Return the tasks that mount a volume, excluding the tasks of finished runs.

    An ended attempt of an unfinished run counts, because the next attempt is about to start.
    """
    return [
        task
        for task in state.list_tasks_mounting_volume(volume)
        if not task.is_finished_job_attempt or (task.run in state.runs and not state.runs[task.run].status.finished)
    ]


def explain_immovable_host_path(volume: Volume) -> str:
    """Return why a hostpath volume cannot move while its node is available."""
    return (
        f"volume {volume.name!r} is the directory {volume.path} on node {volume.node_id}, which the cluster does not"
        " copy: it can move only if that node is lost or removed"
    )


def list_tasks_blocking_data_replacement(state: State, volume: Volume, node_id: str | None) -> list[Task]:
    """Return the tasks that must be stopped before the volume's data is replaced on `node_id`.

    Tasks that are only waiting for missing data, or for data on a removed node, need not be stopped.
    """
    if not tracks_volume_copies(state):
        # Older nodes also count finished runs, and all nodes must apply a command identically.
        return state.list_tasks_mounting_volume(volume.name)
    users, home = list_tasks_using_volume(state, volume.name), volume.node_id
    if home is None:
        return users
    copy = find_live_copy(state, volume.name, home)
    if is_member(state, home) and (copy is None or copy.status != "missing"):
        return users
    if node_id == home:
        return []
    return [task for task in users if task.bound_to or task.node_id not in (None, home)]


def list_reachable_mirror_nodes(state: State, volume: Volume) -> list[str]:
    """Return the reachable nodes whose mirror of the volume could be promoted, according to the state."""
    group = state.volume_groups.get(state.group_by_volume.get(volume.name, ""))
    if group is None or (group.failover is not None and group.failover.lacks_copy):
        return []
    mirrors = [mirror for mirror in group.mirrors if not is_node_lost_or_removed(state, mirror.node_id)]
    # A mirror that is not current may still have complete snapshots from before the last change of writer, which a user
    # may promote.
    return [mirror.node_id for mirror in mirrors if mirror.current] or [mirror.node_id for mirror in mirrors]


def suggest_mirror_promotion(state: State, volume: Volume) -> str:
    """Return advice on promoting a mirror on another node, or "" if no mirror is reachable."""
    nodes = list_reachable_mirror_nodes(state, volume)
    if not nodes:
        return ""
    command = f"`hivemind volume promote {strip_namespace(volume.name)} -n {volume.namespace}`"
    return f"go on with the copy on node {' or '.join(nodes)} with {command}"


def describe_why_kept(copy: KeptCopy) -> str:
    """Describe why a kept copy is not in use."""
    if copy.base is not None:
        return f"the volume failed over; {describe_kept_copy_differences(copy)}"
    if copy.undo is not None and copy.undo.is_partial:
        return f"the changed files from before {copy.undo.cause}"
    return REASONS[copy.reason] if copy.undo is None else f"the data from before {copy.undo.cause}"


def describe_kept_copy(state: State, copy: KeptCopy) -> str:
    """Return a message that reports a kept copy and lists the commands to read, restore or delete it."""
    name, rest = strip_namespace(copy.volume), f"-n {copy.namespace}"
    if copy.reason == "site_files":
        return _describe_saved_site_files(state, copy)
    volume = state.volumes.get(copy.volume)
    is_folder = state.feature_level >= SOURCE_HOMES and volume is not None and volume.type == "hostpath"
    option = f"--volume {name}-old {rest}" if is_folder else rest
    return (
        f"node {copy.node_id} has a copy of volume {name} that is not in use ({describe_why_kept(copy)}):"
        f" read it with `hivemind volume kept backup {copy.id} {name}.backup {rest}`,"
        f" use it with `hivemind volume kept restore {copy.id} {option}`,"
        f" or delete it with `hivemind volume kept rm {copy.id} {rest}`"
    )


def _describe_saved_site_files(state: State, copy: KeptCopy) -> str:
    app, rest = copy.volume.removesuffix(SITE_FILES_SUFFIX), f"-n {copy.namespace}"
    service, file = strip_namespace(app), f"{strip_namespace(copy.volume)}.tar.gz"
    slots = sorted({task.slot for task in state.list_app_tasks(app) if task.wanted and not task.run})
    if 1 < len(slots) <= _MAX_NAMED_REPLICAS:
        uploads = ", ".join(f"`hivemind cp - {service}.{slot}:/ {rest} < {file}`" for slot in slots)
    else:
        uploads = (
            f"`hivemind cp - {service}:/ {rest} < {file}` (with several replicas, repeat that with each one's ID"
            f" instead of {service})"
        )
    return (
        f"node {copy.node_id} has saved the files that a removed container of {service} had outside its volumes."
        " Outside the project's folder, because they may hold passwords, download them with"
        f" `hivemind volume kept backup {copy.id} {file} --compression gzip {rest}`;"
        f" put them back with {uploads};"
        f" delete {file} at once; and when every replica has them, delete the copy with"
        f" `hivemind volume kept rm {copy.id} {rest}`. To stop saving files such as logs, name all of them with"
        f" `hivemind set web {rest} --discard-path PATH`"
    )


def describe_unreachable_data(state: State, volume: Volume) -> str:
    """Explain what a restore, reset or deletion means for the volume's data on an unreachable node.

    Returns "" if the volume has no data on such a node.
    """
    home, copy = volume.node_id, find_live_copy(state, volume.name, volume.node_id)
    if volume.type != "local" or home is None or not is_node_lost_or_removed(state, home):
        return ""
    if copy is not None and copy.status == "new":
        return ""
    data = f"Node {home} is unreachable, and may have newer data of volume {strip_namespace(volume.name)}."
    if not tracks_volume_copies(state):
        return f"{data} Upgrade that machine before it returns: an older version deletes the data."
    return (
        f"{data} That data is not deleted: when the machine returns, it is a kept copy, which you can read, restore or"
        f" delete (`hivemind volume kept ls -n {volume.namespace}`)."
    )
