"""Lists, reads and writes individual files in a volume that containers may be using. All functions block.

Containers can place symlinks anywhere. Each path component is therefore opened relative to its parent's descriptor, and
no symlink is followed, even if it stays within the volume.
"""

import errno
import heapq
import os
import secrets
import shutil
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Literal

from msgspec import Struct

from runtime.volumes.results import PathMissing, PathRefused, VolumeBusy

MAX_ENTRIES = 5000
ABSENT_VERSION = "none"
"""The version string of a file that does not exist."""
_NAME_BYTES, _PATH_BYTES = 255, 4096
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


class FileEntry(Struct, frozen=True, kw_only=True):
    """A directory entry in a volume.

    Attributes:
        name: the file name, with U+FFFD for bytes that are not valid UTF-8. Such a file cannot be opened.
        modified_s: the modification time, in Unix seconds.
        version: an opaque string that changes whenever the file does.
        target: the target of a symbolic link. Links are never followed.
    """

    name: str
    type: Literal["file", "directory", "link", "other"]
    size: int
    modified_s: float
    version: str
    target: str = ""


class Directory(Struct, frozen=True):
    """A directory listing, sorted by name with directories first.

    `entries` is limited to the first `MAX_ENTRIES`; `total` counts all entries.
    """

    entries: list[FileEntry]
    total: int


def split_path(path: str) -> list[str]:
    """Validate a path relative to the volume's root, and return its components. Raises PathRefused."""
    names = [name for name in path.split("/") if name not in ("", ".")]
    encoded = [name.encode(errors="replace") for name in names]
    if ".." in names or "\0" in path or max(map(len, encoded), default=0) > _NAME_BYTES or len(path) > _PATH_BYTES:
        raise PathRefused(f"path: expected a path within the volume such as /conf/app.ini, got {path[:100]!r}")
    return names


def list_directory(root: Path, path: str) -> Directory:
    """List a directory in a volume. Raises PathMissing, PathRefused or OSError."""
    with open_directory(root, split_path(path)) as folder, os.scandir(folder) as found:
        names = [(not each.is_dir(follow_symlinks=False), each.name) for each in found]
        entries = []
        for _, name in heapq.nsmallest(MAX_ENTRIES, names):
            with suppress(FileNotFoundError):
                entries.append(_build_file_entry(folder, name))
    return Directory(entries, len(names))


def open_file(root: Path, path: str) -> IO[bytes]:
    """Open a regular file for reading. Raises PathMissing, PathRefused and OSError."""
    with _open_parent(root, path) as (folder, name):
        return os.fdopen(open_regular_file(folder, name, path, os.O_RDONLY), "rb")


def write_file(
    root: Path, path: str, contents: IO[bytes], *, version: str, in_place: bool, keep: Callable[[], None]
) -> FileEntry:
    """Create or replace a file once all of `contents` has arrived.

    A replaced file keeps its owner and permissions. A new file belongs to the owner of its directory.

    Args:
        version: the version that the existing file must have, `ABSENT_VERSION` if it must not exist, or "" for any.
        in_place: overwrite the file instead of renaming over it. Needed if containers mount this single file, since
            they would keep seeing the old file after a rename.
        keep: called before an existing file is replaced.

    Raises PathMissing, PathRefused, VolumeBusy and OSError.
    """
    with _open_parent(root, path) as (folder, name):
        _stat_and_check_version(folder, name, path, version)
        draft = f".hivemind-{secrets.token_hex(8)}"
        try:
            with os.fdopen(os.open(draft, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder), "w+b") as new:
                shutil.copyfileobj(contents, new)
                new.flush()
                if (old := _stat_and_check_version(folder, name, path, version)) is not None:
                    keep()
                    old = _stat_and_check_version(folder, name, path, version)
                if old is not None and in_place:
                    _overwrite_in_place(open_regular_file(folder, name, path, os.O_WRONLY), new)
                else:
                    owner = old or os.fstat(folder)
                    os.fchown(new.fileno(), owner.st_uid, owner.st_gid)
                    os.fchmod(new.fileno(), 0o644 if old is None else old.st_mode & 0o777)
                    os.fsync(new.fileno())
                    os.rename(draft, name, src_dir_fd=folder, dst_dir_fd=folder)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(draft, dir_fd=folder)
        os.fsync(folder)
        return _build_file_entry(folder, name)


