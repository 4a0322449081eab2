"""One daemon for each data-dir, by a lock that ends with its process."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class AlreadyRunning(Exception):
    """Another daemon uses this data-dir."""


def daemon_of(data_dir: Path) -> int | None:
    """The process id of the daemon that runs on `data_dir`; None if there is none, or if its lock cannot be read."""
    try:
        fd = os.open(data_dir / "lock", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return int(os.pread(fd, 32, 0).decode().strip() or 0)
    finally:
        os.close(fd)
    return None


@contextmanager
def locked(data_dir: Path) -> Iterator[None]:
    """Holds the lock on `data_dir`/lock, which contains this process's id, until the end of the block.

    Raises:
        AlreadyRunning: another process holds it.
    """
    path = data_dir / "lock"
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            pid = os.pread(fd, 32, 0).decode().strip() or "unknown"
            raise AlreadyRunning(f"a daemon is already running on {data_dir} (pid {pid})") from error
        os.ftruncate(fd, 0)
        os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
        yield
    finally:
        os.close(fd)
