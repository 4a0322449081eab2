"""Checks whether a node may leave the cluster, and warns about the data that would be lost."""

from consensus.model.namespace import format_for_command
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.data_transfers import list_sites_on_node
from consensus.queries.volumes.host_path_homes import list_paths_used_on, suggest_path_move
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store.state import State

_MAX_NAMED = 5


def explain_last_node(state: State, node_id: str) -> str:
    """Return why the node must stay, or "" if it may leave.

    It must stay if there are apps and all other nodes are lost, removed or draining.
    """
    if any(
        not node.draining and not is_node_lost_or_removed(state, node.id)
        for node in state.nodes.values()
        if node.id != node_id
    ):
        return ""
    if all(task.is_finished_job_attempt for task in state.tasks.values()):
        return ""
    others = sorted(state.nodes.keys() - {node_id})
    if not others:
        return "this is the last node, and no other could run its apps: delete them first"
    return (
        f"this is the last node that could run the apps, since the others ({', '.join(others[:_MAX_NAMED])}) are"
        " drained, leaving or lost: delete the apps first, or bring a node back with `hivemind node activate NODE`"
    )


def describe_left_behind(state: State, node_id: str) -> list[str]:
    """Return warnings for the unreplicated volumes, host paths and PHP sites' files that would stay on the machine."""
    volumes = [
        volume
        for _, volume in sorted(state.volumes.items())
        if volume.type == "local" and volume.node_id == node_id and not volume.snapshot
    ]
    left = [each for each in volumes if (group := find_volume_group(state, each.name)) is None or not group.mirrors]
    warnings = [
        f"volume {each.name} has no replica, so its data stays on this machine and its apps cannot run: move it with"
        f" `hivemind volume move {format_for_command(each.name, each.namespace)} NODE`"
        for each in left[:_MAX_NAMED]
    ]
    if len(left) > _MAX_NAMED:
        warnings.append(f"so do {len(left) - _MAX_NAMED} more volumes")
    if paths := list_paths_used_on(state, node_id):
        warnings.append(
            f"the files of host path {', '.join(paths)} stay on this machine, and their apps then start without them:"
            f" {suggest_path_move(*paths[:_MAX_NAMED])}"
        )
    saved = (each for each in state.kept_copies.values() if each.node_id == node_id and each.reason == "site_files")
    if sites := sorted({*list_sites_on_node(state, node_id), *(each.namespace for each in saved)}):
        more = f" and {len(sites) - _MAX_NAMED} more" if sites[_MAX_NAMED:] else ""
        warnings.append(
            f"any files that PHP site {', '.join(sites[:_MAX_NAMED])}{more} has written outside its volumes here stay"
            " in this machine's engine, so do not erase the machine. To get them, join it again, and see"
            f" `hivemind volume kept ls -n {sites[0]}`"
        )
    return warnings
