"""Merges the unpacked files of a volume into the folder that the volume was made from.

The volume's files are the live ones, so they normally win. The exception is a file that another project uses in place.
The sync record, which lists what was last uploaded, tells a file that one side has deleted from a file that the other
has added. A database is taken from one side as a whole.

No file is deleted: the losing version is moved to a directory for kept files. No symbolic link in the folder is
followed. The journal identifies the files that an interrupted merge has added, which are out of date once the volume's
containers have run again. The functions block, and raise OSError and VolumeError.
"""

import enum
import errno
import os
import stat
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from posixpath import join, split

from consensus import atomic_files
from consensus.model.mount_source import find_relative_path
from runtime.volumes.file_access import open_directory, open_regular_file
from runtime.volumes.pool import btrfs
from runtime.volumes.results import PathMissing
from runtime.volumes.sync.database_detection import HEAD_BYTES, DatabaseFinder, Store
from runtime.volumes.sync.folder_entries import describe_file
from runtime.volumes.sync.folder_plan import Entry

_NO_HARD_LINKS = (errno.EPERM, errno.EOPNOTSUPP, errno.EMLINK)
_STAMP_FORMAT = "{0.st_ino}:{0.st_mtime_ns}:{0.st_size}"


class _Step(enum.Enum):
    """What happens to one path. A directory's entries have their own steps only after the last three."""

    ADD = enum.auto()
    REPLACE = enum.auto()
    WITHDRAW = enum.auto()
    WITHHOLD = enum.auto()
    LEAVE = enum.auto()
    COPY_PERMISSIONS = enum.auto()
    DESCEND = enum.auto()
    PRUNE = enum.auto()


class _Tree:
    """The entries of a directory tree that lie in `parts` or lead to them, by relative path. "" is the root."""

    def __init__(self, root: Path, parts: Collection[str]) -> None:
        self.root, self.entries, waiting = root, {"": root.stat()}, [""]
        while waiting:
            directory = waiting.pop()
            # Other programs keep running, and may delete what was listed.
            with suppress(PathMissing), self.open(directory) as descriptor:
                for name in os.listdir(descriptor):
                    path = join(directory, name)
                    if _is_in_any(path, parts) or any(_is_in_any(part, [path]) for part in parts):
                        with suppress(FileNotFoundError):
                            self.entries[path] = os.lstat(name, dir_fd=descriptor)
                        waiting += [path] if self.has_directory(path) else []

    def open(self, directory: str) -> AbstractContextManager[int]:
        return open_directory(self.root, directory.split("/") if directory else [])

    def has_directory(self, path: str) -> bool:
        return path in self.entries and stat.S_ISDIR(self.entries[path].st_mode)

    def has_file(self, path: str) -> bool:
        return path in self.entries and stat.S_ISREG(self.entries[path].st_mode)

    def has_content(self, path: str, entry: Entry | None) -> bool:
        return entry is not None and _is_same_content(self.describe(path), entry)

    def describe(self, path: str) -> Entry:
        directory, name = split(path)
        with suppress(FileNotFoundError, PathMissing), self.open(directory) as descriptor:
            return describe_file(name, self.entries[path], descriptor)
        return Entry("other")

    def read_head(self, path: str) -> bytes | None:
        if not self.has_file(path):
            return None
        directory, name = split(path)
        with (
            suppress(FileNotFoundError, PathMissing),
            self.open(directory) as descriptor,
            os.fdopen(open_regular_file(descriptor, name, path, os.O_RDONLY), "rb") as file,
        ):
            return file.read(HEAD_BYTES)
        return None


def _is_in_any(path: str, directories: Collection[str]) -> bool:
    return any(find_relative_path(path, each) is not None for each in directories)


def _is_same_content(one: Entry, other: Entry) -> bool:
    return one.kind == other.kind != "other" and one.content == other.content


