"""Syncs the edits in a client's folder to a volume that containers may be using.

Containers may place symbolic links anywhere in the volume, so each path is opened one component at a time, and no link
is followed. The base is the folder's state at the last sync; `sync_base` stores it. The functions block, so call them
in a worker thread.
"""

import errno
import hashlib
import os
import secrets
import shutil
import stat
import tarfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from posixpath import basename, join
from typing import IO, Protocol

import msgspec
from msgspec.structs import replace

from runtime.volumes.archives.archive import (
    CHUNK_BYTES,
    ArchiveError,
    PeekableReader,
    open_decompressor,
    read_archive,
    translate_archive_errors,
    unpack_tar,
)
from runtime.volumes.copying.directory_replacement import open_sibling_staging_dir
from runtime.volumes.file_access import open_regular_file
from runtime.volumes.results import PathMissing, PathRefused, VolumeBusy, VolumeContents
from runtime.volumes.sync.database_detection import HEAD_BYTES, Store
from runtime.volumes.sync.database_sync_plan import list_database_paths, plan_database_sync
from runtime.volumes.sync.folder_entries import describe_file
from runtime.volumes.sync.folder_plan import (
    INDEX,
    DatabaseSyncPlan,
    Entry,
    FolderDatabase,
    FolderIndex,
    SyncPlan,
    SyncReport,
    plan_sync,
)
from runtime.volumes.sync.last_sync_record import read_sync_record, write_sync_record
from runtime.volumes.sync.open_files import has_writer

_MAX_INDEX_BYTES = 128 * 1024 * 1024
"""The size limit of a folder's index, which fits about 700,000 files."""
_MAX_NAMED_DATABASES = 10
_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_FILE = os.O_NOFOLLOW | os.O_NONBLOCK


class SyncGuard(Protocol):
    """Protects a volume that is in use during a sync. The methods raise VolumeError."""

    def stop_writers(self) -> None:
        """Stop all containers that write to the volume, and keep new ones from starting until the sync ends."""

    def prepare_undo(self, plan: SyncPlan, index: FolderIndex, volume: VolumeFiles) -> AbstractContextManager[str]:
        """Return a context in which to apply `plan`, having saved what is needed to undo it.

        The context yields the message for `SyncReport.kept`.
        """


def sync_folder(
    directory: Path,
    read: IO[bytes],
    *,
    dry_run: bool,
    created_at_s: float,
    guard: SyncGuard | None = None,
    was_writable: bool = False,
) -> SyncReport:
    """Compare `directory` with the folder described by the archive in `read`, and apply the folder's edits.

    `was_writable` says that containers may have written to the volume, even if all its mounts are read-only now.

    Raises:
        ArchiveError: the archive is damaged or lacks a file. Nothing was changed.
        VolumeBusy: a container changed one of the files during the sync. That file and later ones were not copied.
        OSError: the disk is full or failed.
    """
    with open_sibling_staging_dir(directory) as staging:
        read_archive(staging, read)
        index, recorded = _read_folder_index(staging), load_last_sync_entries(directory)
        is_empty, sent = not os.listdir(directory), set(os.listdir(staging))
        base = {} if recorded is None and is_empty else recorded and index.omit_protected(recorded)

        def is_sent(entry: Entry) -> bool:
            return dry_run or entry.content in sent

        def make_plan() -> tuple[SyncPlan, VolumeFiles]:
            volume = VolumeFiles(directory)
            stores = plan_database_sync(index, base, volume, created_at_s=created_at_s, is_sent=is_sent)
            plan = plan_sync(
                index, base, volume.read_entry, created_at_s=created_at_s, stores=stores, was_writable=was_writable
            )
            if not (dry_run or plan.conflicts):
                _verify_uploaded_digests(plan, index, staging)
            return plan, volume

        plan, volume = make_plan()
        if not (dry_run or plan.conflicts) and plan.stores.replaced and guard is not None:
            guard.stop_writers()
            plan, volume = make_plan()
        if dry_run or plan.conflicts:
            return plan.report(recorded)
        is_guarded = plan.changes_files and not is_empty
        with guard.prepare_undo(plan, index, volume) if guard and is_guarded else nullcontext("") as kept:
            for store in plan.stores.idle:
                volume.require_database_idle(store)
            apply_plan(plan, index.entries, volume, staging, mounted=index.parts)
            if plan.base != recorded:
                save_last_sync_entries(directory, plan.base)
        # Older clients print only this field.
        remarks = (kept, _describe_skipped_databases(plan.stores.skipped))
        return replace(plan.report(recorded), kept="; ".join(filter(None, remarks)))


