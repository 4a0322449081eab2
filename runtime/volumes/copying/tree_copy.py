"""Copies a directory tree, and updates the copy incrementally in later passes, like rsync.

A copy preserves everything that archives do: contents, holes, owners, modes, times, links and extended attributes, but
not sockets. Containers may change the source during a pass, so each source path is opened one component at a time, and
no link is followed.

The functions block, so call them in a worker thread.
"""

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
from runtime.volumes.archives.xattrs import attributes, set_attributes

QUIET_S = 30.0
"""The minimum age of a file's last change before its ctime is trusted. Newer files are compared again in the next pass.

The kernel sets the ctime when a write begins, so the data may arrive later. After 30 s, the kernel gives up on a disk.
"""
_RELIABLE_CTIME_FILESYSTEMS = frozenset({0xEF53, 0x58465342, 0x9123683E})
"""Magic numbers of ext4, XFS and btrfs, which update the ctime on the first write to a clean page of a mapped file."""
_WRITE_AND_WAIT = 1 | 2 | 4
_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_COPIED_BYTES = 16 << 20
_COMPARED_BYTES = 128 << 10
_STAMP = struct.Struct("=QQqqq")
_libc = ctypes.CDLL(None, use_errno=True)


class _SourceFile(Struct, frozen=True):
    """A file in the source tree. `path` is "" for the root, and otherwise begins with a slash."""

    path: str
    status: os.stat_result
    attributes: dict[str, bytes]


