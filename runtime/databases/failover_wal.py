"""Add received WAL to a copy of a PostgreSQL data directory, so that the server replays it at startup.

This is part of a failover. The copy is like a disk after a power cut, and PostgreSQL recovers it as such. Containers
wrote both the WAL folder and the data directory, so symbolic links in them are never followed. All functions block.
"""

import os
import re
from collections.abc import Iterable
from pathlib import Path

from runtime.databases import config_files
from runtime.databases.wal_positions import SEGMENT_NAME, parse_segment_start
from runtime.volumes import file_access
from runtime.volumes.results import PathMissing

_PAGE_BYTES = 8192
_HEADER_BYTES = 24
_RECEIVED = re.compile(rf"({SEGMENT_NAME.pattern})(?:\.partial)?")


def list_segments(folder: Path) -> dict[str, str]:
    """Map each segment name to the file that `pg_receivewal` wrote for it, oldest first."""
    # In this order, a complete segment overrides a partial one.
    matches = [_RECEIVED.fullmatch(name) for name in sorted(os.listdir(folder), reverse=True)]
    return dict(sorted({match[1]: match[0] for match in matches if match}.items()))


def is_unbroken(folder: Path, segment_bytes: int) -> bool:
    """Return whether the folder has at least one WAL segment and no gaps between its segments."""
    starts = [parse_segment_start(name, segment_bytes) for name in list_segments(folder)]
    return bool(starts) and starts == list(range(starts[0], starts[-1] + 1, segment_bytes))


def add_wal_to_data_directory(volume: Path, directory: str, folders: Iterable[Path], segment_bytes: int) -> None:
    """Add the segments in `folders` to the data `directory` of a volume that no container has mounted.

    Changed files and directories get the time of the received WAL. The copy may be an outdated one that is only kept,
    and its newest modification time tells users and recoveries how old its data is.

    This is idempotent. Raises OSError, PathMissing and PathRefused.
    """
    names = file_access.split_path(directory)
    with file_access.open_directory(volume, [*names, "pg_wal"]) as wal:
        newest_s = os.fstat(wal).st_mtime
        for folder in folders:
            for segment, file in list_segments(folder).items():
                with (
                    file_access.open_file(folder, file) as received,
                    os.fdopen(_open_or_create(wal, segment), "r+b") as own,
                ):
                    own.truncate(segment_bytes)
                    for start in range(0, segment_bytes, _PAGE_BYTES):
                        page = received.read(_PAGE_BYTES)
                        if is_received_page_newer(page, os.pread(own.fileno(), _PAGE_BYTES, start)):
                            os.pwrite(own.fileno(), page, start)
                    received_s = os.fstat(received.fileno()).st_mtime
                    newest_s = max(newest_s, received_s)
                    _set_time(own.fileno(), received_s)
        _set_time(wal, newest_s)
    with file_access.open_directory(volume, names) as data:
        with os.fdopen(_open_or_create(data, config_files.AUTO_CONF), "r+b") as automatic:
            automatic.seek(0, os.SEEK_END)
            automatic.write(config_files.REPLAY_SETTINGS.encode())
            automatic.flush()
            _set_time(automatic.fileno(), newest_s)
        # This file makes the server replay WAL even after a clean shutdown, and then start a new timeline.
        with os.fdopen(_open_or_create(data, "recovery.signal"), "rb") as signal:
            _set_time(signal.fileno(), newest_s)
        _set_time(data, newest_s)


def _set_time(descriptor: int, modified_s: float) -> None:
    os.utime(descriptor, (modified_s, modified_s))


def is_received_page_newer(received: bytes, own: bytes) -> bool:
    """Return whether a received page has WAL that the copy's page lacks.

    WAL is only appended, and the rest of a page is zeros. The copy may be ahead of the receiver, by commits that were
    still waiting. Where the copy is behind, its page has zeros or the old contents of a file that the server has
    reused.
    """
    return any(received[:_HEADER_BYTES]) and not own.startswith(received.rstrip(b"\0"))


def _open_or_create(folder: int, name: str) -> int:
    """Open a regular file for reading and writing. A new one belongs to the owner of its directory."""
    try:
        return file_access.open_regular_file(folder, name, name, os.O_RDWR)
    except PathMissing:
        descriptor = os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=folder)
    owner = os.fstat(folder)
    os.fchown(descriptor, owner.st_uid, owner.st_gid)
    return descriptor