def unpack_initial_sync(directory: Path, read: IO[bytes]) -> tuple[VolumeContents, bytes | None]:
    """Unpack the archive of an initial sync into the empty `directory`, and return its size and its sync record.

    A folder whose index is above the size limit gets no record. Raises ArchiveError or OSError.
    """
    with translate_archive_errors():
        plain = open_decompressor(PeekableReader(read))
        member = tarfile.TarInfo.frombuf(_read_exactly(plain, tarfile.BLOCKSIZE), "utf-8", "surrogateescape")
        if member.name != INDEX or member.size < 0:
            raise ArchiveError(f"expected {INDEX} as the first member, got {member.name!r}")
        record = None
        if member.size <= _MAX_INDEX_BYTES:
            record = msgspec.msgpack.encode(_decode_folder_index(_read_exactly(plain, member.size)).entries)
        else:
            for left in range(member.size, 0, -CHUNK_BYTES):
                _read_exactly(plain, min(left, CHUNK_BYTES))
        _read_exactly(plain, -member.size % tarfile.BLOCKSIZE)
    return unpack_tar(directory, plain, _require_tree_member), record


def _require_tree_member(member: tarfile.TarInfo) -> bool:
    if member.name.partition("/")[0] != ".":
        raise ArchiveError(f"expected the folder's files, with names that begin with './', got {member.name!r}")
    return True


