"""Copies a directory, and brings the copy up to date later. The functions block, so call them in a worker thread.

A copy has all that archives keep: contents, holes, owners, modes, times, links and extended attributes, but no sockets.
Containers may change the source meanwhile, so each of its paths is opened step by step, and no link is followed.
"""

from __future__ import annotations

import ctypes
import errno
import os
import stat
import struct
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec import Struct

from runtime.trees import remove_tree
from runtime.volumes.attributes import attributes, set_attributes

QUIET_S = 30.0
"""A file that had changed more recently when it was read is compared again in the next pass. The kernel sets the ctime
when a write begins, so the data may arrive later; after 30 s it gives up on a disk."""
_STAMPING = frozenset({0xEF53, 0x58465342, 0x9123683E})
"""The magic numbers of ext4, XFS and btrfs, which set the ctime at the first write to a clean page of a mapped file."""
_WRITE_AND_WAIT = 1 | 2 | 4
_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_COPIED_BYTES = 16 << 20
_COMPARED_BYTES = 128 << 10
_STAMP = struct.Struct("=QQqqq")
_libc = ctypes.CDLL(None, use_errno=True)


class _File(Struct, frozen=True):
    """A file of the source. `path` is "" for the top, and otherwise begins with a slash."""

    path: str
    status: os.stat_result
    attributes: dict[str, bytes]


