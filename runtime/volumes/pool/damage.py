"""Finds the corrupted files in a btrfs subvolume. The functions block.

A scrub only counts errors, and names just a few files in the kernel log. This module therefore reads every file with
direct I/O, which makes btrfs verify the on-disk checksums and leaves the apps' page cache intact. Links are never
followed.
"""

import errno
import mmap
import os
import stat
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec import Struct

MAX_LISTED = 10
_CHUNK_BYTES = 1 << 20
_STEP_S = 1.0
_DAMAGED = (errno.EIO, errno.EUCLEAN)
_CHANGED_ERRNOS = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO, errno.EWOULDBLOCK)
"""Errors that mean an app has deleted or replaced the file, or holds a lease on it."""


class DamagedFile(Struct, frozen=True):
    """A corrupted file, identified by its relative `path`.

    `version` changes whenever the file does, and stays the same across snapshots and incremental transfers.
    """

    path: bytes
    version: tuple[int, int]


class SubvolumeDamage(Struct, frozen=True):
    """The corrupted files of a subvolume. `count` is their total, and `files` lists the first MAX_LISTED."""

    files: tuple[DamagedFile, ...]
    count: int


class DamageScan:
    """Reads the files under `top` in steps, so that the caller can stop early. Close it after use.

    If `only` is given, it reads just the files that this earlier result lists.
    """

    def __init__(self, top: Path, only: SubvolumeDamage | None = None) -> None:
        self._top = top
        self._only = only
        self._files: list[DamagedFile] = []
        self._count = 0
        self._steps = self._walk_and_read_files()

    @property
    def result(self) -> SubvolumeDamage | None:
        """The damage found so far, or None if all files read so far were intact."""
        return SubvolumeDamage(tuple(self._files), self._count) if self._count else None

    def scan_next_step(self) -> bool:
        """Read for about a second, and return whether all files are done. Raises OSError."""
        until_s = time.monotonic() + _STEP_S
        return all(time.monotonic() < until_s for _ in self._steps)

    def close(self) -> None:
        self._steps.close()

    def _walk_and_read_files(self) -> Generator[None]:
        folders: list[tuple[int | None, bytes, list[bytes]]] = [(None, b"", [os.fsencode(self._top)])]
        try:
            with mmap.mmap(-1, _CHUNK_BYTES) as buffer:
                while folders:
                    yield
                    parent, prefix, names = folders[-1]
                    if not names:
                        _close(folders.pop()[0])
                        continue
                    name = names.pop()
                    path = b"." if parent is None else os.path.normpath(os.path.join(prefix, name))
                    if parent is not None and not self._is_selected_path(path):
                        continue
                    with self._record_damage(path):
                        if stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode):
                            folder = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
                            folders.append((folder, path, []))
                            folders[-1][2].extend(sorted(map(os.fsencode, os.listdir(folder)), reverse=True))
                        else:
                            yield from _read_with_direct_io(name, parent, buffer)
        finally:
            for descriptor, _, _ in folders:
                _close(descriptor)

    def _is_selected_path(self, path: bytes) -> bool:
        return self._only is None or any((each.path + b"/").startswith(path + b"/") for each in self._only.files)

    @contextmanager
    def _record_damage(self, path: bytes) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno in _DAMAGED:
                self._count += 1
                if len(self._files) < MAX_LISTED:
                    self._files.append(DamagedFile(path, _read_inode_and_ctime(self._top, path)))
            elif error.errno not in _CHANGED_ERRNOS:
                raise


def have_damaged_files_changed(top: Path, damage: SubvolumeDamage) -> bool:
    """Return whether a listed file was written, replaced or deleted, which may have repaired it."""
    return any(_read_inode_and_ctime(top, each.path) != each.version for each in damage.files)


def _read_inode_and_ctime(top: Path, path: bytes) -> tuple[int, int]:
    try:
        status = os.lstat(os.path.join(os.fsencode(top), path))
    except OSError as error:
        return 0, error.errno or 0
    return status.st_ino, status.st_ctime_ns


def _read_with_direct_io(name: bytes, folder: int | None, buffer: mmap.mmap) -> Iterator[None]:
    # Opening a device could have effects, and an app may replace the file at any time.
    handle = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
    try:
        if not stat.S_ISREG((status := os.fstat(handle)).st_mode):
            return
        descriptor = os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_DIRECT | os.O_NONBLOCK | os.O_NOATIME)
    finally:
        os.close(handle)
    try:
        offset = 0
        while offset < status.st_size:
            yield
            # This raises ENXIO if the rest of the file is a hole.
            offset = os.lseek(descriptor, offset, os.SEEK_DATA)
            # Touch every page: btrfs falls back to the page cache if any page of the buffer is not in memory.
            buffer[:: mmap.PAGESIZE] = bytes(_CHUNK_BYTES // mmap.PAGESIZE)
            if not (size := os.preadv(descriptor, [buffer], offset)):
                return
            offset += size
    finally:
        os.close(descriptor)


def _close(descriptor: int | None) -> None:
    if descriptor is not None:
        os.close(descriptor)
