"""Records the changes that a folder sync makes to a volume, and rolls them back.

The record is a "partial copy": a directory with the `SyncUndoRecord` in `changes.json`, and the replaced and removed
files under `files`. A rollback is a sync from that copy, so it can itself be recorded and rolled back.

The functions block, and raise OSError.
"""

import fcntl
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus import atomic_files
from runtime.volumes.pool import btrfs
from runtime.volumes.results import VolumeError
from runtime.volumes.sync.database_detection import DatabaseFinder, Store
from runtime.volumes.sync.database_sync_plan import list_database_paths, walk
from runtime.volumes.sync.folder_plan import DatabaseSyncPlan, Entry, SyncPlan, list_parent_paths
from runtime.volumes.sync.folder_sync import VolumeFiles, apply_plan, load_last_sync_entries, save_last_sync_entries

FILES = "files"
_CHANGES = "changes.json"


class SyncUndoRecord(Struct, frozen=True, kw_only=True):
    """The previous state of everything that a sync changed in a volume.

    Attributes:
        replaced: the entries that the sync replaced or removed. The `content` of a file is its path.
        parents: the parent directories of those entries.
        added: the paths that did not exist before.
        modes: the entries whose only change was their permissions.
        stores: the stores (databases) that the sync changed or added. `replaced` includes all of their files.
        base: the previous values of the changed entries in the sync record; None where there was no entry.
    """

    replaced: dict[str, Entry]
    parents: dict[str, Entry]
    added: list[str]
    modes: dict[str, Entry]
    stores: list[Store]
    base: dict[str, Entry | None]


class _SyncRecoveryJournal(Struct, frozen=True):
    """The crash recovery journal of a sync. `files` is the directory with the files of `changes.replaced`."""

    changes: SyncUndoRecord
    files: str


def build_undo_record(plan: SyncPlan, entries: Mapping[str, Entry], volume: VolumeFiles) -> SyncUndoRecord:
    """Return what `apply_plan` is about to change."""
    paths = {*plan.copied, *plan.removed}
    for path in plan.copied:
        paths.update(() if entries[path].kind == "directory" else walk(volume.list_names, path))
    for store in plan.stores.changed:
        paths |= list_database_paths(store, volume.list_names)
    if any("\ud800" <= letter <= "\udfff" for path in paths for letter in path):
        raise VolumeError("a file that would be replaced has a name that is not UTF-8, so it cannot be kept")
    found = {path: volume.read_entry_metadata(path) for path in sorted(paths)}
    replaced = {
        path: replace(entry, content=path) if entry.kind == "file" else entry
        for path, entry in found.items()
        if entry is not None and entry.kind != "other"
    }
    parents = sorted({parent for path in replaced for parent in list_parent_paths(path)})
    base = load_last_sync_entries(volume.directory) or {}
    return SyncUndoRecord(
        replaced=replaced,
        parents={path: entry for path in parents if (entry := volume.read_entry_metadata(path)) is not None},
        added=[path for path in plan.copied if path not in replaced],
        modes={path: entry for path in plan.modes if (entry := volume.read_entry_metadata(path)) is not None},
        stores=plan.stores.changed,
        base={path: base.get(path) for path in sorted({*base, *plan.base}) if base.get(path) != plan.base.get(path)},
    )


def write_undo_copy(changes: SyncUndoRecord, volume: VolumeFiles, target: Path) -> None:
    """Durably save `changes` and the files that they replace in the empty directory `target`.

    Raises VolumeError if a container has removed a file in the meantime.
    """
    (target / FILES).mkdir(mode=0o700)
    for path, entry in changes.replaced.items():
        if entry.kind == "file":
            (target / FILES / path).parent.mkdir(parents=True, exist_ok=True)
            with volume.open(path) as source, (target / FILES / path).open("xb") as copy:
                shutil.copyfileobj(source, copy)
    (target / _CHANGES).write_bytes(msgspec.json.encode(changes))
    btrfs.sync(target)


def read_undo_record(partial_copy: Path) -> SyncUndoRecord:
    """Load the changes recorded in a partial copy. Raises VolumeError if the copy is damaged."""
    try:
        changes = msgspec.json.decode((partial_copy / _CHANGES).read_bytes(), type=SyncUndoRecord)
    except (FileNotFoundError, msgspec.DecodeError) as error:
        raise VolumeError(f"the kept copy has no valid {_CHANGES}: {error}") from error
    for path, entry in changes.replaced.items():
        if entry.kind == "file" and not (partial_copy / FILES / path).is_file():
            raise VolumeError(f"the kept copy lacks {path!r}")
    return changes


