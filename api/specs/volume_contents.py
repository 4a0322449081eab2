"""Asks nodes whether a changed mount would hide the files in a volume."""

from msgspec import Struct

from api.dispatch.call import Call
from consensus.model.volume import Volume
from runtime.volumes.gateway import LIST_FILES, FileRequest
from runtime.volumes.results import PathMissing, PathRefused, VolumeNotHere


class VolumePath(Struct, frozen=True):
    """A path in a local volume that is on a node. The empty path is the volume's root."""

    volume: Volume
    path: str = ""


async def would_hide_files(call: Call, old: VolumePath, new: VolumePath | None) -> bool:
    """Return whether `old` has files, and `new` has none or does not exist yet. Raises VolumeUnreachable."""
    keeps_files = new is not None and await _has_files(call, new, if_file=True)
    return not keeps_files and await _has_files(call, old)


async def _has_files(call: Call, place: VolumePath, *, if_file: bool = False) -> bool:
    """Return whether a folder of a volume has entries. If the path is a file, return `if_file`."""
    volume = place.volume
    assert volume.node_id is not None
    try:
        found = await call.deps.nodes.call(volume.node_id, LIST_FILES, FileRequest(volume.name, f"/{place.path}"))
    except PathMissing, VolumeNotHere:
        return False
    except PathRefused:
        return if_file  # It is no folder. An engine also leaves an empty file as a mount point.
    return found.total > 0