class TreeCopy:
    """Makes `target` equal to `source`. `target` may start with any contents, but nothing else may write to it.

    A pass skips a file only if its inode and ctime, which no program can set, prove that it is unchanged. All other
    files are compared byte by byte, and only differing blocks are written.

    Args:
        checkpoint: called frequently, and may raise to abort a pass. The next pass repairs any partial state.
        quiet_s: see QUIET_S. Pass None for a single pass, so that nothing is remembered.
        parts: the relative paths of the subtrees to copy; by default everything.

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
        # Maps each target inode to the stamp of the source file that it matches.
        self._stamps: dict[int, bytes] = {}
        # Hard link state for one pass: the target path for each source inode, and the target inodes already in use.
        self._linked: dict[tuple[int, int], str] = {}
        self._taken: set[int] = set()
        self._trusts_stamps = False
        self._is_exact = True

    def run_copy_pass(self) -> bool:
        """Run one copy pass. If the source does not change during the pass, the target equals it afterwards.

        Returns False if the pass detected a concurrent change to the source. Raises OSError.
        """
        self._linked, self._taken, self._is_exact = {}, set(), True
        with _closing(os.open(self._source, os.O_RDONLY | os.O_DIRECTORY)) as root:
            self._trusts_stamps = (
                self._quiet_s is not None and _read_filesystem_magic(root) in _RELIABLE_CTIME_FILESYSTEMS
            )
            folders = [_SourceFile("", os.fstat(root), attributes(f"{_descriptor_path(root)}/."))]
            waiting = [""]
            while waiting:
                path = waiting.pop()
                with self._skip_if_source_replaced(), _closing(_open_directory_nofollow(root, path)) as folder:
                    inner = self._update_folder(folder, path)
                    folders += inner
                    waiting += (each.path for each in inner)
        # Set directory metadata last, because creating files changes a directory's times, and they inherit its default
        # ACL.
        for each in reversed(folders):
            self._checkpoint()
            apply_metadata(self._target + each.path, each.status, each.attributes)
        return self._is_exact

    @contextmanager
    def _skip_if_source_replaced(self) -> Iterator[None]:
        """Skip a source file that is deleted or replaced during the block, and mark the pass as inexact."""
        try:
            yield
        except OSError as error:
            if error.errno not in _REPLACED:
                raise
            self._is_exact = False

    def _update_folder(self, folder: int, path: str) -> list[_SourceFile]:
        """Update the entries of a directory, and return its subdirectories."""
        names, place, inner = os.listdir(folder), self._target + path, []
        if self._parts and not f"{path}/".startswith(tuple(self._parts)):
            names = [name for name in names if any(part.startswith(f"{path}/{name}/") for part in self._parts)]
        for name in set(os.listdir(place)).difference(names):
            self._checkpoint()
            _remove(f"{place}/{name}")
        for name in names:
            self._checkpoint()
            # O_PATH pins the inode without opening it, which is safe even if a device has just replaced the file.
            with (
                self._skip_if_source_replaced(),
                _closing(os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)) as handle,
            ):
                file = _SourceFile(f"{path}/{name}", os.fstat(handle), attributes(f"{_descriptor_path(folder)}/{name}"))
                self._update_entry(handle, file)
                if stat.S_ISDIR(file.status.st_mode):
                    inner.append(file)
        return inner

    def _update_entry(self, handle: int, file: _SourceFile) -> None:
        status, place = file.status, self._target + file.path
        old, inode = _lstat_or_none(place), (status.st_dev, status.st_ino)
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
            if old is None or old.st_ino in self._taken or not _can_update_in_place(place, old, handle, status):
                _remove(place)
                old = _create_same_type_file(place, handle, status)
                self._stamps.pop(old.st_ino, None)
            if status.st_nlink > 1 or old.st_nlink > 1:
                self._taken.add(old.st_ino)
            if status.st_nlink > 1:
                self._linked[inode] = place
            if not stat.S_ISREG(status.st_mode):
                apply_metadata(place, status, file.attributes)
            elif self._stamps.get(old.st_ino) != _pack_change_stamp(status):
                self._update_file(handle, file, old)

    def _update_file(self, handle: int, file: _SourceFile, old: os.stat_result) -> None:
        status, place = file.status, self._target + file.path
        self._stamps.pop(old.st_ino, None)
        is_quiet = self._trusts_stamps and time.time() - status.st_ctime >= (self._quiet_s or 0.0)
        with (
            _closing(os.open(_descriptor_path(handle), os.O_RDONLY)) as source,
            _closing(os.open(place, os.O_RDWR | os.O_NOFOLLOW)) as target,
        ):
            if is_quiet:
                # Writing to an already dirty mapped page updates no timestamp, so flush all dirty pages first.
                _flush_dirty_pages(source)
            if old.st_size != status.st_size:
                os.ftruncate(target, status.st_size)
            kept = min(old.st_size, status.st_size)
            self._rewrite_differences(source, target, kept)
            self._copy_appended_data(source, target, kept, status.st_size)
        apply_metadata(place, status, file.attributes)
        if _pack_change_stamp(status) != _pack_change_stamp(os.fstat(handle)):
            self._is_exact = False
        elif is_quiet:
            self._stamps[old.st_ino] = _pack_change_stamp(status)

    def _rewrite_differences(self, source: int, target: int, end: int) -> None:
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

    def _copy_appended_data(self, source: int, target: int, at: int, end: int) -> None:
        """Copy the data from offset `at` to `end`, a range in which the target has a hole."""
        while at < end and (at := _find_data(source, at, end)) < end:
            self._checkpoint()
            size = min(_COPIED_BYTES, _seek_data_or_hole(source, at, os.SEEK_HOLE, end) - at)
            os.lseek(target, at, os.SEEK_SET)
            copied = os.sendfile(target, source, at, size)
            if not copied:
                self._is_exact = False
                return
            at += copied
            self.copied_bytes += copied


def apply_metadata(place: str, status: os.stat_result, given: dict[str, bytes]) -> None:
    """Apply the owner, mode and times of `status` to a file, and set its extended attributes to `given`.

    Raises OSError.
    """
    old, present = os.lstat(place), attributes(place)
    if present == given and _get_comparable_metadata(old) == _get_comparable_metadata(status):
        return
    for name in present.keys() - given.keys():
        os.removexattr(place, name, follow_symlinks=False)
    os.chown(place, status.st_uid, status.st_gid, follow_symlinks=False)
    if not stat.S_ISLNK(old.st_mode):
        # After chown, which clears the setuid and setgid bits.
        os.chmod(place, stat.S_IMODE(status.st_mode))
    set_attributes(place, given)
    os.utime(place, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)


def _get_comparable_metadata(status: os.stat_result) -> tuple[int, ...]:
    return status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns


def _pack_change_stamp(status: os.stat_result) -> bytes:
    """Return a fingerprint that changes whenever the file does. It is packed, since there may be millions."""
    return _STAMP.pack(status.st_dev, status.st_ino, status.st_ctime_ns, int(status.st_mtime), status.st_size)


def _can_update_in_place(place: str, old: os.stat_result, handle: int, status: os.stat_result) -> bool:
    """Return whether the file at `place` can be updated in place to match the source file."""
    if (stat.S_IFMT(old.st_mode), old.st_rdev) != (stat.S_IFMT(status.st_mode), status.st_rdev):
        return False
    return not stat.S_ISLNK(status.st_mode) or os.readlink(place) == os.readlink("", dir_fd=handle)


def _create_same_type_file(place: str, handle: int, status: os.stat_result) -> os.stat_result:
    if stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink("", dir_fd=handle), place)
    else:
        os.mknod(place, stat.S_IFMT(status.st_mode) | 0o600, status.st_rdev)
    return os.lstat(place)


def _lstat_or_none(place: str) -> os.stat_result | None:
    try:
        return os.lstat(place)
    except FileNotFoundError:
        return None


def _remove(place: str) -> None:
    old = _lstat_or_none(place)
    if old is not None and stat.S_ISDIR(old.st_mode):
        remove_tree(Path(place))
    elif old is not None:
        os.unlink(place)


def _open_directory_nofollow(root: int, path: str) -> int:
    """Open the directory at a `_SourceFile` path. If a component is a link, the error is one of _REPLACED."""
    folder = os.open(".", _FOLDER, dir_fd=root)
    for part in path.split("/")[1:]:
        with _closing(folder) as outer:
            folder = os.open(part, _FOLDER, dir_fd=outer)
    return folder


def _descriptor_path(descriptor: int) -> str:
    """Return a path that refers to an open file, even if the file has been moved."""
    return f"/proc/self/fd/{descriptor}"


@contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _read(descriptor: int, at: int, size: int) -> bytes:
    """Read `size` bytes at offset `at`, or fewer at the end of the file."""
    data = b""
    while len(data) < size and (more := os.pread(descriptor, size - len(data), at + len(data))):
        data += more
    return data


def _find_data(descriptor: int, at: int, end: int) -> int:
    return _seek_data_or_hole(descriptor, at, os.SEEK_DATA, end)


def _seek_data_or_hole(descriptor: int, at: int, whence: int, end: int) -> int:
    """Return the offset of the next data region or hole, or `end` if there is none before it."""
    try:
        return min(end, os.lseek(descriptor, at, whence))
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return end


def _flush_dirty_pages(descriptor: int) -> None:
    """Flush a file's dirty pages. Unlike fsync, this is free for a file that has none."""
    if _libc.sync_file_range(descriptor, ctypes.c_int64(0), ctypes.c_int64(0), _WRITE_AND_WAIT):
        raise _make_oserror_from_errno()


def _read_filesystem_magic(descriptor: int) -> int:
    answer = ctypes.create_string_buffer(256)
    if _libc.fstatfs(descriptor, answer):
        raise _make_oserror_from_errno()
    return ctypes.c_ulong.from_buffer(answer).value & 0xFFFFFFFF


def _make_oserror_from_errno() -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number))
