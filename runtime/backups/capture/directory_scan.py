"""Scans a directory for a backup: its size, whether it holds a database, and a fingerprint to detect changes.

The scan blocks, so call it in a worker thread.
"""

import errno
import os
import re
import stat
import time
from array import array
from bisect import bisect_left
from collections.abc import Callable, Sequence
from pathlib import Path

from msgspec import Struct

from consensus.model.backup_selection import FileFilter
from runtime.volumes import file_access
from runtime.volumes.backups import increment_format
from runtime.volumes.results import PathMissing, PathRefused

_DATABASE_NAMES = re.compile(
    r"pg_control|ibdata1|aria_log_control|WiredTiger\.wt|data\.mdb|MANIFEST-[0-9]{6}|appendonly\.aof.*|master\.mdf"
    r"|segments_[0-9a-z]{1,4}|format_version\.txt|.*\.(mv\.db|duckdb|sqlite3?)"
)
"""File names that indicate a database.

They cover PostgreSQL, MySQL, MariaDB, MongoDB, LMDB, LevelDB, RocksDB, Redis, SQL Server, Lucene, ClickHouse, H2,
DuckDB and SQLite.
"""
_SQLITE_MAGIC = b"SQLite format 3\0"
_BOLT_MAGIC = b"\xed\xda\x0c\xed"
_MIN_PAGE_BYTES = 512
_UNREADABLE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)


class DirectoryScan(Struct):
    """The result of scanning a directory.

    Attributes:
        fingerprint: changes whenever any file changes; None if some files could not be read.
        changed_at_s: the newest ctime.
        database: the path of a file that belongs to a database, or "".
        ordinary: the sorted hashes of the files that have no database header, so that the next scan need not open them.
    """

    fingerprint: int | None
    changed_at_s: float
    size_bytes: int = 0
    database: str = ""
    ordinary: Sequence[int] = ()


def scan_directory(
    root: Path, checkpoint: Callable[[], None], is_excluded: FileFilter | None = None, ordinary: Sequence[int] = ()
) -> DirectoryScan:
    """Scan all files below `root`. Raises OSError.

    Args:
        checkpoint: called frequently, and may raise to abort the scan.
        ordinary: `DirectoryScan.ordinary` from an earlier scan in this process.
    """
    top, detector = root.stat(), _DatabaseDetector(root, ordinary)
    scan, waiting = DirectoryScan(top.st_ctime_ns, top.st_ctime), [str(root)]

    def skip(error: OSError) -> None:
        if error.errno not in _UNREADABLE:
            raise error
        scan.fingerprint = None

    while waiting:
        try:
            entries = os.scandir(waiting.pop())
        except OSError as error:
            skip(error)
            continue
        with entries:
            for entry in entries:
                checkpoint()
                try:
                    if is_excluded is not None and is_excluded(entry.path.removeprefix(f"{root}/")):
                        continue
                    if _add_file_to_scan(scan, detector, entry):
                        waiting.append(entry.path)
                except OSError as error:
                    skip(error)
    scan.ordinary = array("q", sorted(detector.ordinary))
    return scan


def _add_file_to_scan(scan: DirectoryScan, detector: _DatabaseDetector, entry: os.DirEntry[str]) -> bool:
    """Add a directory entry to the scan, and return whether it is a directory."""
    status = entry.stat(follow_symlinks=False)
    scan.changed_at_s = max(scan.changed_at_s, status.st_ctime)
    if scan.fingerprint is not None:
        scan.fingerprint += hash((entry.path, status.st_ino, status.st_ctime_ns, status.st_size))
    if stat.S_ISREG(status.st_mode):
        scan.size_bytes += status.st_size
        if not scan.database and detector.is_database(entry, status):
            scan.database = os.fsencode(os.path.relpath(entry.path, detector.root)).decode(errors="replace")[-200:]
    return stat.S_ISDIR(status.st_mode)


class _DatabaseDetector:
    """Recognises database files by their names or headers."""

    def __init__(self, root: Path, known: Sequence[int]) -> None:
        self.root, self.ordinary, self._known = root, array("q"), known
        self._settled_s = time.time() - increment_format.SETTLED_S

    def is_database(self, entry: os.DirEntry[str], status: os.stat_result) -> bool:
        if _DATABASE_NAMES.fullmatch(entry.name):
            return True
        if not status.st_size or status.st_size % _MIN_PAGE_BYTES:
            return False
        digest = hash((entry.name, status.st_ino, status.st_ctime_ns, status.st_size))
        at = bisect_left(self._known, digest)
        if digest not in self._known[at : at + 1]:
            try:
                with file_access.open_file(self.root, os.path.relpath(entry.path, self.root)) as file:
                    head = file.read(20)
            except PathMissing, PathRefused:
                return False  # A container has replaced it meanwhile.
            if head.startswith(_SQLITE_MAGIC) or head[16:] == _BOLT_MAGIC:
                return True
        if status.st_ctime < self._settled_s:
            self.ordinary.append(digest)
        return False
