"""Finds out whether a host path has files, is an empty directory, or is no data of this node. Blocks on I/O."""

import os
import stat
from collections.abc import Iterable
from pathlib import Path

from consensus.model.host_path_home import PathKind
from runtime.data_mounts.memory_folder import find_mount_point
from runtime.mountinfo import list_mount_points

_NETWORK_FILE_SYSTEMS = frozenset((
    "afs", "beegfs", "ceph", "cifs", "davfs", "gfs2", "glusterfs", "gpfs", "lustre", "nfs", "nfs4", "ocfs2", "smb3",
    "fuse.ceph-fuse", "fuse.gcsfuse", "fuse.glusterfs", "fuse.juicefs", "fuse.mfs", "fuse.rclone", "fuse.s3fs",
    "fuse.seaweedfs", "fuse.sshfs",
))  # fmt: skip
_MAX_ENTRIES = 64
"""The number of subdirectories and symlinks from which a directory counts as filled, which bounds the search."""


def map_path_kinds(paths: Iterable[str]) -> dict[str, PathKind]:
    """Return the kind of each of `paths`."""
    try:
        mounts = Path("/proc/self/mountinfo").read_text(errors="surrogateescape")
    except FileNotFoundError:
        mounts = ""  # Only Linux has it.
    return {path: classify_path(path, mounts) for path in paths}


def classify_path(path: str, mounts: str) -> PathKind:
    """Return the kind of a path. `mounts` is the text of mountinfo. A path that cannot be read may have files."""
    try:
        found = os.stat(path)
        mount = find_mount_point(found.st_dev, mounts)
        if mount is not None and mount.file_system in _NETWORK_FILE_SYSTEMS:
            return "homeless"
        if stat.S_ISDIR(found.st_mode):
            return "files" if _has_mounts(path, mounts) or _has_files(path) else "empty"
    except OSError:
        return "files"
    return "files" if stat.S_ISREG(found.st_mode) else "homeless"


def _has_mounts(directory: str, mounts: str) -> bool:
    """Return whether something is mounted below a directory. Searching there could hang on an unreachable server."""
    prefix = os.path.realpath(directory) + "/"
    return any(each.startswith(prefix) for each in list_mount_points(mounts))


def _has_files(directory: str) -> bool:
    """Return whether a directory tree has a regular file. A new system has only entries such as /media/cdrom."""
    unread, seen = [directory], 0
    while unread:
        with os.scandir(unread.pop()) as entries:
            for entry in entries:
                seen += 1
                if seen >= _MAX_ENTRIES or entry.is_file():
                    return True
                if entry.is_dir(follow_symlinks=False) and entry.name != "lost+found":
                    unread.append(entry.path)
    return False
