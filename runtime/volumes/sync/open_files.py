"""Checks whether any process on this machine has a file open for writing. The check blocks."""

import os
import stat
from collections.abc import Collection
from contextlib import suppress

_GONE_OR_FOREIGN = (FileNotFoundError, ProcessLookupError, PermissionError)
"""Errors for a process that has exited or belongs to another user. A non-root daemon sees only its own user's
processes, but only those can be its containers.
"""


def has_writer(names: Collection[str], files: Collection[tuple[int, int]]) -> bool:
    """Return whether any process has one of `files` open for writing. Raises OSError.

    `files` holds each file's device and inode, and `names` holds their base names.
    """
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(*_GONE_OR_FOREIGN):
            if any(
                _is_fd_open_for_writing(f"/proc/{pid}/fd/{number}", names, files)
                for number in os.listdir(f"/proc/{pid}/fd")
            ):
                return True
    return False


def _is_fd_open_for_writing(link: str, names: Collection[str], files: Collection[tuple[int, int]]) -> bool:
    with suppress(*_GONE_OR_FOREIGN):
        # Check the name first: stat(2) hangs for files on an unreachable NFS server.
        if os.path.basename(os.readlink(link)) in names and os.lstat(link).st_mode & stat.S_IWUSR:
            status = os.stat(link)
            return (status.st_dev, status.st_ino) in files
    return False
