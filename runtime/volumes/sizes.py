"""Measures the size of volume data. The functions block, so call them in a worker thread."""

import os
import stat
import time
from contextlib import suppress
from pathlib import Path

from consensus.model.volume_copies import CopySize
from runtime.volumes.archives.archive import contents


def count_allocated_bytes(root: Path) -> int:
    """Return the disk space that the files under `root` occupy, skipping deleted files. Raises OSError."""
    total_bytes, linked, folders = 0, set[int](), [str(root)]
    while folders:
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(folders.pop()) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    status = entry.stat(follow_symlinks=False)
                    if stat.S_ISDIR(status.st_mode):
                        folders.append(entry.path)
                    elif status.st_ino not in linked:
                        total_bytes += status.st_blocks * 512
                        if status.st_nlink > 1:
                            linked.add(status.st_ino)
    return total_bytes


def measure(root: Path) -> CopySize | None:
    """Return the size, file count and latest modification time under `root`, or None if it is unreadable."""
    try:
        counted, changed_at_s = contents(root), root.stat().st_mtime
        folders = [str(root)]
        while folders:
            with suppress(FileNotFoundError, NotADirectoryError), os.scandir(folders.pop()) as entries:
                for entry in entries:
                    with suppress(FileNotFoundError):
                        changed_at_s = max(changed_at_s, entry.stat(follow_symlinks=False).st_mtime)
                    if entry.is_dir(follow_symlinks=False):
                        folders.append(entry.path)
    except OSError:
        return None
    # Clamp the time, because programs may set any timestamp, including one that is not a valid date.
    return CopySize(counted.size_bytes, counted.files, max(0.0, min(changed_at_s, time.time())))
