"""Restores of data from before `volume share`, whose volume has since become a folder of a node.

Other stacks and programs may use that folder, so it is treated like any host path: a restore replaces it only if the
request names it. Turning the folder into a local volume again would split the data.
"""

from collections.abc import Iterator
from shlex import quote

from msgspec.structs import replace

from api.http.errors import Conflict
from consensus.model.mounts import normalize_path
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from consensus.model.restore import Restore, VolumeRestore
from consensus.model.volume import Volume
from consensus.queries.backups.restores import find_volume
from consensus.queries.mount_sources.folder_shares import list_current_sources
from consensus.store.state import State


def _find_shared_folder(state: State, stack: str, name: str) -> Volume | None:
    volume = find_volume(state, stack, name)
    return volume if volume is not None and volume.type == "hostpath" and volume.sources else None


def _is_whole_folder(volume: Volume) -> bool:
    """Return whether the stack mounts the whole directory. Otherwise it has files that the volume never had."""
    return any(not each.sub_path for each in list_current_sources(volume))


def map_folder_entries(state: State, point: RecoveryPoint) -> dict[str, VolumeEntry]:
    """Return the saved volumes that can replace the folder which they have become, by the folder's path."""
    archives = (each for each in point.volumes if not (each.host_path or each.dump))
    pairs = ((_find_shared_folder(state, point.name, each.name), each) for each in archives)
    return {normalize_path(volume.path or ""): each for volume, each in pairs if volume and _is_whole_folder(volume)}


def leave_shared_folders(state: State, row: Restore) -> Restore:
    """Return `row` without the volumes that are folders now, and with a warning for each folder that it leaves.

    Raises Conflict if the restore is only about data, and would skip some.
    """
    folders = {each.name: it for each in row.volumes if (it := _find_shared_folder(state, row.stack, each.name))}
    if not folders:
        return row
    left = list(_describe_left_folders(row, folders))
    volumes = tuple(each for each in row.volumes if each.name not in folders)
    if left and row.has_only_data and (row.kind != "undo" or not (volumes or row.paths)):
        raise Conflict(left[0])
    contents = row.contents
    if contents is not None:
        # As a local volume without restored data, it would count as empty, and its one-shot services would run again.
        saved = {name: folders.get(name) or each for name, each in contents.objects.volumes.items()}
        contents = replace(contents, objects=replace(contents.objects, volumes=saved))
    return replace(row, volumes=volumes, contents=contents, warnings=(*row.warnings, *left))


def _describe_left_folders(row: Restore, folders: dict[str, Volume]) -> Iterator[str]:
    replaced = {each.volume for each in row.paths}
    for each in row.volumes:
        if (volume := folders.get(each.name)) is not None and each.name not in replaced:
            fact = f"volume {each.name} is now the folder {volume.path} on node {volume.node_id}, which keeps its files"
            yield f"{fact}: {_suggest_earlier_data(row, each, volume)}"


def _suggest_earlier_data(row: Restore, saved: VolumeRestore, volume: Volume) -> str:
    if saved.source == "kept":
        return f"the earlier data stays in the kept copy {saved.origin}"
    if saved.source == "snapshot":
        return f"`hivemind volume list -n {row.stack}` shows the snapshot with the earlier data"
    if saved.source == "archive" and _is_whole_folder(volume):
        option = f"--host-path {quote(normalize_path(volume.path or ''))}"
        command = f"hivemind backup restore {row.stack} --point {row.source.point} {option}"
        return f"to replace them too, run `{command}{' --only-host-paths' * row.has_only_data}`"
    return f"`hivemind stack clone {row.stack} NAME --point {row.source.point}` gives a new stack the earlier data"