def _read_exactly(stream: IO[bytes], size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        if not (chunk := stream.read(min(size - len(data), CHUNK_BYTES))):
            raise ArchiveError(f"the archive ends within {INDEX}")
        data += chunk
    return bytes(data)


def _describe_skipped_databases(skipped: Sequence[FolderDatabase]) -> str:
    names = ", ".join(each.path or "in this folder" for each in skipped[:_MAX_NAMED_DATABASES])
    more = f" and {len(skipped) - _MAX_NAMED_DATABASES} more" if len(skipped) > _MAX_NAMED_DATABASES else ""
    return names and f"skipped the live database{'s' * (len(skipped) > 1)} {names}{more}"


def compare_with_last_sync(directory: Path, read: IO[bytes]) -> SyncReport:
    """Return a dry-run report based only on the last sync's record, without reading the volume's files.

    For volumes that only syncs modify. Raises the same errors as `sync_folder`.
    """
    with open_sibling_staging_dir(directory) as staging:
        read_archive(staging, read)
        index, recorded = _read_folder_index(staging), load_last_sync_entries(directory)
    return plan_sync(index, recorded or {}, (recorded or {}).get, created_at_s=0.0, stores=DatabaseSyncPlan()).report(
        recorded
    )


def load_last_sync_entries(directory: Path) -> dict[str, Entry] | None:
    base = read_sync_record(directory)
    return None if base is None else decode_sync_record(base)


def decode_sync_record(record: bytes) -> dict[str, Entry]:
    return msgspec.msgpack.decode(record, type=dict[str, Entry])


def save_last_sync_entries(directory: Path, base: Mapping[str, Entry]) -> None:
    write_sync_record(directory, msgspec.msgpack.encode(base))


def _read_folder_index(staging: Path) -> FolderIndex:
    path = _require_staged_file(staging, INDEX, INDEX)
    if path.stat().st_size > _MAX_INDEX_BYTES:
        raise ArchiveError(f"{INDEX}: expected {_MAX_INDEX_BYTES >> 20} MiB at most")
    return _decode_folder_index(path.read_bytes())


def _decode_folder_index(data: bytes) -> FolderIndex:
    try:
        index = msgspec.json.decode(data, type=FolderIndex)
        index.validate()
    except ValueError as error:
        raise ArchiveError(f"{INDEX}: {error}") from None
    return index


def _require_staged_file(staging: Path, name: str, what: str) -> Path:
    path = staging / name
    if "/" in name or len(name) > 64 or path.is_symlink() or not path.is_file():
        raise ArchiveError(f"the archive lacks the contents of {what}")
    return path


def _verify_uploaded_digests(plan: SyncPlan, index: FolderIndex, staging: Path) -> None:
    entries = index.entries
    for path in plan.copied:
        if entries[path].kind == "file":
            with _require_staged_file(staging, entries[path].content, repr(path)).open("rb") as file:
                if hashlib.file_digest(file, "sha256").hexdigest() != entries[path].content:
                    raise ArchiveError(f"{path!r} has changed while it was read")


def apply_plan(
    plan: SyncPlan,
    entries: Mapping[str, Entry],
    volume: VolumeFiles,
    sources: Path,
    *,
    mounted: Collection[str] = (),
    is_exact: bool = False,
) -> None:
    """Apply `plan` to the volume's files; see `VolumeFiles.put`.

    The `content` of each file entry is the path of its data, relative to `sources`.
    """
    for path in plan.modes:
        volume.set_mode(path, entries[path].mode)
    for path in reversed(plan.removed):
        volume.remove(path)
    for path in plan.copied:
        entry = entries[path]
        if (owner := plan.stores.owners.get(path)) is not None:
            entry = replace(entry, uid=owner[0], gid=owner[1])
        volume.put(path, entry, sources, is_mounted=path in mounted, is_exact=is_exact)


class VolumeFiles:
    """Reads and modifies a volume's files, implementing `VolumeView`.

    A file is modified only if it has not changed since this object first inspected it.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._seen: dict[str, os.stat_result | None] = {}
        self._names: dict[str, frozenset[str]] = {}

    @contextmanager
    def _open_parent_directory(self, path: str) -> Iterator[tuple[int, str]]:
        """Yield the descriptor of the path's parent directory, and the path's last component."""
        *parents, name = path.split("/")
        folder = os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            for part in parents:
                inner = os.open(part, _FOLDER, dir_fd=folder)
                os.close(folder)
                folder = inner
            yield folder, name
        finally:
            os.close(folder)

    def read_entry(self, path: str) -> Entry | None:
        return self._build_entry(path, is_read=True)

    def read_entry_metadata(self, path: str) -> Entry | None:
        return self._build_entry(path, is_read=False)

    def _build_entry(self, path: str, *, is_read: bool) -> Entry | None:
        with _suppress_missing(), self._open_parent_directory(path) as (folder, name):
            if path not in self._seen:
                self._seen[path] = os.lstat(name, dir_fd=folder)
            if (status := self._seen[path]) is not None:
                return describe_file(name, status, folder, is_read=is_read)
        self._seen.setdefault(path, None)
        return None

    def list_names(self, path: str) -> frozenset[str]:
        if path not in self._names:
            self._names[path] = frozenset()
            with _suppress_missing(), self._open_parent_directory(join(path, ".")) as (folder, _):
                self._names[path] = frozenset(os.listdir(folder))
        return self._names[path]

    def open(self, path: str) -> IO[bytes]:
        """Open a regular file for reading. Raises OSError, PathMissing or PathRefused."""
        with self._open_parent_directory(path) as (folder, name):
            return os.fdopen(open_regular_file(folder, name, path, os.O_RDONLY), "rb")

    def read_head(self, path: str) -> bytes | None:
        if (found := self.read_entry_metadata(path)) is not None and found.kind == "file":
            with _suppress_missing(), suppress(PathMissing, PathRefused), self.open(path) as file:
                return file.read(HEAD_BYTES)
        return None

    def is_open_for_writing(self, paths: Collection[str]) -> bool:
        seen = {path: status for path in paths if (status := self._seen.get(path)) is not None}
        return has_writer({basename(path) for path in seen}, {(each.st_dev, each.st_ino) for each in seen.values()})

    def require_database_idle(self, store: Store) -> None:
        """Raise VolumeBusy if a container has changed the store or opened it for writing since it was inspected."""
        now = VolumeFiles(self.directory)
        members = list_database_paths(store, now.list_names)
        files = [
            path for path in members if (found := now.read_entry_metadata(path)) is not None and found.kind == "file"
        ]
        if (
            members != list_database_paths(store, self.list_names)
            or any(
                _file_identity(now._seen[path]) != _file_identity(self._seen.get(path, now._seen[path]))
                for path in files
            )
            or now.is_open_for_writing(files)
        ):
            raise VolumeBusy(
                f"a container has just opened the database {store.path!r}, so it was not replaced: try again"
            )

    def _stat_if_unchanged(self, path: str, folder: int, name: str) -> os.stat_result | None:
        """Return the status of `path`, or None if missing. Raises VolumeBusy if it has changed since `read_entry`."""
        try:
            status = os.lstat(name, dir_fd=folder)
        except FileNotFoundError:
            return None
        if not stat.S_ISDIR(status.st_mode) and _file_identity(self._seen.get(path)) != _file_identity(status):
            raise VolumeBusy(f"a container has just changed {path!r}, so it was not replaced: try again")
        return status

    def set_mode(self, path: str, mode: int) -> None:
        with self._open_parent_directory(path) as (folder, name):
            descriptor = os.open(name, os.O_RDONLY | _FILE, dir_fd=folder)
            try:
                os.fchmod(descriptor, mode)
            finally:
                os.close(descriptor)

    def remove(self, path: str) -> None:
        """Remove a file or an empty directory. A directory that still contains files is left in place."""
        with self._open_parent_directory(path) as (folder, name):
            status = self._stat_if_unchanged(path, folder, name)
            if status is not None and not stat.S_ISDIR(status.st_mode):
                os.unlink(name, dir_fd=folder)
            elif status is not None:
                try:
                    os.rmdir(name, dir_fd=folder)
                except OSError as error:
                    if error.errno != errno.ENOTEMPTY:
                        raise

    def put(self, path: str, entry: Entry, staging: Path, *, is_mounted: bool, is_exact: bool) -> None:
        """Create or replace `path`.

        Unless `is_exact` is true, a replaced file keeps its owner and mode, which an entrypoint may have set. If
        `is_mounted` is true, containers mount this single file, so it is rewritten in place: after a rename, they would
        be writing to a deleted file.
        """
        with self._open_parent_directory(path) as (folder, name):
            old = self._stat_if_unchanged(path, folder, name)
            if old is not None and stat.S_ISREG(old.st_mode) and entry.kind == "file" and not is_exact:
                if is_mounted:
                    _overwrite_from_file(os.open(name, os.O_WRONLY | _FILE, dir_fd=folder), staging / entry.content)
                    return
                entry = Entry("file", entry.content, old.st_mode & 0o777, old.st_uid, old.st_gid)
            new = f".hivemind-{secrets.token_hex(8)}"
            try:
                _create_entry(new, folder, entry, staging)
                old = self._stat_if_unchanged(path, folder, name)
                if old is not None and stat.S_ISDIR(old.st_mode):
                    if entry.kind == "directory":
                        return
                    if self._seen.get(path) is None:
                        raise VolumeBusy(f"a container has just created {path!r}, so it was not replaced: try again")
                    shutil.rmtree(name, dir_fd=folder)
                elif old is not None and entry.kind == "directory":
                    os.unlink(name, dir_fd=folder)
                os.rename(new, name, src_dir_fd=folder, dst_dir_fd=folder)
                os.fsync(folder)
            finally:
                with suppress(FileNotFoundError):
                    (os.rmdir if entry.kind == "directory" else os.unlink)(new, dir_fd=folder)


def _create_entry(name: str, folder: int, entry: Entry, staging: Path) -> None:
    if entry.kind == "link":
        os.symlink(entry.content, name, dir_fd=folder)
        return
    if entry.kind == "directory":
        os.mkdir(name, 0o700, dir_fd=folder)
        descriptor = os.open(name, _FOLDER, dir_fd=folder)
    else:
        descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
    try:
        if entry.kind == "file":
            _overwrite_from_file(os.dup(descriptor), staging / entry.content)
        if os.geteuid() == 0:
            os.fchown(descriptor, entry.uid, entry.gid)
        os.fchmod(descriptor, entry.mode)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _overwrite_from_file(descriptor: int, source: Path) -> None:
    """Overwrite an open file with the contents of `source`, and close it."""
    with open(descriptor, "wb") as target, source.open("rb") as contents:
        shutil.copyfileobj(contents, target)
        target.truncate()
        target.flush()
        os.fsync(descriptor)


def _file_identity(status: os.stat_result | None) -> tuple[int, int, int] | None:
    return None if status is None else (status.st_ino, status.st_size, status.st_mtime_ns)


@contextmanager
def _suppress_missing() -> Iterator[None]:
    """Suppress the errors for a path that does not exist or that passes through a file or a link."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            raise