def _overwrite_in_place(descriptor: int, new: IO[bytes]) -> None:
    with os.fdopen(descriptor, "wb") as file:
        new.seek(0)
        shutil.copyfileobj(new, file)
        file.truncate()
        os.fsync(descriptor)


@contextmanager
def open_directory(root: Path, names: list[str]) -> Iterator[int]:
    """Open the directory at the components `names` under `root` without following symlinks; yield its descriptor."""
    folder = os.open(root, _DIRECTORY & ~os.O_NOFOLLOW)
    try:
        for depth, name in enumerate(names, 1):
            try:
                inner = os.open(name, _DIRECTORY, dir_fd=folder)
            except OSError as error:
                path = "/" + "/".join(names[:depth])
                if error.errno in (errno.ENOTDIR, errno.ELOOP):
                    raise PathRefused(f"path: expected {path!r} to be a directory, not a file or a link") from None
                raise PathMissing(f"there is no {path!r}") if error.errno == errno.ENOENT else error from None
            os.close(folder)
            folder = inner
        yield folder
    finally:
        os.close(folder)


@contextmanager
def _open_parent(root: Path, path: str) -> Iterator[tuple[int, str]]:
    """Yield the descriptor of a file's parent directory, and the file's name."""
    if not (names := split_path(path)):
        raise PathRefused("path: expected the path of a file, got the volume's root")
    with open_directory(root, names[:-1]) as folder:
        yield folder, names[-1]


def open_regular_file(folder: int, name: str, path: str, flags: int) -> int:
    """Open a regular file and return its descriptor.

    Opening a device or a pipe has side effects, so the file type is first checked through an `O_PATH` descriptor.
    """
    try:
        handle = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
    except FileNotFoundError:
        raise PathMissing(f"there is no {path!r}") from None
    try:
        _require_regular_file(os.fstat(handle), path)
        return os.open(f"/proc/self/fd/{handle}", flags | os.O_CLOEXEC)
    finally:
        os.close(handle)


def _require_regular_file(status: os.stat_result, path: str) -> None:
    if not stat.S_ISREG(status.st_mode):
        raise PathRefused(f"path: expected {path!r} to be a regular file, not a directory, a link or a device")


def _stat_and_check_version(folder: int, name: str, path: str, version: str) -> os.stat_result | None:
    """Return the file's status, or None if it is missing. Raise VolumeBusy if it does not match `version`."""
    try:
        status = os.lstat(name, dir_fd=folder)
    except FileNotFoundError:
        status = None
    if status is not None:
        _require_regular_file(status, path)
    if version not in ("", ABSENT_VERSION if status is None else _make_version_string(status)):
        what = "exists already" if version == ABSENT_VERSION else "has changed since it was read"
        raise VolumeBusy(f"{path!r} {what}, and was not changed")
    return status


def _make_version_string(status: os.stat_result) -> str:
    return f"{status.st_ino:x}-{status.st_size:x}-{status.st_mtime_ns:x}"


def _build_file_entry(folder: int, name: str) -> FileEntry:
    status = os.lstat(name, dir_fd=folder)
    is_link, mode = stat.S_ISLNK(status.st_mode), status.st_mode
    return FileEntry(
        name=_make_printable(name),
        type="link" if is_link else "directory" if stat.S_ISDIR(mode) else "file" if stat.S_ISREG(mode) else "other",
        size=status.st_size,
        modified_s=status.st_mtime,
        version=_make_version_string(status),
        target=_make_printable(os.readlink(name, dir_fd=folder)) if is_link else "",
    )


def _make_printable(name: str) -> str:
    return os.fsencode(name).decode(errors="replace")