class TreeCopy:
    """Makes `target`, to which nothing else writes, equal to `source`. `target` may have any contents at first.

    A pass skips a file only if the kernel proves that it is unchanged: by its inode and its ctime, which no program can
    set. All other files are compared byte by byte, and only the differing blocks are written.

    Args:
        checkpoint: is called often, and may raise to end a pass. The next pass repairs what that leaves.
        quiet_s: see QUIET_S; None if there is only one pass, so that nothing needs to be remembered.
        parts: the relative paths to copy, with all below them; by default everything.

    Attributes:
        copied_bytes: how much data was added to the target's files.
    """

    def __init__(
        self,
        source: Path,
        target: Path,
        *,
        checkpoint: Callable[[], None] = lambda: None,
        quiet_s: float | None = QUIET_S,
        parts: Collection[str] = (),
    ) -> None:
        self.copied_bytes = 0
        self._parts = [f"/{part}/" for part in parts]
        self._source = source
        self._target = str(target)
        self._checkpoint = checkpoint
        self._quiet_s = quiet_s
        # By inode of the target, the stamp of the source's file that it equals.
        self._stamps: dict[int, bytes] = {}
        # Of one pass, for files with several names: the target's path by the source's inode, and the target's inodes.
        self._linked: dict[tuple[int, int], str] = {}
        self._taken: set[int] = set()
        self._trusts_stamps = False
        self._is_exact = True

    def update(self) -> bool:
        """Make one pass. If nothing changes the source meanwhile, the target is equal to it afterwards.

        Returns False if the pass has noticed a change of the source. Raises OSError.
        """
        self._linked, self._taken, self._is_exact = {}, set(), True
        with _closing(os.open(self._source, os.O_RDONLY | os.O_DIRECTORY)) as root:
            self._trusts_stamps = self._quiet_s is not None and _read_magic(root) in _STAMPING
            folders = [_File("", os.fstat(root), attributes(f"{_locate(root)}/."))]
            waiting = [""]
            while waiting:
                path = waiting.pop()
                with self._unless_replaced(), _closing(_open_beneath(root, path)) as folder:
                    inner = self._update_folder(folder, path)
                    folders += inner
                    waiting += (each.path for each in inner)
        # Last, because files change the times of their directory, and inherit its default access control list.
        for each in reversed(folders):
            self._checkpoint()
            describe(self._target + each.path, each.status, each.attributes)
        return self._is_exact

    @contextmanager
    def _unless_replaced(self) -> Iterator[None]:
        """Skip a file of the source that is deleted or replaced meanwhile."""
        try:
            yield
        except OSError as error:
            if error.errno not in _REPLACED:
                raise
            self._is_exact = False

    def _update_folder(self, folder: int, path: str) -> list[_File]:
        """Update the entries of a directory, and return the directories among them."""
        names, place, inner = os.listdir(folder), self._target + path, []
        if self._parts and not f"{path}/".startswith(tuple(self._parts)):
            names = [name for name in names if any(part.startswith(f"{path}/{name}/") for part in self._parts)]
        for name in set(os.listdir(place)).difference(names):
            self._checkpoint()
            _remove(f"{place}/{name}")
        for name in names:
            self._checkpoint()
            # O_PATH opens nothing, such as a device that has just taken a file's place, and pins the inode.
            with self._unless_replaced(), _closing(os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)) as handle:
                file = _File(f"{path}/{name}", os.fstat(handle), attributes(f"{_locate(folder)}/{name}"))
                self._update_entry(handle, file)
                if stat.S_ISDIR(file.status.st_mode):
                    inner.append(file)
        return inner

    def _update_entry(self, handle: int, file: _File) -> None:
        status, place = file.status, self._target + file.path
        old, inode = _look(place), (status.st_dev, status.st_ino)
        if stat.S_ISSOCK(status.st_mode):
            _remove(place)
        elif stat.S_ISDIR(status.st_mode):
            if old is None or not stat.S_ISDIR(old.st_mode):
                _remove(place)
                os.mkdir(place, 0o700)
        elif inode in self._linked:
            if old is None or not os.path.samestat(old, os.lstat(self._linked[inode])):
                _remove(place)
                os.link(self._linked[inode], place, follow_symlinks=False)
        else:
            if old is None or old.st_ino in self._taken or not _can_become(place, old, handle, status):
                _remove(place)
                old = _create(place, handle, status)
                self._stamps.pop(old.st_ino, None)
            if status.st_nlink > 1 or old.st_nlink > 1:
                self._taken.add(old.st_ino)
            if status.st_nlink > 1:
                self._linked[inode] = place
            if not stat.S_ISREG(status.st_mode):
                describe(place, status, file.attributes)
            elif self._stamps.get(old.st_ino) != _stamp(status):
                self._update_file(handle, file, old)

    def _update_file(self, handle: int, file: _File, old: os.stat_result) -> None:
        status, place = file.status, self._target + file.path
        self._stamps.pop(old.st_ino, None)
        is_quiet = self._trusts_stamps and time.time() - status.st_ctime >= (self._quiet_s or 0.0)
        with (
            _closing(os.open(_locate(handle), os.O_RDONLY)) as source,
            _closing(os.open(place, os.O_RDWR | os.O_NOFOLLOW)) as target,
        ):
            if is_quiet:
                # A write to a mapped page that is dirty already changes no time. After this, no page is dirty.
                _write_back(source)
            if old.st_size != status.st_size:
                os.ftruncate(target, status.st_size)
            kept = min(old.st_size, status.st_size)
            self._mend(source, target, kept)
            self._append(source, target, kept, status.st_size)
        describe(place, status, file.attributes)
        if _stamp(status) != _stamp(os.fstat(handle)):
            self._is_exact = False
        elif is_quiet:
            self._stamps[old.st_ino] = _stamp(status)

    def _mend(self, source: int, target: int, end: int) -> None:
        """Rewrite the differing blocks before `end`. Holes that both files have are not read."""
        at = 0
        while at < end and (at := min(_find_data(source, at, end), _find_data(target, at, end))) < end:
            self._checkpoint()
            size = min(_COMPARED_BYTES, end - at)
            wanted = _read(source, at, size)
            if wanted != _read(target, at, size):
                written = 0
                while written < len(wanted):
                    written += os.pwrite(target, wanted[written:], at + written)
            at += size

    def _append(self, source: int, target: int, at: int, end: int) -> None:
        """Copy the data from `at` to `end`, where the target has a hole."""
        while at < end and (at := _find_data(source, at, end)) < end:
            self._checkpoint()
            size = min(_COPIED_BYTES, _seek(source, at, os.SEEK_HOLE, end) - at)
            os.lseek(target, at, os.SEEK_SET)
            copied = os.sendfile(target, source, at, size)
            if not copied:
                self._is_exact = False
                return
            at += copied
            self.copied_bytes += copied


