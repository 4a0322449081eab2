"""Carries the live files that backups exclude over into a restored directory.

No backup contains these files, so a restore would otherwise lose them.
"""

import errno
import fcntl
import os
import stat
from contextlib import closing, suppress
from pathlib import Path

from consensus.model.backup_selection import FileFilter
from runtime.volumes.archives.tar_writer import SymlinkSafePaths, find_data_regions
from runtime.volumes.archives.xattrs import attributes
from runtime.volumes.copying.tree_copy import apply_metadata

_DRAFT = ".hivemind-keeping"
_FICLONE = 0x40049409


def keep_excluded(live: Path, restored: Path, is_excluded: FileFilter, skips: FileFilter | None = None) -> list[str]:
    """Hard-link or copy the excluded files of `live` that `restored` lacks, without following symlinks.

    Returns the excluded paths that could not be kept, because their directory is a file in `restored`. Blocks, and
    raises OSError.
    """
    waiting, folders, lost = [(".", False)], {"."}, list[str]()
    with closing(SymlinkSafePaths(str(live))) as source, closing(SymlinkSafePaths(str(restored))) as target:

        def provide_folder(wanted: str) -> bool:
            parts = wanted.split("/")
            for parent in ("/".join(parts[:end]) for end in range(2, len(parts) + 1) if wanted not in folders):
                if parent not in folders:
                    _link_or_copy(source.get_entry_path(parent), target.get_entry_path(parent))
                    if not stat.S_ISDIR(os.lstat(target.get_entry_path(parent)).st_mode):
                        return False
                    folders.add(parent)
            return True

        while waiting:
            folder, is_inside = waiting.pop()
            # Other stacks and the host's programs may delete files in a host path concurrently.
            try:
                with os.scandir(source.open_directory(folder)) as entries:
                    found = [(f"{folder}/{each.name}", each.is_dir(follow_symlinks=False)) for each in entries]
            except FileNotFoundError:
                if folder == ".":
                    raise
                continue
            for path, is_folder in found:
                try:
                    if skips and skips(path[2:]):
                        continue
                    is_kept = is_inside or is_excluded(path[2:])
                    if is_kept and not provide_folder(path if is_folder else folder):
                        lost.append(path[2:])
                    elif is_folder:
                        waiting.append((path, is_kept))
                    elif is_kept:
                        _link_or_copy(source.get_entry_path(path), target.get_entry_path(path))
                except FileNotFoundError:
                    if (live / path).is_symlink() or (live / path).exists():
                        raise
    return sorted(lost)


def _link_or_copy(source: str, target: str) -> None:
    """Atomically link or copy a file, or create an empty directory, unless the target exists."""
    status = os.lstat(source)
    if os.path.lexists(target) or stat.S_ISSOCK(status.st_mode):
        return
    if not stat.S_ISDIR(status.st_mode):
        try:
            os.link(source, target, follow_symlinks=False)
        except OSError as error:
            # Subvolumes and directories with quotas count as separate file systems.
            if error.errno not in (errno.EXDEV, errno.EPERM, errno.EMLINK, errno.EOPNOTSUPP):
                raise
        else:
            return
    draft = os.path.join(os.path.dirname(target), _DRAFT)
    if os.path.lexists(draft):
        (os.rmdir if stat.S_ISDIR(os.lstat(draft).st_mode) else os.unlink)(draft)
    if stat.S_ISDIR(status.st_mode):
        os.mkdir(draft, 0o700)
    elif stat.S_ISREG(status.st_mode):
        _copy_file(source, draft)
    elif stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink(source), draft)
    else:
        os.mknod(draft, stat.S_IFMT(status.st_mode) | 0o600, status.st_rdev)
    apply_metadata(draft, status, attributes(source))
    os.rename(draft, target)


def _copy_file(source: str, target: str) -> None:
    with open(os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as old, open(target, "xb") as new:
        # If the file system supports reflinks, this takes neither time nor space.
        with suppress(OSError):
            fcntl.ioctl(new, _FICLONE, old.fileno())
            return
        status = os.fstat(old.fileno())
        new.truncate(status.st_size)
        for at, size in find_data_regions(old.fileno(), status) or [(0, status.st_size)]:
            end = at + size
            os.lseek(new.fileno(), at, os.SEEK_SET)
            while at < end and (copied := os.sendfile(new.fileno(), old.fileno(), at, end - at)):
                at += copied
