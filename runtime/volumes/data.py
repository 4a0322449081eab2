"""Operations on the data of this node's volumes: measuring usage, backup, restore, copy and file access.

Volumes in the btrfs storage pool are copied and read through snapshots. Other volumes are read file by file. A volume's
live copy is the data that containers mount; a node may also retain older copies.
"""

import errno
import os
import secrets
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, aclosing, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import IO, cast

import structlog
import trio

from consensus import clock
from consensus.clock_steps import TOLERANCE_S
from consensus.commands import ReportReversion
from consensus.model.migration_record import MigrationRecords
from consensus.model.volume_copies import copy_id, is_pooled
from consensus.queries.backups.lost_data import describe_missing_data
from consensus.queries.backups.undo_copies import describe_retention
from consensus.queries.volumes.copy_records import find_live_copy, tracks_volume_copies
from consensus.queries.volumes.volume_groups import belongs_in_pool, can_have_pool, is_in_pool
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import EngineError
from runtime.volumes import file_access
from runtime.volumes.archives.archive import (
    MakeWriter,
    contents,
    read_archive,
    read_archive_with_migrations,
    write_archive,
)
from runtime.volumes.archives.tar_writer import TarWriter
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.copying.directory_replacement import copy_contents, open_sibling_staging_dir, replace_contents
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.mounting.provider import VolumeProvider, undo_interrupted_restore_or_sync
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import PoolUnavailable
from runtime.volumes.pool.volumes import PoolFailed
from runtime.volumes.results import (
    ArrivedData,
    Compression,
    VolumeBusy,
    VolumeContents,
    VolumeError,
    VolumeNotHere,
    VolumeUnreachable,
    VolumeUnsupported,
)
from runtime.volumes.sync.folder_plan import SyncReport
from runtime.volumes.sync.folder_sync import sync_folder, unpack_initial_sync
from runtime.volumes.sync.last_sync_record import read_sync_record, write_sync_record
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread
from runtime.volumes.undo.folder_guard import VolumeSyncGuard
from runtime.volumes.undo.undo_copies import UndoCopies

log = structlog.get_logger()

_REMOVAL_TIMEOUT_S = 10.0
_BUSY_TIMEOUT_S = 30.0
"""How long a move, whose apps are already stopped, waits for a restore or a sync to finish."""
_RELEASE_TIMEOUT_S = 10.0
"""How long a restore waits for a move, a backup or a download to release the volume."""
_POLL_S = 0.1
_MAX_QUEUED_CHUNKS = 4
_CHUNK_BYTES = 64 << 10


