"""Adds recovered files to a volume that containers are using, without replacing existing files.

As in `file_access`, no symbolic link in the volume is followed. The functions block.
"""

import hashlib
import os
import shutil
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from runtime.volumes.archives.xattrs import attributes
from runtime.volumes.file_access import open_directory, open_regular_file
from runtime.volumes.results import PathMissing, PathRefused


def fingerprint_paths(root: Path, paths: Iterable[bytes]) -> list[str]:
    """Return a content fingerprint for each path, or "" if the path does not exist. Raises OSError."""
    return [_fingerprint_path(root, os.fsdecode(path)) for path in paths]


def _fingerprint_path(root: Path, path: str) -> str:
    *parents, name = path.split("/")
    try:
        with open_directory(root, parents) as folder:
            mode = os.lstat(name, dir_fd=folder).st_mode
            if stat.S_ISDIR(mode):
                return "directory"
            if stat.S_ISLNK(mode):
                return f"link {os.readlink(name, dir_fd=folder)!a}"
            with os.fdopen(open_regular_file(folder, name, path, os.O_RDONLY), "rb") as file:
                return hashlib.file_digest(file, "sha256").hexdigest()
    except FileNotFoundError, PathMissing:
        return ""
    except PathRefused:
        return "taken"


def add_missing(source: Path, root: Path) -> None:
    """Copy the files that `source` has and `root` lacks, keeping owners and permissions. Raises OSError."""
    waiting: list[list[str]] = [[]]
    while waiting:
        parents = waiting.pop()
        # Skip a directory that the app has replaced with a file or a link. `fingerprint_paths` later shows what was
        # skipped.
        with suppress(PathMissing, PathRefused), open_directory(root, parents) as folder:
            for path in source.joinpath(*parents).iterdir():
                with suppress(FileExistsError):
                    _copy_entry_if_absent(path, folder)
                if stat.S_ISDIR(path.lstat().st_mode):
                    waiting.append([*parents, path.name])
            os.fsync(folder)


def _copy_entry_if_absent(source: Path, folder: int) -> None:
    status, name = source.lstat(), source.name
    if stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink(source), name, dir_fd=folder)
        os.chown(name, status.st_uid, status.st_gid, dir_fd=folder, follow_symlinks=False)
    elif stat.S_ISDIR(status.st_mode):
        os.mkdir(name, 0o700, dir_fd=folder)
        inner = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=folder)
        try:
            _copy_metadata(source, inner)
        finally:
            os.close(inner)
    elif stat.S_ISREG(status.st_mode):
        # Link the file into place only when it is complete. Unlike a rename, a link never replaces another file.
        with (
            source.open("rb") as old,
            os.fdopen(os.open(".", os.O_TMPFILE | os.O_WRONLY, 0o600, dir_fd=folder), "wb") as new,
        ):
            shutil.copyfileobj(old, new)
            new.flush()
            _copy_metadata(source, new.fileno())
            os.fsync(new.fileno())
            os.link(f"/proc/self/fd/{new.fileno()}", name, dst_dir_fd=folder)


def _copy_metadata(source: Path, descriptor: int) -> None:
    status = source.lstat()
    os.fchown(descriptor, status.st_uid, status.st_gid)
    os.fchmod(descriptor, stat.S_IMODE(status.st_mode))
    for name, value in attributes(str(source)).items():
        os.setxattr(descriptor, name, value)
    os.utime(descriptor, ns=(status.st_atime_ns, status.st_mtime_ns))
