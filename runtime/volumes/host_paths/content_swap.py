"""Replaces the contents of a host path during a restore, using renames.

A directory keeps its inode, because it may be a mount point or be mounted by other containers. The new and previous
contents are folders in a private work directory on the same file system. Each step is idempotent. The functions block,
and raise OSError and VolumeError.
"""

import os
import posixpath
import secrets
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from consensus.model.backup_selection import FileFilter, is_within
from consensus.model.namespace import make_valid_name
from consensus.model.sizes_and_durations import format_size
from runtime.mountinfo import list_mount_points
from runtime.node import disks
from runtime.portable_files import WORK_PREFIX
from runtime.trees import remove_tree
from runtime.volumes.archives.archive import contents
from runtime.volumes.archives.xattrs import attributes
from runtime.volumes.copying.excluded_files import keep_excluded
from runtime.volumes.copying.tree_copy import apply_metadata
from runtime.volumes.host_paths.safe_access import (
    ResolvedHostPath,
    also_exclude_work_directory,
    open_directory_as_proc_path,
)
from runtime.volumes.pool import btrfs
from runtime.volumes.results import VolumeError, VolumeStorageFull

NEW, BEFORE = "new-", "before-"
_PARTIAL = ".partial"


class WorkDirectory:
    """The private directory that holds a host path's downloaded and previous contents.

    `path` refers to the open directory, and `real` is its path for messages.
    """

    def __init__(self, place: ResolvedHostPath, path: Path, real: str, *, is_file: bool) -> None:
        self.path, self.real = path, real
        self._place, self._is_file = place, is_file

    def require_not_writable_by_containers(self) -> None:
        """Raise VolumeError if a running container can write to the work directory.

        Root in that container could put a symlink into the download, and so have files written anywhere.
        """
        for source, real in sorted(self._place.writers.items()):
            if is_within(self.real, real):
                raise VolumeError(
                    f"the download has to be stored in {self.real}, where a container that mounts {source} can change"
                    " it: stop that container's stack with `hivemind stack stop`, and try again"
                )

    def remove_downloads(self, *, only: str = "", but: str = "") -> None:
        for each in self.path.glob(only or f"{NEW}*"):
            if each.name != but:
                remove_tree(each)

    def exchange(self, incoming: str, outgoing: str, is_excluded: FileFilter | None) -> list[str]:
        """Move the current contents to the folder `outgoing`, and move the contents of `incoming` into place.

        Files that the backup excludes are kept in place. Returns those that could not be kept.
        """
        new, old, lost = self.path / incoming, self.path / outgoing, list[str]()
        with self._open_live_directory() as live:
            if not old.exists() and not new.exists():
                # This undoes a restore that had not finished moving the contents out.
                self._undo_partial_move_out(self.path / f"{incoming}{_PARTIAL}", live)
                return lost
            if not old.exists():
                if is_excluded is not None and not self._is_file:
                    lost = keep_excluded(live, new, is_excluded, skips=also_exclude_work_directory(None))
                self._move_live_contents_out(live, self.path / f"{outgoing}{_PARTIAL}").rename(old)
                btrfs.sync(self.path)
            if new.exists():
                status, given = new.stat(), attributes(str(new))
                self._move_in(new, live)
                if not self._is_file:
                    apply_metadata(f"{live}/.", status, given)
                new.rmdir()
            btrfs.sync(self.path)
        return lost

    @contextmanager
    def _open_live_directory(self) -> Iterator[Path]:
        if self._is_file:
            yield self._place.parent
            return
        with suppress(FileExistsError):
            (self._place.parent / self._place.name).mkdir()
        with self._place.open_as_directory() as directory:
            yield directory

    def _move_live_contents_out(self, live: Path, partial: Path) -> Path:
        status, given, is_resumed = live.stat(), attributes(f"{live}/."), partial.exists()
        partial.mkdir(exist_ok=True)
        try:
            for name in os.listdir(live):
                if name == self._place.name if self._is_file else not name.startswith(WORK_PREFIX):
                    # Other stacks and the host's programs keep running, and may have deleted the entry.
                    with suppress(FileNotFoundError):
                        self._rename_setting_conflict_aside(live / name, partial / name)
            apply_metadata(str(partial), live.stat() if is_resumed else status, given)
        except OSError:
            self._undo_partial_move_out(partial, live)
            raise
        return partial

    def _undo_partial_move_out(self, partial: Path, live: Path) -> None:
        if partial.exists():
            self._move_in(partial, live)
            partial.rmdir()

    def _move_in(self, folder: Path, live: Path) -> None:
        for name in os.listdir(folder):
            self._rename_setting_conflict_aside(folder / name, live / (self._place.name if self._is_file else name))

    def _rename_setting_conflict_aside(self, source: Path, target: Path) -> None:
        if os.path.lexists(target):
            # A container of another stack has created the target in the meantime.
            target.rename(self.path / f"conflict-{secrets.token_hex(4)}")
        source.rename(target)


@contextmanager
def open_work_directory(place: ResolvedHostPath, *, is_file: bool) -> Iterator[WorkDirectory]:
    """Open the work directory next to the host path, or inside it if the path is a mount point.

    The directory is removed afterwards if it is empty.
    """
    mounts = [each for each in _list_mount_points() if is_within(each, place.real)]
    if inner := [each for each in mounts if is_file or each != place.real]:
        raise VolumeError(f"{inner[0]} is a mount point: unmount it, or copy the files from `hivemind backup export`")
    with ExitStack() as stack:
        outer, real = place.parent / f"{WORK_PREFIX}-{make_valid_name(place.name)}", posixpath.dirname(place.real)
        if not is_file and os.path.lexists(place.parent / place.name):
            directory = stack.enter_context(place.open_as_directory())
            if mounts or directory.stat().st_dev != place.parent.stat().st_dev:
                outer, real = directory / WORK_PREFIX, place.real
        with suppress(FileExistsError):
            outer.mkdir(0o700)
        path, real = stack.enter_context(open_directory_as_proc_path(outer)), posixpath.join(real, outer.name)
        if (path.stat().st_uid, stat.S_IMODE(path.stat().st_mode) & 0o077) != (os.geteuid(), 0):
            raise VolumeError(f"other users have access to {real}: move it away, and try again")
        try:
            yield WorkDirectory(place, path, real, is_file=is_file)
        finally:
            if not os.listdir(path):
                outer.rmdir()


def require_disk_space(new: Path, size_bytes: int, purpose: str) -> None:
    """Raise VolumeStorageFull unless that much data fits into the directory `new`, counting what it has already."""
    disk, needed_bytes = disks.measure_disk(new), max(0, size_bytes - contents(new).size_bytes)
    if disks.DiskSpace(disk.total, disk.free - needed_bytes).free_to_minimum_ratio < 1:
        raise VolumeStorageFull(
            f"{purpose} needs {format_size(needed_bytes)} and a reserve in addition to the current data, and the file"
            f" system has {disk}"
        )


def _list_mount_points() -> list[str]:
    return list_mount_points(Path("/proc/self/mountinfo").read_text(errors="surrogateescape"))