class VolumeData:
    """Reads and writes the data of this node's volumes. All methods raise VolumeError or its subclasses."""

    def __init__(self, engine: Engine, provider: VolumeProvider, cleaner: VolumeCopyReconciler) -> None:
        self._engine = engine
        self._provider = provider
        self._cleaner = cleaner
        self._node_id = provider.node_id
        self._changing: set[str] = set()
        self._undo_copies = UndoCopies(engine, provider)

    async def usage(self, name: str) -> VolumeContents:
        directory = self._require_accessible_directory(name, await self._require_copy(name))
        with translate_disk_errors(name):
            return await trio.to_thread.run_sync(contents, directory)

    async def measure_pool_capacity(self) -> int:
        try:
            return 0 if self._provider.pool is None else await self._provider.pool.measure_available_bytes()
        except (OSError, PoolUnavailable) as error:
            raise VolumeError(f"the storage pool is not available: {error}") from error

    async def find_accessible_copy(self, name: str) -> VolumeState:
        """Return the volume's live copy, after checking that the daemon can access its files."""
        found = await self._require_copy(name)
        self._require_accessible_directory(name, found)
        return found

    def line(self, name: str) -> str:
        """Return the lineage ID of the volume's data on this node, or "" if it has none; see `LiveCopy`."""
        copy = find_live_copy(self._provider.state(), name, self._node_id)
        return "" if copy is None else copy.line

    def get_migrations(self, name: str, kept: str = "") -> MigrationRecords:
        """Return the migration records of the volume, or of its retained copy with the engine name `kept`."""
        state = self._provider.state()
        if kept:
            copy = state.kept_copies.get(copy_id(kept))
            return () if copy is None or copy.is_partial else copy.migrations
        return state.volumes[name].migrations if name in state.volumes else ()

    @asynccontextmanager
    async def backup(
        self,
        name: str,
        compression: Compression,
        *,
        moving: bool = False,
        kept: str = "",
        make_writer: MakeWriter = TarWriter,
        is_partial: bool = False,
    ) -> AsyncIterator[ArchiveChunks]:
        """Stream an archive of the volume in chunks. The iterator raises VolumeError if the archive is incomplete.

        Args:
            moving: the volume is moving to another node. Containers that start in the meantime wait, since their writes
                here would be lost.
            kept: the engine name of a retained copy to read instead of the live copy.
            make_writer: a custom tar writer, used by incremental backups to omit unchanged data.
            is_partial: the writer packs only some files, to which the volume's migration records may not apply.
        """
        uses = self._provider.uses
        async with AsyncExitStack() as stack:
            stack.enter_context(self._write_lock(name) if moving else self._read_lock(name))
            if moving:
                stack.enter_context(uses.replacing(name))
                await uses.require_unused(name)
            found = await self._require_copy(name, kept)

            async def finish() -> None:
                # Check that the copy still exists. Vanished files are omitted, so the archive would look complete.
                await self._require_copy(name, found.name)
                if moving and pieces.warning:
                    raise VolumeBusy(f"a program on node {self._node_id} still writes to volume {name!r}")
                if moving:
                    uses.record_copy_sent(name, found.name)

            directory = self._require_accessible_directory(name, found)
            if not moving and await _can_snapshot(name, found):
                directory = await stack.enter_async_context(self._temporary_snapshot(name, directory))
            migrations = () if is_partial else self.get_migrations(name, kept)

            def pack(write: Callable[[bytes], None]) -> str:
                return write_archive(directory, write, compression, make_writer, migrations)

            pieces = ArchiveChunks(name, pack, finish, is_snapshot=directory != Path(found.path))
            failure: Exception | None = None
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pieces.make)
                try:
                    yield pieces
                except Exception as error:
                    # Raise the error below, because the nursery would wrap it in an exception group.
                    failure = error
                nursery.cancel_scope.cancel()
            if failure is not None:
                raise failure

    @asynccontextmanager
    async def open_for_reading(self, name: str) -> AsyncIterator[tuple[VolumeState, Path | None]]:
        """Yield the live copy, protected from deletion, and a directory for temporary snapshots of it.

        The directory is None if snapshots cannot be taken.
        """
        with self._read_lock(name):
            found, pool = await self.find_accessible_copy(name), self._provider.pool
            with translate_disk_errors(name):
                is_writable = not os.statvfs(found.path).f_flag & os.ST_RDONLY
            yield found, pool.root / "tmp" if pool and is_writable and await _can_snapshot(name, found) else None

    @asynccontextmanager
    async def _temporary_snapshot(self, name: str, subvolume: Path) -> AsyncIterator[Path]:
        """Yield a temporary snapshot of a pooled volume. After a crash, the next daemon deletes the snapshot."""
        assert self._provider.pool is not None
        snapshot = self._provider.pool.root / "tmp" / f"backup-{secrets.token_hex(8)}"
        with translate_disk_errors(name):
            is_taken = await trio.to_thread.run_sync(_try_take_snapshot, subvolume, snapshot)
        try:
            yield snapshot if is_taken else subvolume
        finally:
            if is_taken:
                with trio.CancelScope(shield=True):
                    try:
                        await trio.to_thread.run_sync(btrfs.delete_subvolume, snapshot)
                    except OSError as error:
                        log.warning("backup_snapshot_not_removed", volume=name, reason=str(error))

    @asynccontextmanager
    async def block_new_writers(self, name: str) -> AsyncIterator[None]:
        """Block new containers, restores and syncs from changing the volume while a move reads it.

        Containers that are already running continue, and so do backups.
        """
        uses = self._provider.uses
        with trio.move_on_after(_BUSY_TIMEOUT_S):
            while uses.is_being_replaced_or_synced(name):  # noqa: ASYNC110 (rare, and short)
                await trio.sleep(_POLL_S)
        if uses.is_being_replaced_or_synced(name):
            raise VolumeBusy(f"volume {name!r} is being restored, or a deploy is copying files to it")
        with uses.replacing(name):
            yield

    async def restore(self, name: str, pieces: AsyncIterator[bytes], base: bytes | None = None) -> ArrivedData:
        """Replace the volume's contents with an archive. On failure, nothing changes.

        The archive is unpacked into a new copy, so the current data stays intact. `base` is the folder sync record that
        belongs to the archived contents.
        """
        async with self._lock_for_replacement(name), self._open_target_directory(name, like=name) as (directory, new):
            with translate_disk_errors(name):
                fill = partial(read_archive_with_migrations, read=cast(IO[bytes], BlockingChunkReader(pieces)))
                done, migrations = await trio.to_thread.run_sync(
                    replace_contents, directory, fill, abandon_on_cancel=False
                )
                await trio.to_thread.run_sync(write_sync_record, directory, base)
        return ArrivedData(done.size_bytes, done.files, new, migrations)

    async def sync_initially(self, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        """Create a new copy of the volume from a client's whole folder. On failure, nothing changes."""
        async with self._lock_for_replacement(name), self._open_target_directory(name, like=name) as (directory, new):
            with translate_disk_errors(name):
                fill = partial(unpack_initial_sync, read=cast(IO[bytes], BlockingChunkReader(pieces)))
                done, record = await trio.to_thread.run_sync(replace_contents, directory, fill)
                await trio.to_thread.run_sync(write_sync_record, directory, record)
        return ArrivedData(done.size_bytes, done.files, new)

    @asynccontextmanager
    async def create_draft_copy(
        self, name: str, like: str, *, is_clone: bool = False, is_kept: bool = True
    ) -> AsyncIterator[VolumeState]:
        """Yield a new copy for volume `name`, with the settings of volume `like`, whose containers may keep running.

        The copy is removed if the block fails. Otherwise the caller must record it in the cluster.

        Args:
            is_clone: start from a snapshot of `like` instead of an empty directory.
            is_kept: if False, remove the copy even on success.
        """
        source = await self.find_accessible_copy(like) if is_clone else None
        if source is not None and not await _can_snapshot(like, source):
            raise VolumeUnsupported(f"no snapshot of volume {like!r} can be taken")
        new = self._provider.new_name(name, pooled=self._belongs_in_pool(name, like))
        async with self._remove_new_copy_on_failure(name, new):
            with self._translate_engine_errors():
                if source is None:
                    created = await self._provider.create_empty_copy(name, new, like=like)
                else:
                    created = await self._provider.create_from(name, new, Path(source.path), like=like)
            yield created
            if is_kept:
                with translate_disk_errors(name):
                    await trio.to_thread.run_sync(btrfs.sync, self._require_accessible_directory(name, created))
            else:
                await self._remove_incomplete_copy(name, new)

    @asynccontextmanager
    async def open_staging_copy(
        self, name: str, engine_name: str, origin: str, is_resumable: Callable[[Path], bool] | None = None
    ) -> AsyncIterator[tuple[VolumeState, bool]]:
        """Yield the staging copy `engine_name`, which a restore fills, together with a flag.

        The flag is true if the copy started as a snapshot of the volume `origin`.

        A copy that is not a snapshot is empty, or contains the data from an earlier attempt. The copy is synced to disk
        after the block. If the block fails, the copy is removed, unless `is_resumable` returns true for its directory.
        Such a copy stays until the restore ends.
        """
        source = await self.find_accessible_copy(origin) if origin and is_pooled(engine_name) else None
        is_snapshot = source is not None and await _can_snapshot(origin, source)
        created = None if is_resumable is None else await self.find_staging_copy(engine_name)

        def is_kept() -> bool:
            return created is not None and is_resumable is not None and is_resumable(Path(created.path))

        async with self._remove_new_copy_on_failure(name, engine_name, is_kept):
            with self._translate_engine_errors():
                if source is not None and is_snapshot:
                    created = await self._provider.create_from(name, engine_name, Path(source.path), like=name)
                elif created is None:
                    created = await self._provider.create_empty_copy(name, engine_name, like=name)
            directory = self._require_accessible_directory(name, created)
            yield created, is_snapshot
            with translate_disk_errors(name):
                await trio.to_thread.run_sync(btrfs.sync, directory)

    async def find_staging_copy(self, engine_name: str) -> VolumeState | None:
        """Return a copy that `staging` has created, if it still exists."""
        with self._translate_engine_errors():
            copies = await (self._provider.list_pooled() if is_pooled(engine_name) else self._provider.list_unpooled())
        return (copies or {}).get(engine_name)

    async def copy_files(self, source: str, copy: VolumeState) -> None:
        """Copy the files of volume `source` into an empty copy created by `staging`."""
        with self._read_lock(source), translate_disk_errors(source):
            found = await self.find_accessible_copy(source)
            await trio.to_thread.run_sync(copy_contents, Path(found.path), Path(copy.path))
            await trio.to_thread.run_sync(write_sync_record, Path(copy.path), await self.read_last_sync_record(source))

    async def unpack(self, name: str, copy: VolumeState, pieces: AsyncIterator[bytes]) -> MigrationRecords:
        """Unpack an archive into an empty copy created by `create_draft_copy`, and return its migration records."""
        with translate_disk_errors(name):
            read = cast(IO[bytes], BlockingChunkReader(pieces))
            directory = self._require_accessible_directory(name, copy)
            _, migrations = await trio.to_thread.run_sync(read_archive_with_migrations, directory, read)
        return migrations

    @asynccontextmanager
    async def lock_unused_volume(self, name: str) -> AsyncIterator[VolumeState]:
        """Yield the live copy, ensuring that no container uses it for the duration of the block."""
        async with self.block_new_writers(name):
            await self._provider.uses.require_unused(name)
            yield await self.find_accessible_copy(name)

    async def sync(self, name: str, pieces: AsyncIterator[bytes], *, dry_run: bool) -> SyncReport:
        """Apply the edits from a client's folder to the volume, which may be in use. See `folder_sync`."""
        async with self._open_for_folder_sync(name, is_write=not dry_run) as (directory, guard):
            read, volume = cast(IO[bytes], BlockingChunkReader(pieces)), self._provider.find(name)
            # If the creation time came from a clock that was ahead, containers' writes would seem older than the
            # volume.
            is_dated = volume is not None and volume.created_at_s <= clock.now_s() + TOLERANCE_S
            created_at_s = volume.created_at_s if volume is not None and is_dated else 0.0
            sources = () if volume is None else volume.sources
            was_writable = sources is None or any(each.is_written for each in sources)
            sync = partial(sync_folder, directory, read, dry_run=dry_run, created_at_s=created_at_s, guard=guard)
            return await trio.to_thread.run_sync(partial(sync, was_writable=was_writable))

    async def undo_sync(self, name: str, pieces: AsyncIterator[bytes]) -> None:
        """Roll back a folder sync from an archive of the files that it replaced. This recreates the containers."""
        async with self._open_for_folder_sync(name, is_write=True) as (directory, guard):

            def undo() -> None:
                with open_sibling_staging_dir(directory) as staging:
                    read_archive(staging, cast(IO[bytes], BlockingChunkReader(pieces)))
                    guard.undo(staging)

            await trio.to_thread.run_sync(undo)

    @asynccontextmanager
    async def _open_for_folder_sync(self, name: str, *, is_write: bool) -> AsyncIterator[tuple[Path, VolumeSyncGuard]]:
        uses = self._provider.uses
        with uses.syncing(name), self._read_lock(name), translate_disk_errors(name), self._translate_engine_errors():
            if uses.is_replacing(name):
                raise VolumeBusy(f"volume {name!r} is being moved: try again")
            found = await self.find_accessible_copy(name)
            if is_write:
                uses.record_write(name)
            async with AsyncExitStack() as stack:
                keep = partial(self._make_undo_copy, name)
                yield Path(found.path), VolumeSyncGuard(self._engine, self._provider, name, found, keep, stack)

    async def _make_undo_copy_for_upload(self, name: str, path: str) -> str:
        found = await self._require_copy(name)
        with self._translate_engine_errors():
            lack = await self._undo_copies.explain_no_undo_copy(found, is_load=False, is_routine=True)
        if lack or (volume := self._provider.find(name)) is None:
            return f"the replaced files are not kept: {lack}"
        await self._make_undo_copy(name, f"the upload of {path[-100:]}", is_sync=True)
        return f"the previous data is kept {describe_retention(self._provider.state(), volume)}"

    async def list_files(self, name: str, path: str) -> file_access.Directory:
        with self._read_lock(name), translate_disk_errors(name):
            directory = self._require_accessible_directory(name, await self._require_copy(name))
            return await trio.to_thread.run_sync(file_access.list_directory, directory, path)

    @asynccontextmanager
    async def read_file(self, name: str, path: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream a file's contents in chunks, up to the file's current size."""
        with self._read_lock(name), translate_disk_errors(name):
            directory = self._require_accessible_directory(name, await self._require_copy(name))
            file = await trio.to_thread.run_sync(file_access.open_file, directory, path)

        def read() -> Iterator[bytes]:
            with translate_disk_errors(name):
                for left in range(os.fstat(file.fileno()).st_size, 0, -_CHUNK_BYTES):
                    yield file.read(min(left, _CHUNK_BYTES))

        with file:
            async with aclosing(iterate_in_thread(read())) as pieces:
                yield pieces

    async def write_file(
        self, name: str, path: str, pieces: AsyncIterator[bytes], *, version: str, in_place: bool
    ) -> tuple[file_access.FileEntry, str]:
        """Write a file with `file_access.write_file`, and return its entry and a message for the user.

        The message says whether the replaced data was retained.
        """
        remark = ""

        def keep() -> None:
            nonlocal remark
            remark = trio.from_thread.run(self._make_undo_copy_for_upload, name, path)

        async with self.open_for_editing(name) as directory:
            read = cast(IO[bytes], BlockingChunkReader(pieces))
            write = partial(
                file_access.write_file, directory, path, read, version=version, in_place=in_place, keep=keep
            )
            return await trio.to_thread.run_sync(write), remark

    @asynccontextmanager
    async def open_for_editing(self, name: str) -> AsyncIterator[Path]:
        """Yield the volume's directory for writing individual files while containers may be using it."""
        if self._provider.uses.is_replacing(name):
            raise VolumeBusy(f"volume {name!r} is being moved or restored: try again")
        with self._provider.uses.syncing(name), self._read_lock(name), translate_disk_errors(name):
            directory = self._require_accessible_directory(name, await self._require_copy(name))
            self._provider.uses.record_write(name)
            yield directory

    async def report_reversion(self, name: str, evidence: str) -> None:
        """Report to the cluster that this node's disk reverted to an earlier state, as detected on volume `name`."""
        await self._provider.commit_volume_command(name, ReportReversion(self._node_id, evidence))

    async def read_last_sync_record(self, name: str) -> bytes | None:
        """Return the record of the volume's last folder sync, or None if it was never synced."""
        directory = self._require_accessible_directory(name, await self._require_copy(name))
        with translate_disk_errors(name):
            return await trio.to_thread.run_sync(read_sync_record, directory)

    async def explain_no_undo_copy(self, name: str) -> str:
        """Return why no undo copy of the volume can be made before a dump is loaded, or "" if one can."""
        found = await self._require_copy(name)
        try:
            self._require_accessible_directory(name, found)
        except VolumeUnsupported as error:
            return str(error)
        with translate_disk_errors(name), self._translate_engine_errors():
            return await self._undo_copies.explain_no_undo_copy(found, is_load=True)

    async def keep(self, name: str, cause: str) -> str:
        """Make an undo copy of the volume, which may be in use, and return the copy's ID.

        `cause` describes the operation that the copy can undo.
        """
        return copy_id((await self._make_undo_copy(name, cause, is_sync=False)).name)

    async def _make_undo_copy(
        self, name: str, cause: str, *, is_sync: bool, fill: Callable[[Path], None] | None = None
    ) -> VolumeState:
        """Create and record an undo copy.

        It keeps all or some of the volume's files, so that an operation can be reverted.
        """
        found = await self._require_copy(name)
        new = self._provider.new_name(name, pooled=is_pooled(found.name) and fill is None)
        with self._read_lock(name):
            async with self._remove_new_copy_on_failure(name, new):
                with translate_disk_errors(name), self._translate_engine_errors():
                    if fill is not None:
                        created = await self._provider.create_empty_copy(name, new, like=name)
                        await trio.to_thread.run_sync(fill, Path(created.path))
                    elif not await self._undo_copies.create_copy(name, found, new):
                        cause += " (its files changed while they were copied)"
            await self._undo_copies.record_in_cluster(
                name, found, new, cause, is_sync=is_sync, is_partial=fill is not None
            )
        return await self._require_copy(name, new)

    async def copy(self, source: str, name: str) -> ArrivedData:
        """Create a new copy of volume `name` with the contents of volume `source`, which is on the same node."""
        found, snapshot = await self._require_copy(source), self._provider.find(source)
        origin = self._require_accessible_directory(source, found)
        like = name if snapshot is not None and snapshot.is_snapshot_of(name) else source

        def fill(directory: Path) -> None:
            copy_contents(origin, directory)
            trio.from_thread.run(self._require_copy, source, found.name)

        if await _can_snapshot(source, found):
            return await self._clone_by_snapshot(source, origin, name, like)
        async with (
            self._lock_for_replacement(name, source),
            self._open_target_directory(name, like=like) as (directory, new),
        ):
            with translate_disk_errors(name):
                await trio.to_thread.run_sync(replace_contents, directory, fill)
                await trio.to_thread.run_sync(write_sync_record, directory, await self.read_last_sync_record(source))
                done = await trio.to_thread.run_sync(contents, directory)
        return ArrivedData(done.size_bytes, done.files, new)

    async def _clone_by_snapshot(self, source: str, subvolume: Path, name: str, like: str) -> ArrivedData:
        """Create a new copy of volume `name` as a snapshot of the subvolume of `source`."""
        new = self._provider.new_name(name, pooled=True)
        async with self._lock_for_replacement(name, source), self._remove_new_copy_on_failure(name, new):
            with self._translate_engine_errors():
                created = await self._provider.create_from(name, new, subvolume, like=like)
            with translate_disk_errors(name):
                done = await trio.to_thread.run_sync(contents, Path(created.path))
        return ArrivedData(done.size_bytes, done.files, new)

    async def _require_copy(self, name: str, engine_name: str = "") -> VolumeState:
        """Return the copy `engine_name` if given, otherwise the volume's live copy."""
        with self._translate_engine_errors():
            if engine_name:
                found = await self._provider.find_copy(engine_name)
            else:
                found = await self._provider.existing(name)
        if found is not None:
            return await undo_interrupted_restore_or_sync(name, found)
        state = self._provider.state()
        volume, copy = state.volumes.get(name), find_live_copy(state, name, self._node_id)
        if engine_name or volume is None or copy is None or copy.status == "new":
            raise VolumeNotHere(f"volume {name!r} has no data on node {self._node_id}")
        raise VolumeNotHere(describe_missing_data(state, volume, self._node_id))

    @asynccontextmanager
    async def _open_target_directory(self, name: str, *, like: str) -> AsyncIterator[tuple[Path, str]]:
        """Yield the directory to fill, and the engine name of the new copy.

        Below feature level 4, the name is "": a node then has only one copy per volume, whose contents are replaced.
        """
        if not tracks_volume_copies(self._provider.state()):
            volume = self._provider.find(name)
            with self._translate_engine_errors():
                if volume is None or volume.node_id != self._node_id:
                    await self._require_no_earlier_copy(name, await self._provider.existing(name))
                found = await self._provider.ensure_engine_volume(name)
            yield self._require_accessible_directory(name, found), ""
            return
        new = self._provider.new_name(name, pooled=self._belongs_in_pool(name, like))
        async with self._remove_new_copy_on_failure(name, new):
            with self._translate_engine_errors():
                found = await self._provider.create_empty_copy(name, new, like=like)
            yield self._require_accessible_directory(name, found), new

    def _belongs_in_pool(self, name: str, like: str) -> bool:
        """Return whether a new copy belongs in the storage pool.

        A clone that has no record yet follows its source volume.
        """
        state = self._provider.state()
        is_wanted = is_in_pool(state, like) or (name in state.volumes and belongs_in_pool(state, name))
        return is_wanted and can_have_pool(state, self._node_id)

    @asynccontextmanager
    async def _remove_new_copy_on_failure(
        self, name: str, engine_name: str, is_kept: Callable[[], bool] = lambda: False
    ) -> AsyncIterator[None]:
        """Wrap the creation and filling of a new copy. On failure, remove it unless `is_kept` returns true."""
        self._cleaner.mark_copy_filling(engine_name)
        try:
            yield
        except BaseException:
            if not is_kept():
                await self._remove_incomplete_copy(name, engine_name)
            raise
        finally:
            self._cleaner.filled(engine_name)

    async def _require_no_earlier_copy(self, name: str, found: VolumeState | None) -> None:
        """Raise VolumeBusy if this node has a non-empty earlier copy of the volume.

        Below feature level 4, a node has one copy per name, so new data would overwrite the earlier copy.
        """
        if found is not None:
            with translate_disk_errors(name):
                if await trio.to_thread.run_sync(os.listdir, self._require_accessible_directory(name, found)):
                    raise VolumeBusy(
                        f"node {self._node_id} has an earlier copy of volume {name!r}, which must not be overwritten:"
                        " use another node, or upgrade all nodes first"
                    )

    async def _remove_incomplete_copy(self, name: str, engine_name: str) -> None:
        """Remove a new copy whose filling has failed. No container has mounted it."""
        with trio.move_on_after(_REMOVAL_TIMEOUT_S) as scope:
            scope.shield = True
            try:
                await self._provider.remove(engine_name)
            except EngineError as error:
                log.info("unfilled_copy_not_removed", volume=name, reason=str(error))

    @contextmanager
    def _translate_engine_errors(self) -> Iterator[None]:
        try:
            yield
        except PoolFailed as error:
            raise VolumeUnreachable(f"on node {self._node_id}, {error}") from error
        except EngineError as error:
            raise VolumeUnreachable(f"the container engine of {self._node_id} has failed: {error}") from error

    def _require_accessible_directory(self, name: str, found: VolumeState) -> Path:
        if not os.access(found.path, os.R_OK | os.W_OK | os.X_OK):
            raise VolumeUnsupported(
                f"the files of volume {name!r} ({found.path}) cannot be reached by the daemon on {self._node_id}:"
                " it must run as root, on the engine's own machine"
            )
        return Path(found.path)

    @contextmanager
    def _read_lock(self, name: str) -> Iterator[None]:
        """Hold a shared read lock on the volume.

        Readers can overlap, so that a slow backup download does not delay a scheduled backup.
        """
        if name in self._changing:
            raise VolumeBusy(f"volume {name!r} is being restored")
        self._cleaner.in_use[name] += 1
        try:
            yield
        finally:
            self._cleaner.in_use -= Counter([name])

    def _is_locked(self, name: str) -> bool:
        return bool(self._cleaner.in_use[name]) or self._provider.uses.is_replacing(name)

    @contextmanager
    def _write_lock(self, name: str) -> Iterator[None]:
        if self._is_locked(name):
            raise VolumeBusy(f"volume {name!r} is being copied, restored or backed up")
        with self._read_lock(name):
            self._changing.add(name)
            try:
                yield
            finally:
                self._changing.discard(name)

    @asynccontextmanager
    async def _lock_for_replacement(self, name: str, *sources: str) -> AsyncIterator[None]:
        uses = self._provider.uses
        # The cluster, or a client, can see the end of an operation before this node has released the volume.
        with trio.move_on_after(_RELEASE_TIMEOUT_S):
            while self._is_locked(name) and name not in self._changing:  # noqa: ASYNC110 (rare, and short)
                await trio.sleep(_POLL_S)
        with ExitStack() as stack:
            stack.enter_context(self._write_lock(name))
            for source in sources:
                stack.enter_context(self._read_lock(source))
            stack.enter_context(uses.replacing(name))
            await uses.require_unused(name)
            yield


async def _can_snapshot(name: str, found: VolumeState) -> bool:
    """Return whether a snapshot of the copy can be taken and would include all of its files."""
    if not is_pooled(found.name):
        return False
    with translate_disk_errors(name):
        has_nested = await trio.to_thread.run_sync(btrfs.has_nested_subvolumes, Path(found.path))
    if has_nested:
        log.warning("volume_read_file_by_file", volume=name, reason="a program has created subvolumes in it")
    return not has_nested


def _try_take_snapshot(subvolume: Path, snapshot: Path) -> bool:
    """Take a read-only snapshot, or return False if btrfs has made the pool read-only.

    A read-only pool cannot change, so the caller can back it up without a snapshot.
    """
    try:
        btrfs.snapshot(subvolume, snapshot, read_only=True)
    except OSError as error:
        if error.errno != errno.EROFS:
            raise
        return False
    return True


class ArchiveChunks(AsyncIterator[bytes]):
    """Iterates over the chunks of an archive that a worker thread packs, at most a few chunks ahead.

    `finish` is called after the last chunk is packed. If it raises VolumeError, the archive is incomplete. After the
    last chunk, `warning` holds the warning from `write_archive`. `is_snapshot` says whether all files are from the same
    instant.
    """

    def __init__(
        self,
        name: str,
        pack: Callable[[Callable[[bytes], None]], str],
        finish: Callable[[], Awaitable[None]],
        *,
        is_snapshot: bool = False,
    ) -> None:
        self.is_snapshot = is_snapshot
        self.warning = ""
        self._finish = finish
        self._name = name
        self._pack = pack
        self._send, self._receive = trio.open_memory_channel[bytes](_MAX_QUEUED_CHUNKS)
        self._failure: VolumeError | None = None

    async def make(self) -> None:
        def write(piece: bytes) -> None:
            trio.from_thread.run(self._send.send, piece)

        async with self._send:
            try:
                with translate_disk_errors(self._name):
                    self.warning = await trio.to_thread.run_sync(self._pack, write)
                await self._finish()
            except VolumeError as error:
                self._failure = error

    async def __anext__(self) -> bytes:
        try:
            return await self._receive.receive()
        except trio.EndOfChannel:
            if self._failure is not None:
                raise self._failure from None
            raise StopAsyncIteration from None
