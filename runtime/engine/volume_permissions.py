"""Set the ownership and permissions of a volume's directory. All functions block: use a worker thread."""

import os
import stat
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

_GROUP_WRITES = stat.S_ISGID | stat.S_IRWXG
"""The mode bits for group write access. With setgid, new files inherit the directory's group."""

_GROUP_XATTR = "trusted.hivemind.group"
"""The extended attribute that records the group last applied to a volume's files. Containers cannot set it."""


class DirectoryPermissions(Struct, frozen=True, kw_only=True):
    """The permissions of a directory.

    Attributes:
        mode: None keeps the present bits.
        gid: the group that may write; None keeps the present group.
        owner: the new owner of the directory itself (not of its files), applied only if root owns it.
    """

    mode: int | None = None
    gid: int | None = None
    owner: int | None = None

    def compute_new_mode(self, mode: int) -> int:
        """Return the new permission bits for a directory whose current mode is `mode`."""
        mode = stat.S_IMODE(mode) if self.mode is None else self.mode
        return mode if self.gid is None else mode | _GROUP_WRITES


def apply_directory_permissions(directory: Path, access: DirectoryPermissions) -> None:
    """Apply `access` to a directory. A group is also applied recursively, but only once per group.

    Applying it only once lets a container choose other permissions for its files later, as databases do. The marker is
    written last, so an interrupted walk through many files is repeated. Raises OSError.
    """
    if access.owner is not None and directory.stat().st_uid == 0:
        os.chown(directory, access.owner, -1)
    mark = str(access.gid).encode()
    if access.gid is not None and _read_group_xattr(directory) == mark:
        return
    status = directory.stat()
    mode = access.compute_new_mode(status.st_mode)
    if stat.S_IMODE(status.st_mode) != mode or access.gid not in (None, status.st_gid):
        if access.gid is not None:
            _grant_group_recursively(directory, access.gid)
            os.chown(directory, -1, access.gid)
        directory.chmod(mode)
    if access.gid is not None:
        # Without extended attributes, the directory's own permissions serve as the marker.
        with suppress(OSError):
            os.setxattr(directory, _GROUP_XATTR, mark)


def _read_group_xattr(directory: Path) -> bytes:
    try:
        return os.getxattr(directory, _GROUP_XATTR)
    except OSError:
        return b""


def _grant_group_recursively(directory: Path, gid: int) -> None:
    """Give the group read and write access to everything below `directory`.

    Symbolic links are never followed, even if a container swaps one in for a file during the walk. Files that are
    deleted meanwhile are skipped.
    """
    for _, folders, files, folder in os.fwalk(directory, follow_symlinks=False):
        for name in (*folders, *files):
            with suppress(FileNotFoundError):
                _grant_group(name, folder, gid)


def _grant_group(name: str, folder: int, gid: int) -> None:
    os.chown(name, -1, gid, dir_fd=folder, follow_symlinks=False)
    mode = os.lstat(name, dir_fd=folder).st_mode
    if stat.S_ISDIR(mode) or stat.S_ISREG(mode):
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
        try:
            group = _GROUP_WRITES if stat.S_ISDIR(mode) else stat.S_IRGRP | stat.S_IWGRP
            os.fchmod(file, stat.S_IMODE(mode) | group)
        finally:
            os.close(file)
