"""Measures the data of volumes. The functions block, so call them in a worker thread."""

from __future__ import annotations

import os
import stat
import time
from contextlib import suppress
from pathlib import Path

from consensus.model.copy_record import CopySize
from runtime.volumes.archive import contents


def count_allocated(root: Path) -> int:
    """The bytes that the files in `root` take on disk. Deleted files are skipped. Raises OSError."""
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
    """The contents of `root` and their newest modification; None if the daemon cannot read them."""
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
    # Programs may give their files any time, also one that no calendar has.
    return CopySize(counted.size_bytes, counted.files, max(0.0, min(changed_at_s, time.time())))
