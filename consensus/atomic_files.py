"""Atomic, durable file replacement: a crash leaves either the old file or the new one.

By default, only the owner can read the new file.
"""

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

if sys.platform != "win32":
    import fcntl


def open_private_replacement(path: Path) -> AbstractContextManager[BinaryIO]:
    """Open a new file of mode 0600 that durably replaces `path` at the end of the block. Raises OSError."""
    return open_replacement(path, 0o600)


@contextmanager
def open_replacement(path: Path, mode: int) -> Iterator[BinaryIO]:
    """Open a new file that durably replaces `path` at the end of the block, unless the block raises.

    The file's `name` is its temporary path, so it can be checked before the block ends. Concurrent writers of one path
    are serialized, even across processes. The umask applies to `mode`. Raises OSError.

    On Windows, the last writer wins, and the file inherits the permissions of its folder.
    """
    # /dev/stdout is a link, which leads to a regular file if the output is redirected.
    if path.exists() and (not path.is_file() or path.absolute().parent == Path("/dev")):
        raise OSError(errno.EINVAL, "expected a regular file", str(path))
    if sys.platform == "win32":
        # Windows cannot rename an open file, so a lock could not be held until the rename.
        unfinished = path.with_name(f".{path.name}.{os.urandom(4).hex()}.unfinished")
        try:
            with open(unfinished, "xb") as file:
                yield file
                file.flush()
                os.fsync(file.fileno())
            unfinished.replace(path)
        finally:
            unfinished.unlink(missing_ok=True)
        return
    unfinished = path.with_name(f".{path.name}.unfinished")
    with _create_locked_file(unfinished, mode) as file:
        try:
            yield file
            file.flush()
            os.fsync(file.fileno())
            unfinished.replace(path)
        except BaseException:
            unfinished.unlink(missing_ok=True)
            raise
    sync_directory(path.parent)


def _create_locked_file(path: Path, mode: int) -> BinaryIO:
    """Create `path`, and lock it until it is closed. Only the holder of a file's lock may rename or remove it."""
    while True:
        try:
            file = open(path, "xb", opener=partial(os.open, mode=mode))  # noqa: SIM115 - the caller closes it
        except FileExistsError:
            _remove_abandoned(path)
            continue
        if _lock(file.fileno(), path):
            return file
        file.close()


def _remove_abandoned(path: Path) -> None:
    """Wait for the writer of `path` to finish, and remove the file if that writer was killed."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except FileNotFoundError:
        return
    except OSError:
        # A link, or the file of another user.
        path.unlink(missing_ok=True)
        return
    try:
        if _lock(descriptor, path):
            path.unlink(missing_ok=True)
    finally:
        os.close(descriptor)


def _lock(descriptor: int, path: Path) -> bool:
    """Wait to lock an open file. Return whether `path` still refers to that file."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
    except OSError as error:
        # Some network file systems have no locks, and backups must be possible there.
        if error.errno not in (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP):
            raise
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(descriptor), os.lstat(path))
    return False


def write(path: Path, data: bytes) -> None:
    """Atomically replace `path` with a file of mode 0600 that contains `data`. Raises OSError."""
    with open_private_replacement(path) as file:
        file.write(data)


def sync_directory(path: Path) -> None:
    """Fsync a directory, to make the creation, renaming or removal of its files durable. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
