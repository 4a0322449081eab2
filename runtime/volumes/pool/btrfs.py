"""Manages btrfs subvolumes and snapshots through the ioctls of ``linux/btrfs.h``.

All functions block and raise OSError. They release the GIL, so calls from several threads run concurrently.
"""

import ctypes
import errno
import os
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from uuid import UUID

from msgspec import Struct

from runtime.directory_listing import read_entries

WRITE, READ = 1, 2
"""The direction bits of an ioctl: its arguments are passed to the kernel, or returned by it."""
_SUPER_MAGIC = 0x9123683E
_SUBVOLUME_INODE = 256
_CREATE_READ_ONLY = 1 << 1
_ROOT_READ_ONLY = 1 << 0
_GLOBAL_RESERVE = 1 << 49
_MAX_SPACES = 16
_CHILDREN_BYTES, _CHILDREN_COUNT_AT = 4096, 4088
_NAME_ARGS = struct.Struct("=q4088s")
_SNAPSHOT_ARGS = struct.Struct("=qQQ32x4040s")
_INFO = struct.Struct("=Q256x16xQQ16s16s16sQQ16x64x64x")

_libc = ctypes.CDLL(None, use_errno=True)


class SubvolumeInfo(Struct, frozen=True, kw_only=True):
    """A subvolume's metadata as of the last transaction.

    Call `sync` first to see recent writes; an fsync is not enough.

    Attributes:
        parent_uuid: the subvolume of which this is a snapshot; "" if there is none.
        received_uuid: the sender's subvolume; "" unless `btrfs receive` has completed this one.
        generation: the last transaction that touched the subvolume. Taking a snapshot of it counts.
        ctransid: the last transaction that changed a file.
        otransid: the transaction that created the subvolume.
        id: the subvolume's number in its file system.
    """

    uuid: str
    parent_uuid: str
    received_uuid: str
    generation: int
    ctransid: int
    otransid: int
    read_only: bool
    id: int = 0


def create_subvolume(path: Path) -> None:
    """Create an empty subvolume. It is durable after `sync`."""
    call(path.parent, WRITE, 14, _NAME_ARGS.pack(0, _encode_subvolume_name(path)), about=path)


def snapshot(source: Path, target: Path, *, read_only: bool) -> None:
    """Create `target` as a snapshot of the subvolume `source`. It is durable on return."""
    with _open_directory(source) as descriptor:
        arguments = _SNAPSHOT_ARGS.pack(
            descriptor, 0, _CREATE_READ_ONLY if read_only else 0, _encode_subvolume_name(target)
        )
        call(target.parent, WRITE, 23, arguments, about=target)


def delete_subvolume(path: Path) -> None:
    """Delete a subvolume, including its files and nested subvolumes. The kernel frees the space later."""
    arguments = _NAME_ARGS.pack(0, _encode_subvolume_name(path))
    try:
        call(path.parent, WRITE, 15, arguments, about=path)
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:
            raise
        # Any program that may write to a directory can create a subvolume in it.
        for nested in list(find_subvolumes(path)):
            delete_subvolume(nested)
        call(path.parent, WRITE, 15, arguments, about=path)


def find_subvolumes(directory: Path) -> Iterator[Path]:
    """Yield the outermost subvolumes below `directory`. Links and mount points are not followed."""
    folders = [directory]
    while folders:
        found = []
        with suppress(FileNotFoundError), os.scandir(folders.pop()) as entries:
            found = [entry for entry in entries if entry.is_dir(follow_symlinks=False)]
        for entry, status in read_entries(found, os.lstat):
            if status.st_ino == _SUBVOLUME_INODE:
                yield Path(entry.path)
            elif not os.path.ismount(entry.path):
                folders.append(Path(entry.path))


def has_nested_subvolumes(subvolume: Path) -> bool:
    """Return whether `subvolume` contains other subvolumes, which its snapshots show as empty directories."""
    try:
        return bool(call(subvolume, READ | WRITE, 61, bytes(_CHILDREN_BYTES))[_CHILDREN_COUNT_AT])
    except OSError as error:
        if error.errno != errno.EOVERFLOW:
            raise
        return True  # There are more than fit into the response.


def read_info(path: Path) -> SubvolumeInfo:
    """Return the metadata of the subvolume at `path`. Fails with EINVAL if `path` is a plain directory."""
    if os.lstat(path).st_ino != _SUBVOLUME_INODE:
        raise OSError(errno.EINVAL, "expected a subvolume", str(path))
    answer = call(path, READ, 60, bytes(_INFO.size))
    number, generation, flags, own, parent, received, ctransid, otransid = _INFO.unpack(answer)
    return SubvolumeInfo(
        uuid=_format_uuid(own),
        parent_uuid=_format_uuid(parent),
        received_uuid=_format_uuid(received),
        generation=generation,
        ctransid=ctransid,
        otransid=otransid,
        read_only=bool(flags & _ROOT_READ_ONLY),
        id=number,
    )


def is_subvolume(path: Path) -> bool:
    """Return whether `path` exists and is a subvolume."""
    try:
        found = os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_ino == _SUBVOLUME_INODE and is_btrfs(path)


def is_btrfs(path: Path) -> bool:
    """Return whether `path` is on a btrfs file system."""
    answer = ctypes.create_string_buffer(256)
    if _libc.statfs(os.fsencode(path), answer):
        raise _make_oserror_from_errno(path)
    return ctypes.c_ulong.from_buffer(answer).value & 0xFFFFFFFF == _SUPER_MAGIC


def sync(path: Path) -> None:
    """Flush the whole file system that contains the directory `path`, committing its current transaction."""
    with _open_directory(path) as descriptor:
        if _libc.syncfs(descriptor):
            raise _make_oserror_from_errno(path)


def resize_to_device(path: Path) -> None:
    """Grow the file system of `path` to the size of its only device."""
    call(path, WRITE, 3, _NAME_ARGS.pack(0, b"max"))


def count_allocated_chunk_bytes(path: Path) -> int:
    """Return the bytes that the file system of `path` has allocated to data and metadata chunks."""
    answer = call(path, READ | WRITE, 20, struct.pack("=2Q", _MAX_SPACES, 0), tail_bytes=24 * _MAX_SPACES)
    return sum(total for kind, total, _ in struct.iter_unpack("=3Q", answer[16:]) if not kind & _GLOBAL_RESERVE)


def call(
    directory: Path, direction: int, number: int, arguments: bytes, *, about: Path | None = None, tail_bytes: int = 0
) -> bytes:
    """Run a btrfs ioctl on `directory`, and return the argument buffer as the kernel left it.

    Errors name the path `about`, if given. `tail_bytes` reserves space for an array that the kernel writes after the
    arguments.
    """
    request = direction << 30 | len(arguments) << 16 | 0x94 << 8 | number
    buffer = ctypes.create_string_buffer(arguments, len(arguments) + tail_bytes)
    # Use libc: fcntl.ioctl holds the GIL for arguments over 1024 bytes, and a snapshot may take seconds.
    with _open_directory(directory) as descriptor:
        if _libc.ioctl(descriptor, ctypes.c_ulong(request), buffer) < 0:
            raise _make_oserror_from_errno(about or directory)
    return buffer.raw


@contextmanager
def _open_directory(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _encode_subvolume_name(path: Path) -> bytes:
    name = os.fsencode(path.name)
    if len(name) > 255:
        raise OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG), str(path))
    return name


def _format_uuid(raw: bytes) -> str:
    return str(UUID(bytes=raw)) if any(raw) else ""


def _make_oserror_from_errno(path: Path) -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number), str(path))
