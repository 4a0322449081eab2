"""Check that a snapshot of a PostgreSQL server's volume would contain its whole data directory.

The directory as the server sees it is compared, file by file, with the directory in the volume. This detects mounts of
any kind and origin, symbolic links and nested subvolumes, all of which a snapshot omits.
"""

import os
import re
import stat
from contextlib import ExitStack, suppress
from pathlib import Path

from runtime.volumes import file_access
from runtime.volumes.results import PathMissing, PathRefused

_REQUIRED_ENTRIES = re.compile(
    r"base|global|PG_VERSION|postgresql\.auto\.conf|pg_(commit_ts|logical|multixact|replslot|tblspc|twophase|wal|xact)"
)
"""The entries that recovery needs. The server empties its other directories at each start, or after a crash."""
_TEMPORARY = "pgsql_tmp"
_MAX_DEPTH = 3
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


def explain_data_outside_volume(seen: Path, volume: Path, directory: str) -> str:
    """Describe any part of the server's data directory `seen` that lies outside the volume's `directory`.

    Returns "" if the volume contains everything. Blocks. Raises OSError.
    """
    elsewhere = "its data directory is not in the volume: a symbolic link or another mount points elsewhere"
    try:
        with (
            file_access.open_directory(seen, []) as own,
            file_access.open_directory(volume, file_access.split_path(directory)) as stored,
        ):
            return _compare_directories(own, stored, []) if os.path.sameopenfile(own, stored) else elsewhere
    except PathMissing, PathRefused:
        return elsewhere


def _compare_directories(own: int, stored: int, names: list[str]) -> str:
    # A database has a file for each table. The directory listing reveals links without a system call per file.
    has_tables = len(names) == 2 and names[0] == "base"
    with os.scandir(own) as entries:
        found = sorted(each.name for each in entries if not (has_tables and each.is_file(follow_symlinks=False)))
    for name in found:
        if name == _TEMPORARY or not (names or _REQUIRED_ENTRIES.fullmatch(name)):
            continue
        # The server creates and removes files meanwhile.
        with suppress(FileNotFoundError):
            if problem := _compare_entry(own, stored, [*names, name]):
                return problem
    return ""


def _compare_entry(own: int, stored: int, names: list[str]) -> str:
    name, path = names[-1], "/".join(names)
    before, in_volume, after = (os.lstat(name, dir_fd=folder) for folder in (own, stored, own))
    if stat.S_ISLNK(before.st_mode):
        return f"{path} in its data directory is a symbolic link, and must be in the directory itself"
    is_hidden = os.path.samestat(before, after) and not os.path.samestat(before, in_volume)
    if is_hidden or before.st_dev != os.fstat(own).st_dev:
        return f"{path} in its data directory is a separate mount or subvolume, and must be in the same volume"
    # The links in pg_tblspc belong to tablespaces, which are detected by querying the server instead.
    if not stat.S_ISDIR(before.st_mode) or name == "pg_tblspc" or len(names) == _MAX_DEPTH:
        return ""
    with ExitStack() as stack:
        folders = []
        for parent in (own, stored):
            folders.append(os.open(name, _DIRECTORY, dir_fd=parent))
            stack.callback(os.close, folders[-1])
        return _compare_directories(folders[0], folders[1], names)
