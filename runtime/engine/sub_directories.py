"""Create a volume's subdirectory for a `sub_path` mount. The functions block, so use a worker thread."""

import errno
import os
import stat
from pathlib import Path

from runtime.engine.errors import InvalidSpec

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


def make_sub_directory(root: Path, path: str) -> None:
    """Create the directory `path` in the volume at `root`, unless there is a directory or a file already.

    New directories have the owner and the permissions of `root`. Containers write to the volume, and the engine would
    follow their symbolic links to anywhere on the host, so `path` must contain none.

    Raises:
        InvalidSpec: a path component is a symbolic link, or a component other than the last is a file.
        OSError: the disk failed.
    """
    folder = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    try:
        model = os.fstat(folder)
        parts = [part for part in path.split("/") if part]
        for number, part in enumerate(parts, 1):
            is_new = _mkdir_if_missing(part, folder)
            if number == len(parts) and stat.S_ISREG(os.lstat(part, dir_fd=folder).st_mode):
                return
            inner = _open_directory_nofollow(part, folder, path)
            os.close(folder)
            folder = inner
            if is_new:
                os.fchown(folder, model.st_uid, model.st_gid)
                os.fchmod(folder, stat.S_IMODE(model.st_mode))
    finally:
        os.close(folder)


def _mkdir_if_missing(name: str, folder: int) -> bool:
    """Create a directory, and return False if the name already existed."""
    try:
        os.mkdir(name, dir_fd=folder)
    except FileExistsError:
        return False
    return True


def _open_directory_nofollow(name: str, folder: int, path: str) -> int:
    try:
        return os.open(name, _FOLDER, dir_fd=folder)
    except OSError as error:
        if error.errno not in (errno.ENOTDIR, errno.ELOOP):
            raise
    raise InvalidSpec(
        f"sub_path {path!r}: expected a directory, and {name!r} in the volume is a file or a symbolic link"
    )