def plan_revert(changes: SyncUndoRecord, volume: VolumeFiles) -> tuple[SyncPlan, dict[str, Entry]]:
    """Return the plan that rolls back `changes`, and its entries. All containers must be stopped."""
    entries = {**changes.modes, **changes.replaced}
    copied = {path for path, entry in changes.replaced.items() if entry.kind != "directory"}
    for path, entry in {**changes.parents, **changes.replaced}.items():
        if entry.kind == "directory" and not _entry_has_kind(volume, path, "directory"):
            entries[path] = entry
            copied.add(path)
    # Containers may have created a WAL since the sync, which would not match the database's restored main file.
    finder = DatabaseFinder(volume.list_names, volume.read_head, lambda path: False)
    found = ((path, finder.find_by_main_file(path)) for path in (*changes.replaced, *changes.added))
    stores = list(dict.fromkeys([*changes.stores, *(store for path, store in found if store and store.path == path)]))
    later = {path for store in stores for path in list_database_paths(store, volume.list_names)}
    base = {**(load_last_sync_entries(volume.directory) or {}), **changes.base}
    plan = SyncPlan(
        copied=sorted(copied),
        removed=sorted(
            path for path in {*changes.added, *later} - changes.replaced.keys() if volume.read_entry_metadata(path)
        ),
        conflicts=[],
        left=[],
        modes=[path for path, entry in changes.modes.items() if _entry_has_kind(volume, path, entry.kind)],
        base={path: entry for path, entry in base.items() if entry is not None},
        stores=DatabaseSyncPlan(changed=stores),
    )
    for path in copied:
        volume.read_entry_metadata(path)
    return plan, entries


def _entry_has_kind(volume: VolumeFiles, path: str, kind: str) -> bool:
    return (found := volume.read_entry_metadata(path)) is not None and found.kind == kind


def apply_revert(plan: SyncPlan, entries: Mapping[str, Entry], volume: VolumeFiles, files: Path) -> None:
    """Apply the result of `plan_revert`. The directory `files` holds the replaced files at their original paths."""
    apply_plan(plan, entries, volume, files, is_exact=True)
    save_last_sync_entries(volume.directory, plan.base)


@contextmanager
def roll_back_on_failure(directory: Path, changes: SyncUndoRecord, files: Path) -> Iterator[None]:
    """Roll back `changes` if the block fails. No writer may run during the block.

    After a crash, `roll_back_unfinished` performs the rollback.
    """
    journal = _locate_journal(directory)
    with _lock_parent_directory(directory):
        atomic_files.write(journal, msgspec.msgpack.encode(_SyncRecoveryJournal(changes, str(files))))
        try:
            yield
        except BaseException:
            _roll_back_from_journal(directory)
            raise
        _drop_journal(directory)


def has_unfinished_sync(directory: Path) -> bool:
    """Return whether `directory` may hold a partly applied sync that replaces a store.

    Fast enough to call from the event loop.
    """
    return os.path.exists(_locate_journal(directory))


def roll_back_unfinished(directory: Path) -> None:
    """Roll back an interrupted sync, or wait for it to finish if it is still in progress.

    Call this before a container mounts `directory`.
    """
    if has_unfinished_sync(directory):
        with _lock_parent_directory(directory):
            if has_unfinished_sync(directory):
                _roll_back_from_journal(directory)


def _roll_back_from_journal(directory: Path) -> None:
    journal, volume = (
        msgspec.msgpack.decode(_locate_journal(directory).read_bytes(), type=_SyncRecoveryJournal),
        VolumeFiles(directory),
    )
    apply_revert(*plan_revert(journal.changes, volume), volume, Path(journal.files))
    _drop_journal(directory)


def _drop_journal(directory: Path) -> None:
    # Removals were not flushed individually, so flush them now.
    btrfs.sync(directory)
    _locate_journal(directory).unlink()
    atomic_files.sync_directory(directory.parent)


def _locate_journal(directory: Path) -> Path:
    return directory.parent / f".hivemind-unfinished-{directory.name}"


@contextmanager
def _lock_parent_directory(directory: Path) -> Iterator[None]:
    """Hold an exclusive lock on the directory's parent, since containers may lock the directory itself."""
    descriptor = os.open(directory.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
