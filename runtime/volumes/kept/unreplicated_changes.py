"""Finds unreplicated changes by comparing a former writer's retained copy with the promoted snapshot.

That comparison ignores timestamps, because after a power failure btrfs may replay a file's data without its times. No
container may write to either tree. The functions block, and raise OSError.
"""

import os
import stat
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

from runtime.volumes.archives.xattrs import attributes
from runtime.volumes.kept.shared_extents import share_all_blocks
from runtime.volumes.results import ChangeKind, UnreplicatedChange

_CHUNK_BYTES = 1 << 20
_DATABASE_MARKS = frozenset({"PG_VERSION", "ibdata1", "aria_log_control", "WiredTiger", "CURRENT", "write.lock"})
"""Files that identify the data directories of PostgreSQL, MySQL, MariaDB, MongoDB, LevelDB, RocksDB and Lucene."""
_STATE_SUFFIXES = ("-wal", "-shm", "-journal", ".wal", ".aof", ".rdb", ".lock", ".pid")
"""Suffixes of journals and locks. A stale journal corrupts its database, and a stale lock blocks its program."""


def list_changes(
    kept: Path, base: Path, skipped: Collection[str] = (), checkpoint: Callable[[], None] = lambda: None
) -> Iterator[UnreplicatedChange]:
    """Yield the changes from the tree `base` to the tree `kept`.

    `skipped` lists relative directories to ignore; "" means the root.
    """
    return _compare_trees(kept, base, skipped, checkpoint, has_base=True)


def list_files_changed_since(
    kept: Path, since_s: float, skipped: Collection[str] = (), checkpoint: Callable[[], None] = lambda: None
) -> Iterator[UnreplicatedChange]:
    """Yield the files of `kept` that changed after the Unix time `since_s`, all as missing.

    This replaces `list_changes` if the promoted snapshot is gone. It finds no deletions and no renamed directories.
    """
    files = _compare_trees(kept, kept, skipped, checkpoint, has_base=False)
    # Programs can set a file's modification time, but not its change time.
    return (each for each in files if (kept / os.fsdecode(each.path)).lstat().st_ctime >= since_s)


def _compare_trees(
    kept: Path, base: Path, skipped: Collection[str], checkpoint: Callable[[], None], *, has_base: bool
) -> Iterator[UnreplicatedChange]:
    waiting = [("", True, has_base, False)]
    while waiting:
        folder, in_kept, in_base, in_database = waiting.pop()
        if folder in skipped:
            continue
        news, olds = _list_entries(kept / folder) if in_kept else {}, _list_entries(base / folder) if in_base else {}
        in_database |= not _DATABASE_MARKS.isdisjoint(news)
        for name in news.keys() | olds.keys():
            checkpoint()
            path = os.path.join(folder, name)
            is_folder, was_folder = news.get(name, False), olds.get(name, False)
            if is_folder or was_folder:
                waiting.append((path, is_folder, was_folder, in_database))
            file = (kept if name in news else base) / path
            kind: ChangeKind = "deleted" if name not in news else "modified" if name in olds else "missing"
            if kind == "modified":
                is_listed = not _are_files_equal(file, base / path, checkpoint)
            else:
                # List a directory only if it is empty. Otherwise its files represent it.
                is_listed = not ((is_folder or was_folder) and _list_entries(file))
            if is_listed:
                status, is_internal = file.lstat(), in_database or name.endswith(_STATE_SUFFIXES)
                size = status.st_size if stat.S_ISREG(status.st_mode) else 0
                yield UnreplicatedChange(os.fsencode(path), kind, size, status.st_mtime, is_internal)


def _list_entries(folder: Path) -> dict[str, bool]:
    """Map each entry's name to whether it is a directory. Sockets, pipes and devices hold no data and are omitted."""
    with os.scandir(folder) as entries:
        wanted = (each for each in entries if each.is_symlink() or each.is_file() or each.is_dir())
        return {each.name: each.is_dir(follow_symlinks=False) for each in wanted}


def _are_files_equal(one: Path, other: Path, checkpoint: Callable[[], None]) -> bool:
    new, old = one.lstat(), other.lstat()
    if (new.st_mode, new.st_uid, new.st_gid) != (old.st_mode, old.st_uid, old.st_gid):
        return False
    if attributes(str(one)) != attributes(str(other)):
        return False
    if not stat.S_ISREG(new.st_mode):
        return stat.S_ISDIR(new.st_mode) or os.readlink(one) == os.readlink(other)
    if new.st_size != old.st_size:
        return False
    with one.open("rb") as first, other.open("rb") as second:
        if share_all_blocks(first.fileno(), second.fileno()):
            return True
        while piece := first.read(_CHUNK_BYTES):
            checkpoint()
            if piece != second.read(_CHUNK_BYTES):
                return False
    return True
