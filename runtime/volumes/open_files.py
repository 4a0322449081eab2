"""Finds out whether any process of this machine has a file open for writing. It blocks."""

from __future__ import annotations

import os
import stat
from collections.abc import Collection
from contextlib import suppress

_GONE_OR_FOREIGN = (FileNotFoundError, ProcessLookupError, PermissionError)
"""A daemon that is not root sees only its user's processes, and only those can be its containers."""


def has_writer(names: Collection[str], files: Collection[tuple[int, int]]) -> bool:
    """`files` has the device and inode of each file, and `names` their names without directories. Raises OSError."""
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(*_GONE_OR_FOREIGN):
            if any(_writes(f"/proc/{pid}/fd/{number}", names, files) for number in os.listdir(f"/proc/{pid}/fd")):
                return True
    return False


def _writes(link: str, names: Collection[str], files: Collection[tuple[int, int]]) -> bool:
    with suppress(*_GONE_OR_FOREIGN):
        # Only files with the right name are examined: stat(2) hangs for those of an unreachable NFS server.
        if os.path.basename(os.readlink(link)) in names and os.lstat(link).st_mode & stat.S_IWUSR:
            status = os.stat(link)
            return (status.st_dev, status.st_ino) in files
    return False