class FolderMerge:
    """One attempt to merge `unpacked` into `folder`. All directories must be on one file system.

    Args:
        parts: the relative paths to merge. "" is everything.
        uploaded: the volume's sync record; empty if it has none.
        used: the relative paths that other projects write to in place. No file in them is replaced.
        is_exposed: whether a container writes to a parent of the folder, as a file manager does. Such a container does
            not own the files, so only those that have changed since the upload are protected.
        journal: the file that identifies what earlier attempts have added.
    """

    def __init__(
        self,
        unpacked: Path,
        folder: Path,
        *,
        parts: Collection[str],
        uploaded: Mapping[str, Entry],
        used: Collection[str],
        is_exposed: bool,
        journal: Path,
    ) -> None:
        self._new, self._old = _Tree(unpacked, parts), _Tree(folder, parts)
        self._parts, self._uploaded, self._used, self._is_exposed = parts, uploaded, used, is_exposed
        self._journal = journal
        self._added = set(journal.read_text().split()) if journal.exists() else set()
        self._names: dict[str, set[str]] = defaultdict(set)
        for directory, name in map(split, filter(None, (*self._new.entries, *self._old.entries))):
            self._names[directory].add(name)
        self._databases = DatabaseFinder(
            lambda directory: self._names.get(directory, ()),
            lambda path: self._new.read_head(path) or self._old.read_head(path),
            self._old.has_file,
        )
        self._winners: dict[Store, _Tree | None] = {}

    def run(self, kept_from_folder: Path, kept_from_volume: Path) -> None:
        """Merge the files. The losing versions go to the two directories, which are created if they are needed."""
        steps = list(self._plan())
        stamps = {_STAMP_FORMAT.format(status) for status in self._new.entries.values()}
        atomic_files.write(self._journal, "\n".join(stamps | self._added).encode())
        for path, step in steps:
            self._execute(path, step, kept_from_folder, kept_from_volume)
        for directory, name in (split(path) for path, step in reversed(steps) if step is _Step.PRUNE):
            with self._old.open(directory) as descriptor:
                _remove_if_empty(name, descriptor)
        btrfs.sync(self._journal.parent)

    def _plan(self) -> Iterator[tuple[str, _Step]]:
        waiting = [""]
        while waiting:
            path = waiting.pop()
            yield path, (step := self._choose_step(path))
            if step in (_Step.COPY_PERMISSIONS, _Step.DESCEND, _Step.PRUNE):
                waiting += [join(path, name) for name in sorted(self._names.get(path, ()))]
            elif step is _Step.WITHHOLD:
                files = (each for each in self._walk(self._old, path) if not self._old.has_directory(each))
                yield from ((each, _Step.WITHDRAW) for each in files if self._was_added(each))

    def _choose_step(self, path: str) -> _Step:
        new, old = self._new, self._old
        is_used = _is_in_any(path, self._used)
        if new.has_directory(path) and old.has_directory(path):
            is_own = _is_in_any(path, self._parts) and not is_used
            return _Step.COPY_PERMISSIONS if is_own else _Step.DESCEND
        winner = self._find_database_winner(path)
        if path not in new.entries:
            return self._choose_step_without_new(path, winner)
        if path not in old.entries:
            is_deleted = is_used and winner is None and self._is_unchanged_upload(path)
            return _Step.WITHHOLD if winner is old or is_deleted else _Step.ADD
        is_same_size = new.entries[path].st_size == old.entries[path].st_size
        if is_same_size and old.has_content(path, new.describe(path)):
            return _Step.LEAVE if is_used else _Step.COPY_PERMISSIONS
        is_protected = self._is_protected(path) or not _is_in_any(path, self._parts)
        return _Step.WITHHOLD if is_protected or (winner is old and not self._was_added(path)) else _Step.REPLACE

    def _choose_step_without_new(self, path: str, winner: _Tree | None) -> _Step:
        is_outdated = _is_in_any(path, self._parts) and (winner is self._new or path in self._uploaded)
        if self._old.has_directory(path):
            return _Step.PRUNE if is_outdated and not _is_in_any(path, self._used) else _Step.DESCEND
        if self._was_added(path):
            return _Step.WITHDRAW
        return (
            _Step.WITHDRAW if is_outdated and winner is not self._old and not self._is_protected(path) else _Step.LEAVE
        )

    def _was_added(self, path: str) -> bool:
        return _STAMP_FORMAT.format(self._old.entries[path]) in self._added

    def _is_protected(self, path: str) -> bool:
        """Return whether the folder's entry is another project's live data."""
        if self._was_added(path):
            return False
        if _is_in_any(path, self._used):
            return True
        if self._old.has_directory(path):
            return self._is_exposed or any(_is_in_any(each, [path]) for each in self._used)
        return self._is_exposed and not self._old.has_content(path, self._uploaded.get(path))

    def _is_unchanged_upload(self, path: str) -> bool:
        """Return whether the volume has only uploaded files at and below `path`."""
        return all(self._new.has_content(each, self._uploaded.get(each)) for each in self._walk(self._new, path))

    def _walk(self, tree: _Tree, path: str) -> Iterator[str]:
        waiting = [path]
        while waiting:
            if (path := waiting.pop()) in tree.entries:
                yield path
                waiting += [join(path, name) for name in self._names.get(path, ())]

    def _find_database_winner(self, path: str) -> _Tree | None:
        """Return the side from which the database that contains `path` is taken, or None if there is no database."""
        if (store := self._databases.find(path)) is None:
            return None
        if store not in self._winners:
            tops = [top for name in self._names[store.directory] if store.contains(top := join(store.directory, name))]
            main = [top for top in tops if store.is_identified_by_path(top)]
            files = (each for top in tops for each in self._walk(self._old, top) if not self._old.has_directory(each))
            is_in_folder = any(top in self._old.entries and not self._was_added(top) for top in main)
            if is_in_folder and any(map(self._is_protected, files)):
                self._winners[store] = self._old
            else:
                self._winners[store] = self._new if any(top in self._new.entries for top in main) else None
        return self._winners[store]

    def _execute(self, path: str, step: _Step, kept_from_folder: Path, kept_from_volume: Path) -> None:
        directory, name = split(path)
        new = self._new.root / path
        if step is _Step.WITHHOLD:
            new.rename(_make_parents(kept_from_volume / path))
        elif step not in (_Step.LEAVE, _Step.DESCEND, _Step.PRUNE):
            with self._old.open(directory) as descriptor:
                live = Path(f"/proc/self/fd/{descriptor}", name)
                if step is _Step.COPY_PERMISSIONS:
                    _copy_permissions(self._new.entries[path], name or ".", descriptor)
                elif step is _Step.WITHDRAW:
                    with suppress(FileNotFoundError):
                        live.rename(_make_parents(kept_from_folder / path))
                elif step is _Step.REPLACE:
                    _replace(new, live, _make_parents(kept_from_folder / path))
                elif not _add(new, live):
                    new.rename(_make_parents(kept_from_volume / path))


