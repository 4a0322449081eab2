"""A file lock that allows only one daemon per data directory. It is released when the process exits."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class AlreadyRunning(Exception):
    """Another daemon is already using this data directory."""


def find_daemon_pid(data_dir: Path) -> int | None:
    """Return the PID of the daemon that runs on `data_dir`, or None if there is none or the lock is unreadable."""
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
    """Hold the lock on `data_dir`/lock for the duration of the block, and write this process's PID into it.

    Raises:
        AlreadyRunning: another process holds the lock.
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