def describe(place: str, status: os.stat_result, given: dict[str, bytes]) -> None:
    """Give a file the owner, mode and times of `status`, and exactly the attributes `given`. Raises OSError."""
    old, present = os.lstat(place), attributes(place)
    if present == given and _list_properties(old) == _list_properties(status):
        return
    for name in present.keys() - given.keys():
        os.removexattr(place, name, follow_symlinks=False)
    os.chown(place, status.st_uid, status.st_gid, follow_symlinks=False)
    if not stat.S_ISLNK(old.st_mode):
        # After chown, which clears the setuid and setgid bits.
        os.chmod(place, stat.S_IMODE(status.st_mode))
    set_attributes(place, given)
    os.utime(place, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)


def _list_properties(status: os.stat_result) -> tuple[int, ...]:
    return status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns


def _stamp(status: os.stat_result) -> bytes:
    """What changes with each change of a file. It is packed, because a volume may have millions of files."""
    return _STAMP.pack(status.st_dev, status.st_ino, status.st_ctime_ns, int(status.st_mtime), status.st_size)


def _can_become(place: str, old: os.stat_result, handle: int, status: os.stat_result) -> bool:
    """Whether the file at `place` can be made equal to the source's without being replaced."""
    if (stat.S_IFMT(old.st_mode), old.st_rdev) != (stat.S_IFMT(status.st_mode), status.st_rdev):
        return False
    return not stat.S_ISLNK(status.st_mode) or os.readlink(place) == os.readlink("", dir_fd=handle)


def _create(place: str, handle: int, status: os.stat_result) -> os.stat_result:
    if stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink("", dir_fd=handle), place)
    else:
        os.mknod(place, stat.S_IFMT(status.st_mode) | 0o600, status.st_rdev)
    return os.lstat(place)


def _look(place: str) -> os.stat_result | None:
    try:
        return os.lstat(place)
    except FileNotFoundError:
        return None


def _remove(place: str) -> None:
    old = _look(place)
    if old is not None and stat.S_ISDIR(old.st_mode):
        remove_tree(Path(place))
    elif old is not None:
        os.unlink(place)


def _open_beneath(root: int, path: str) -> int:
    """Open the directory with a `_File`'s path. For a link on the way, the error is among _REPLACED."""
    folder = os.open(".", _FOLDER, dir_fd=root)
    for part in path.split("/")[1:]:
        with _closing(folder) as outer:
            folder = os.open(part, _FOLDER, dir_fd=outer)
    return folder


def _locate(descriptor: int) -> str:
    """A path that leads to an open file, wherever that is now."""
    return f"/proc/self/fd/{descriptor}"


@contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _read(descriptor: int, at: int, size: int) -> bytes:
    """Fewer than `size` bytes only at the end of the file."""
    data = b""
    while len(data) < size and (more := os.pread(descriptor, size - len(data), at + len(data))):
        data += more
    return data


def _find_data(descriptor: int, at: int, end: int) -> int:
    return _seek(descriptor, at, os.SEEK_DATA, end)


def _seek(descriptor: int, at: int, whence: int, end: int) -> int:
    """The offset of the next data or hole; `end` if there is none before it."""
    try:
        return min(end, os.lseek(descriptor, at, whence))
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return end


def _write_back(descriptor: int) -> None:
    """Write a file's dirty pages. Unlike fsync, this costs nothing for a file without any."""
    if _libc.sync_file_range(descriptor, ctypes.c_int64(0), ctypes.c_int64(0), _WRITE_AND_WAIT):
        raise _last_error()


def _read_magic(descriptor: int) -> int:
    answer = ctypes.create_string_buffer(256)
    if _libc.fstatfs(descriptor, answer):
        raise _last_error()
    return ctypes.c_ulong.from_buffer(answer).value & 0xFFFFFFFF


def _last_error() -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number))