def _make_parents(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def _remove_if_empty(name: str, directory: int) -> None:
    try:
        os.rmdir(name, dir_fd=directory)
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.ENOENT):
            raise


def _try_link(source: Path, target: Path) -> bool:
    """Create a hard link. Return False if the source is a directory, or the file system has no hard links."""
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError as error:
        if error.errno not in _NO_HARD_LINKS:
            raise
        return False
    return True


def _add(new: Path, live: Path) -> bool:
    """Put a file or directory in place. Return False if another program has taken the name since the plan."""
    if os.path.lexists(live):
        return False
    try:
        # Unlike a rename, a link never replaces a file.
        if not _try_link(new, live):
            new.rename(live)
    except FileExistsError:
        return False
    return True


def _replace(new: Path, live: Path, kept: Path) -> None:
    """Replace an entry, and keep the old one. The name of a file never disappears, also after a crash."""
    old, status = live.lstat(), new.lstat()
    if stat.S_ISREG(status.st_mode) and not status.st_mode & (stat.S_ISUID | stat.S_ISGID):
        os.chown(new, *_choose_owner(status, old))
    if stat.S_ISDIR(status.st_mode) or not _try_link(live, kept):
        live.rename(kept)
    new.rename(live)


def _choose_owner(new: os.stat_result, old: os.stat_result) -> tuple[int, int]:
    """Return the volume's owner, unless it is root. Uploads belong to root, and users must keep their own files."""
    return (new.st_uid, new.st_gid) if new.st_uid or new.st_gid else (old.st_uid, old.st_gid)


def _copy_permissions(new: os.stat_result, name: str, directory: int) -> None:
    """Give an entry of the folder the owner and the mode with which the volume's containers have used it."""
    descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
    try:
        old, path = os.fstat(descriptor), f"/proc/self/fd/{descriptor}"
        # A file with another hard link may belong to something outside the folder.
        if stat.S_IFMT(old.st_mode) != stat.S_IFMT(new.st_mode) or not (stat.S_ISDIR(old.st_mode) or old.st_nlink == 1):
            return
        owner = _choose_owner(new, old)
        if not stat.S_ISLNK(old.st_mode) and (owner, new.st_mode) != ((old.st_uid, old.st_gid), old.st_mode):
            os.chown(path, *owner)
            os.chmod(path, stat.S_IMODE(new.st_mode))
    finally:
        os.close(descriptor)
