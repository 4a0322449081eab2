"""Creates the mount points inside a container's read-only mounts, where the engine cannot create them."""

import errno
import os
import stat
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path, PurePosixPath

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


def list_inner_targets(outer: str, targets: Collection[str]) -> dict[str, str]:
    """Map the targets whose nearest enclosing mount is `outer` to their paths relative to it."""
    return {
        target: str(PurePosixPath(target).relative_to(outer))
        for target in targets
        if next((parent for parent in map(str, PurePosixPath(target).parents) if parent in targets), None) == outer
    }


def make_mount_point(root: Path, path: str, *, is_file: bool, replaces_empty_directory: bool = False) -> None:
    """Create an empty directory or file at `path` below `root`, unless the path exists. Blocks, and raises OSError.

    New entries get the owner of their directory. A path through a symbolic link is left to the engine, because only the
    container can resolve it safely.
    """
    *parents, name = filter(None, path.split("/"))
    folder = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for part in parents:
            _create_if_missing(part, folder, is_file=False)
            try:
                inner = os.open(part, _FOLDER, dir_fd=folder)
            except OSError as error:
                if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                    raise
                return
            os.close(folder)
            folder = inner
        if is_file and replaces_empty_directory:
            with suppress(FileNotFoundError, NotADirectoryError):
                os.rmdir(name, dir_fd=folder)
        _create_if_missing(name, folder, is_file=is_file)
    finally:
        os.close(folder)


def _create_if_missing(name: str, folder: int, *, is_file: bool) -> None:
    parent = os.fstat(folder)
    try:
        if is_file:
            descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
        else:
            os.mkdir(name, 0o700, dir_fd=folder)
            descriptor = os.open(name, _FOLDER, dir_fd=folder)
    except FileExistsError:
        return
    try:
        if os.geteuid() == 0:
            os.fchown(descriptor, parent.st_uid, parent.st_gid)
        os.fchmod(descriptor, 0o644 if is_file else stat.S_IMODE(parent.st_mode))
    finally:
        os.close(descriptor)
