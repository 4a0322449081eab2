"""A small separate file system that a test can fill. It needs root, so mark the test `lab`."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.reaper import reap_after_exit
from tests.support.waiting import wait_until


@contextmanager
def small_disk(folder: Path, size_bytes: int) -> Iterator[None]:
    """Mount a file system of `size_bytes` at the new `folder`. Its files are deleted at the end of the context."""
    folder.mkdir(parents=True)
    release = reap_after_exit(["umount", "-l", str(folder)])
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "tmpfs", folder], check=True)
    try:
        yield
    finally:
        # A daemon may have a file open for a moment, as to measure the use of the disk.
        wait_until(lambda: subprocess.run(["umount", folder]).returncode == 0, 30, f"the end of all uses of {folder}")
        folder.rmdir()
        release()
