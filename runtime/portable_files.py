"""Portable helpers for reading a user's project files on Linux, macOS and Windows.

The CLI packs project folders on all three systems. The rest of this package runs only on Linux.
"""

import os
import stat
import sys
from pathlib import Path

if sys.platform == "win32":
    READ_UNFOLLOWED = os.O_RDONLY | os.O_BINARY
else:
    READ_UNFOLLOWED = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
"""Flags for `os.open` that neither follow a symbolic link nor block on a pipe, on systems that support that."""
WORK_PREFIX = ".hivemind-restore"
"""The name prefix of the directory next to a host path in which a node keeps its new and previous contents.

It may lie in a project's folder, but is no part of the project, and only root can read it.
"""
_WINDOWS_PERMISSIONS = 0o755


def to_portable_file_mode(mode: int) -> int:
    """Return the permissions that a local file with `mode` gets in the cluster.

    Windows reports every file as world-writable and no script as executable, so its files get the same permissions as
    in `docker build`.
    """
    if sys.platform == "win32":
        return _WINDOWS_PERMISSIONS
    return stat.S_IMODE(mode)


def read_at(descriptor: int, size: int, at: int) -> bytes:
    """Read up to `size` bytes from offset `at`. This may change the file position. Raises OSError."""
    if sys.platform == "win32":
        os.lseek(descriptor, at, os.SEEK_SET)
        return os.read(descriptor, size)
    return os.pread(descriptor, size, at)


def count_hole_bytes(status: os.stat_result) -> int:
    """Return how many bytes of a sparse file take no disk space. Always 0 except on Linux.

    Windows does not report this, and on macOS a compressed file is indistinguishable from a sparse one.
    """
    if sys.platform != "linux":
        return 0
    return max(0, status.st_size - status.st_blocks * 512)


def make_relative(path: Path, folder: Path) -> str:
    """Return `path` relative to `folder`, with forward slashes. A path on another Windows drive stays absolute."""
    try:
        return os.path.relpath(path, folder).replace(os.sep, "/")
    except ValueError:
        return path.as_posix()
