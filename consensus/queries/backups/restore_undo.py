"""Decides whether and how a stack restore can be undone. An undo brings back what was replaced and is reachable."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from consensus.log.feature_levels import PARTIAL_RESTORES
from consensus.model.namespace import strip_namespace
from consensus.model.restore import PathRestore, Restore, RestoreSource, VolumeRestore
from consensus.model.stack_deploy import DeployAuthor
from consensus.model.volume_copies import KeptCopy
from consensus.queries.backups.restores import find_volume
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import find_comounted_volumes
from consensus.store.state import State


def find_undoable_restore(state: State, stack: str) -> Restore | None:
    """Return the last restore that changed the stack, if it still holds the previous objects, otherwise None."""
    return next((row for row in reversed(state.list_restores(stack)) if row.previous is not None), None)


def explain_why_not_undoable(state: State, row: Restore) -> str:
    """Return why a restore cannot be undone, or "" if it can.

    Data on an unreachable node does not prevent the undo of the rest, if the restored data can stay in its place.
    """
    is_strict = state.feature_level < PARTIAL_RESTORES
    reachable, unreachable = map_reachable_undo_copies(state, row), list[str]()
    for each in _list_changed_volumes(row):
        copy = state.kept_copies.get(each.kept_copy)
        if each.awaits_dump_load and not each.kept_copy:
            return f"volume {each.name} had no data before"
        if each.kept_copy and copy is None:
            return f"the earlier data of volume {each.name} has expired, was deleted, or is in use again"
        if copy is not None and each.name not in reachable:
            unreachable.append(
                f"the earlier data of volume {each.name} is on node {copy.node_id}, which is unreachable"
            )
            if is_strict or each.awaits_dump_load or _would_separate(state, row.stack, each.name, reachable):
                return unreachable[-1]
    for path in (each for each in row.paths if is_node_lost_or_removed(state, each.node_id)):
        unreachable.append(f"the previous contents of {path.path} are on node {path.node_id}, which is unreachable")
        if is_strict or not path.is_applied:
            return unreachable[-1]
    unreachable += (
        f"the earlier contents of {each.path} are on node {each.lost_node}, which is unreachable"
        for each in row.paths
        if each.lost_node and is_node_lost_or_removed(state, each.lost_node)
    )
    if reachable or _list_undoable_paths(state, row) or not (row.has_only_data or row.has_only_paths or unreachable):
        return ""
    return unreachable[0] if unreachable else "it has only replaced data that was lost"


def _list_changed_volumes(row: Restore) -> list[VolumeRestore]:
    """Return the swapped and the promoted volumes. If a volume is both, the promotion has replaced its earlier data."""
    return list({each.name: each for each in (*row.volumes, *row.promotions)}.values())


def map_reachable_undo_copies(state: State, row: Restore) -> dict[str, KeptCopy]:
    """Return the replaced data that an undo can bring back now, by volume name."""
    copies = {each.name: state.kept_copies.get(each.kept_copy) for each in _list_changed_volumes(row)}
    return {
        name: copy
        for name, copy in copies.items()
        if copy is not None and copy.found and not is_node_lost_or_removed(state, copy.node_id)
    }


def warn_of_partial_undo(state: State, stack: str, copy: KeptCopy) -> str:
    """Return a warning if reverting one volume to `copy` would undo only a part of a stack's restore; otherwise ""."""
    if (row := find_undoable_restore(state, stack)) is None or explain_why_not_undoable(state, row):
        return ""
    copies = {each.id for each in map_reachable_undo_copies(state, row).values()}
    if copy.id not in copies or (row.has_only_data and len(copies) == 1 and not row.paths):
        return ""
    return (
        "This reverts only one volume, which may no longer match the rest of the stack, and `backup undo` is then"
        f" refused. To revert all of restore {row.number}, run `hivemind backup undo {stack}` instead."
    )


def _would_separate(state: State, stack: str, name: str, returning: Mapping[str, KeptCopy]) -> bool:
    """Return whether a volume that stays would be on another node than a volume that is mounted with it."""
    if (volume := find_volume(state, stack, name)) is None:
        return False
    others = map(strip_namespace, find_comounted_volumes(state, volume.name))
    return any(returning[each].node_id != volume.node_id for each in others if each in returning)


def _list_undoable_paths(state: State, row: Restore) -> list[PathRestore]:
    return [
        each
        for each in row.paths
        if (_can_return(state, row, each) if each.lost_node else not is_node_lost_or_removed(state, each.node_id))
    ]


def _can_return(state: State, row: Restore, path: PathRestore) -> bool:
    """Return whether the node that a path has left is back, with the path and the volumes that were replaced there."""
    if not path.is_applied or is_node_lost_or_removed(state, path.lost_node):
        return False
    copies = (state.kept_copies.get(each.kept_copy) for each in _list_changed_volumes(row))
    has_volumes = all(each.found for each in copies if each is not None and each.node_id == path.lost_node)
    return has_volumes and state.nodes[path.lost_node].host_paths.get(path.path, True)


def _make_path_undo(path: PathRestore) -> PathRestore:
    undo = replace(path, origin=path.token, keeps=(), backup=None)
    if path.lost_node:
        # The earlier contents are still in place on that node, so only the home moves.
        return replace(undo, node_id=path.lost_node, former_home=path.lost_node, lost_node=path.node_id)
    # A path that was never applied may have no previous contents to check.
    return replace(undo, is_fetched=not path.is_applied, is_applied=False)


def _describe_data_left_by_undo(state: State, row: Restore) -> Iterator[str]:
    reachable, paths = map_reachable_undo_copies(state, row), _list_undoable_paths(state, row)
    for each in (each for each in _list_changed_volumes(row) if each.name not in reachable):
        if (copy := state.kept_copies.get(each.kept_copy)) is None:
            yield f"volume {each.name} had no data before, and keeps the restored data"
        else:
            yield (
                f"volume {each.name} keeps the restored data, because its earlier data is on the unreachable node"
                f" {copy.node_id}; if that returns, use `hivemind volume kept restore {copy.id} -n {row.stack}`"
            )
    for path in (each for each in row.paths if each not in paths):
        node_id = path.lost_node or path.node_id
        yield f"host path {path.path} keeps the restored data; its earlier contents are on node {node_id}"


def make_undo_restore(state: State, row: Restore, author: DeployAuthor | None) -> Restore:
    """Return the restore that undoes `row`. Call it only if `explain_why_not_undoable` returns ""."""
    volumes = (
        VolumeRestore(
            name=name,
            source="kept",
            origin=copy.id,
            node_id=copy.node_id,
            engine_name=copy.engine_name,
            is_fetched=True,
        )
        for name, copy in map_reachable_undo_copies(state, row).items()
    )
    return Restore(
        stack=row.stack,
        kind="undo",
        author=author,
        source=RestoreSource(stack=row.stack, at_s=row.swapped_at_s or 0.0, undoes=row.number),
        volumes=tuple(volumes),
        contents=None if row.has_only_paths or row.has_only_data else row.previous,
        paths=tuple(map(_make_path_undo, _list_undoable_paths(state, row))),
        has_only_data=row.has_only_data,
        has_only_paths=row.has_only_paths,
        removes=row.created,
        warnings=tuple(_describe_data_left_by_undo(state, row)),
    )
