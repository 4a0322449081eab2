"""Builds the `Entry` that describes a file when a client's folder is synced to a volume.

It runs both on the node and on the client's machine, which may not be Linux.
"""

import hashlib
import os
import socket
import stat
from pathlib import Path

from runtime.portable_files import READ_UNFOLLOWED, to_portable_file_mode
from runtime.volumes.sync.folder_plan import Entry


def identify_folder(folder: Path) -> str:
    """Return the ID of a folder on this machine, for `Entry.origins`. A copy of it has another. Raises OSError."""
    place = f"{socket.gethostname()}\0{folder.resolve()}\0{folder.stat().st_ino}"
    return hashlib.sha256(os.fsencode(place)).hexdigest()[:8]


def describe_file(name: str, status: os.stat_result, folder: int | None = None, *, is_read: bool = True) -> Entry:
    """Return the `Entry` for the file `name`, given its lstat(2) result `status`. Raises OSError.

    `name` is relative to the directory descriptor `folder`. A regular file is hashed only if `is_read` is true.
    """
    rest = to_portable_file_mode(status.st_mode) & 0o777, status.st_uid, status.st_gid
    if stat.S_ISDIR(status.st_mode):
        return Entry("directory", "", *rest)
    if stat.S_ISLNK(status.st_mode):
        return Entry("link", os.readlink(name, dir_fd=folder).replace(os.sep, "/"), *rest, status.st_mtime)
    if not stat.S_ISREG(status.st_mode):
        return Entry("other", "", *rest, status.st_mtime)
    if not is_read:
        return Entry("file", "", *rest, status.st_mtime)
    with open(os.open(name, READ_UNFOLLOWED, dir_fd=folder), "rb") as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            return Entry("other", "", *rest, status.st_mtime)
        return Entry("file", hashlib.file_digest(file, "sha256").hexdigest(), *rest, status.st_mtime)
