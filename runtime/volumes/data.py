"""Usage, backup, restore and copy of this node's volumes.

Volumes in the storage pool are copied and read through snapshots. All others are read one file after the other.
"""

from __future__ import annotations

import errno
import os
import secrets
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import IO, cast

import structlog
import trio

from consensus.model.copy_record import is_pooled
from consensus.queries.copy_records import describe_missing, find_live_copy, records_copies
from consensus.queries.volume_groups import belongs_in_pool, can_have_pool, is_in_pool
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import EngineError
from runtime.volumes.archive import ArchiveError, contents, read_archive, write_archive
from runtime.volumes.cleaner import VolumeCleaner
from runtime.volumes.directories import copy_contents, replace_by_snapshot, replace_contents
from runtime.volumes.folder_plan import SyncReport
from runtime.volumes.folder_sync import forget_base, sync_folder
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.volumes import PoolFailed
from runtime.volumes.provider import VolumeProvider, made_whole
from runtime.volumes.results import (
    ArchiveRefused,
    ArrivedData,
    Compression,
    VolumeBusy,
    VolumeContents,
    VolumeError,
    VolumeNotHere,
    VolumeStorageFull,
    VolumeUnreachable,
    VolumeUnsupported,
)
from runtime.volumes.thread_streams import ThreadReader

log = structlog.get_logger()

_REMOVAL_TIMEOUT_S = 10.0
_PATIENCE_S = 30.0
"""How long a move waits for a restore or a sync while its apps are stopped."""
_POLL_S = 0.1
_QUEUED_PIECES = 4
_DISK_FULL = (errno.ENOSPC, errno.EDQUOT)


class VolumeData:
    """The data of this node's volumes. All methods raise VolumeError or its subclasses."""

    def __init__(self, engine: Engine, provider: VolumeProvider, cleaner: VolumeCleaner) -> None:
        self._engine = engine
        self._provider = provider
        self._cleaner = cleaner
        self._node_id = provider.node_id
        self._changing: set[str] = set()

    async def usage(self, name: str) -> VolumeContents:
        directory = self._directory(name, await self._find(name))
        with _disk_errors(name):
            return await trio.to_thread.run_sync(contents, directory)

    async def locate(self, name: str) -> VolumeState:
        """The live copy of the volume, whose files this daemon can reach."""
        found = await self._find(name)
        self._directory(name, found)
        return found

    def line(self, name: str) -> str:
        """The line of the volume's data on this node; see `LiveCopy`."""
        copy = find_live_copy(self._provider.state(), name, self._node_id)
        return "" if copy is None else copy.line

    @asynccontextmanager
    async def backup(
        self, name: str, compression: Compression, *, moving: bool = False, kept: str = ""
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """An archive of the volume, in pieces. The iterator raises VolumeError if the archive cannot be completed.

        Args:
            moving: the volume moves to another node, so containers that start meanwhile wait. What they wrote here
                would be lost.
            kept: the engine's name of a kept copy, which is read in place of the live one.
        """
        uses = self._provider.uses
        async with AsyncExitStack() as stack:
            stack.enter_context(self._exclusive(name) if moving else self._reading(name))
            if moving:
                stack.enter_context(uses.replacing(name))
                await uses.refuse_users(name)
            found = await self._find(name, kept)

            async def finish() -> None:
                # Files that vanish are left out of an archive, so it would look complete.
                await self._find(name, found.name)
                if moving:
                    uses.note_sent(name, found.name)

            directory = self._directory(name, found)
            if not moving and await _fits_snapshot(name, found):
                directory = await stack.enter_async_context(self._freezing(name, directory))
            pieces = _Pieces(name, directory, compression, finish)
            failure: Exception | None = None
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pieces.make)
                try:
                    yield pieces
                except Exception as error:
                    # Raised below: the nursery would wrap it into an exception group.
                    failure = error
                nursery.cancel_scope.cancel()
            if failure is not None:
                raise failure

    @asynccontextmanager
    async def _freezing(self, name: str, subvolume: Path) -> AsyncIterator[Path]:
        """Yield a snapshot of a pooled volume, and delete it afterwards. After a crash, the next daemon does."""
        assert self._provider.pool is not None
        snapshot = self._provider.pool.root / "tmp" / f"backup-{secrets.token_hex(8)}"
        with _disk_errors(name):
            is_taken = await trio.to_thread.run_sync(_take_snapshot, subvolume, snapshot)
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
    async def holding_still(self, name: str) -> AsyncIterator[None]:
        """Keep containers, restores and syncs from beginning to change the volume, which a move is about to read.

        Containers that run already go on, and so do backups.
        """
        uses = self._provider.uses
        with trio.move_on_after(_PATIENCE_S):
            while uses.is_changing(name):  # noqa: ASYNC110 (rare, and short)
                await trio.sleep(_POLL_S)
        if uses.is_changing(name):
            raise VolumeBusy(f"volume {name!r} is being restored, or a deploy is copying files to it")
        with uses.replacing(name):
            yield

    async def restore(self, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        """Give the volume the contents of an archive, or change nothing if that fails.

        If the volume's data is on this node, it is replaced. Otherwise the contents go to a new copy.
        """
        async with self._replacing(name), self._target(name, like=name, may_replace=True) as (directory, new):
            with _disk_errors(name):
                fill = partial(read_archive, read=cast(IO[bytes], ThreadReader(pieces)))
                done = await trio.to_thread.run_sync(replace_contents, directory, fill, abandon_on_cancel=False)
        return ArrivedData(done.size_bytes, done.files, new)

    async def sync(self, name: str, pieces: AsyncIterator[bytes], *, dry_run: bool) -> SyncReport:
        """Copy the edits of a client's folder to the volume, which containers may use. See `folder_sync`."""
        if name not in self._changing and self._provider.uses.is_replacing(name):
            raise VolumeBusy(f"volume {name!r} is being moved: try again")
        with self._provider.uses.syncing(name), self._reading(name), _disk_errors(name):
            directory, volume = self._directory(name, await self._find(name)), self._provider.find(name)
            if not dry_run:
                self._provider.uses.note_write(name)
            read = cast(IO[bytes], ThreadReader(pieces))
            created_at_s = 0.0 if volume is None else volume.created_at_s
            return await trio.to_thread.run_sync(
                partial(sync_folder, directory, read, dry_run=dry_run, created_at_s=created_at_s)
            )

    async def copy(self, source: str, name: str) -> ArrivedData:
        """Give `name` a copy of the contents of `source`, which is also on this node.

        Only a snapshot of `name` replaces its data. Other contents go to a new copy.
        """
        found, snapshot = await self._find(source), self._provider.find(source)
        origin = self._directory(source, found)
        is_rollback = snapshot is not None and snapshot.is_snapshot_of(name)

        def fill(directory: Path) -> None:
            copy_contents(origin, directory)
            trio.from_thread.run(self._find, source, found.name)

        is_instant = await _fits_snapshot(source, found)
        if is_instant and not is_rollback:
            return await self._clone(source, origin, name)
        target = self._target(name, like=name if is_rollback else source, may_replace=is_rollback)
        async with self._replacing(name, source), target as (directory, new):
            with _disk_errors(name):
                if is_instant and btrfs.is_subvolume(directory):
                    await trio.to_thread.run_sync(replace_by_snapshot, directory, origin)
                else:
                    await trio.to_thread.run_sync(replace_contents, directory, fill)
                done = await trio.to_thread.run_sync(contents, directory)
        return ArrivedData(done.size_bytes, done.files, new)

    async def _clone(self, source: str, subvolume: Path, name: str) -> ArrivedData:
        """Give `name` a new copy that is a snapshot of the subvolume of `source`."""
        new = self._provider.new_name(name, pooled=True)
        async with self._replacing(name, source), self._filling(name, new):
            with self._engine_errors():
                created = await self._provider.create_from(name, new, subvolume, like=source)
            with _disk_errors(name):
                done = await trio.to_thread.run_sync(contents, Path(created.path))
        return ArrivedData(done.size_bytes, done.files, new)

    async def _find(self, name: str, engine_name: str = "") -> VolumeState:
        """The live copy of the volume, or the copy `engine_name`."""
        with self._engine_errors():
            if engine_name:
                found = await self._provider.find_copy(engine_name)
            else:
                found = await self._provider.existing(name)
        if found is not None:
            return await made_whole(name, found)
        state = self._provider.state()
        volume, copy = state.volumes.get(name), find_live_copy(state, name, self._node_id)
        if engine_name or volume is None or copy is None or copy.status == "new":
            raise VolumeNotHere(f"volume {name!r} has no data on node {self._node_id}")
        raise VolumeNotHere(describe_missing(state, volume, self._node_id))

    @asynccontextmanager
    async def _target(self, name: str, *, like: str, may_replace: bool) -> AsyncIterator[tuple[Path, str]]:
        """The directory to fill, and the engine's name of its copy if that is a new one without a record."""
        volume = self._provider.find(name)
        is_home = volume is not None and volume.node_id == self._node_id
        with self._engine_errors():
            existing = await self._provider.existing(name)
            if not records_copies(self._provider.state()):
                await self._refuse_stale(name, None if is_home else existing)
                found, new = await self._provider.engine_volume(name), ""
            elif is_home and may_replace and existing is not None:
                found, new = await self._provider.engine_volume(name), ""
                await self._provider.renew(name, found)
                self._provider.uses.note_write(name)
            else:
                found, new = None, self._provider.new_name(name, pooled=self._goes_to_pool(name, like))
        if found is not None:
            yield self._directory(name, found), new
            with _disk_errors(name):
                await trio.to_thread.run_sync(forget_base, Path(found.path))
            return
        async with self._filling(name, new):
            with self._engine_errors():
                found = await self._provider.create_copy(name, new, like=like)
            yield self._directory(name, found), new

    def _goes_to_pool(self, name: str, like: str) -> bool:
        """Whether a new copy is in the pool. A clone, which the state does not have yet, is where its source is."""
        state = self._provider.state()
        is_wanted = is_in_pool(state, like) or (name in state.volumes and belongs_in_pool(state, name))
        return is_wanted and can_have_pool(state, self._node_id)

    @asynccontextmanager
    async def _filling(self, name: str, engine_name: str) -> AsyncIterator[None]:
        """Enter this context to create and fill a new copy. It is removed if that fails."""
        self._cleaner.filling(engine_name)
        try:
            yield
        except BaseException:
            await self._remove_unfilled(name, engine_name)
            raise
        finally:
            self._cleaner.filled(engine_name)

    async def _refuse_stale(self, name: str, found: VolumeState | None) -> None:
        """Below feature level 4 a node has one copy for each name, so new data would overwrite an earlier copy."""
        if found is not None:
            with _disk_errors(name):
                if await trio.to_thread.run_sync(os.listdir, self._directory(name, found)):
                    raise VolumeBusy(
                        f"node {self._node_id} has an earlier copy of volume {name!r}, which must not be overwritten:"
                        " use another node, or upgrade all nodes first"
                    )

    async def _remove_unfilled(self, name: str, engine_name: str) -> None:
        """Remove a new copy whose filling has failed. No container has mounted it."""
        with trio.move_on_after(_REMOVAL_TIMEOUT_S) as scope:
            scope.shield = True
            try:
                await self._provider.remove(engine_name)
            except EngineError as error:
                log.info("unfilled_copy_not_removed", volume=name, reason=str(error))

    @contextmanager
    def _engine_errors(self) -> Iterator[None]:
        try:
            yield
        except PoolFailed as error:
            raise VolumeUnreachable(f"on node {self._node_id}, {error}") from error
        except EngineError as error:
            raise VolumeUnreachable(f"the container engine of {self._node_id} has failed: {error}") from error

    def _directory(self, name: str, found: VolumeState) -> Path:
        if not os.access(found.path, os.R_OK | os.W_OK | os.X_OK):
            raise VolumeUnsupported(
                f"the files of volume {name!r} ({found.path}) cannot be reached by the daemon on {self._node_id}:"
                " it must run as root, on the engine's own machine"
            )
        return Path(found.path)

    @contextmanager
    def _reading(self, name: str) -> Iterator[None]:
        """Several may read at a time: a slow download of a backup must not keep the scheduled one waiting."""
        if name in self._changing:
            raise VolumeBusy(f"volume {name!r} is being restored")
        self._cleaner.in_use[name] += 1
        try:
            yield
        finally:
            self._cleaner.in_use -= Counter([name])

    @contextmanager
    def _exclusive(self, name: str) -> Iterator[None]:
        if self._cleaner.in_use[name] or self._provider.uses.is_replacing(name):
            raise VolumeBusy(f"volume {name!r} is being copied, restored or backed up")
        with self._reading(name):
            self._changing.add(name)
            try:
                yield
            finally:
                self._changing.discard(name)

    @asynccontextmanager
    async def _replacing(self, name: str, *sources: str) -> AsyncIterator[None]:
        uses = self._provider.uses
        with ExitStack() as stack:
            stack.enter_context(self._exclusive(name))
            for source in sources:
                stack.enter_context(self._reading(source))
            stack.enter_context(uses.replacing(name))
            await uses.refuse_users(name)
            yield


async def _fits_snapshot(name: str, found: VolumeState) -> bool:
    """Whether a snapshot of the copy can be taken, and would have all its files."""
    if not is_pooled(found.name):
        return False
    with _disk_errors(name):
        has_nested = await trio.to_thread.run_sync(btrfs.has_nested, Path(found.path))
    if has_nested:
        log.warning("volume_read_file_by_file", volume=name, reason="a program has created subvolumes in it")
    return not has_nested


def _take_snapshot(subvolume: Path, snapshot: Path) -> bool:
    """Return False if btrfs has made the pool read-only. Nothing changes then, and a backup is needed all the more."""
    try:
        btrfs.snapshot(subvolume, snapshot, read_only=True)
    except OSError as error:
        if error.errno != errno.EROFS:
            raise
        return False
    return True


class _Pieces(AsyncIterator[bytes]):
    """The pieces of an archive. A worker thread packs them, at most a few pieces ahead of the reader.

    `finish` is called after the last piece is packed. If it raises VolumeError, the archive is incomplete.
    """

    def __init__(
        self, name: str, directory: Path, compression: Compression, finish: Callable[[], Awaitable[None]]
    ) -> None:
        self._finish = finish
        self._name = name
        self._directory = directory
        self._compression = compression
        self._send, self._receive = trio.open_memory_channel[bytes](_QUEUED_PIECES)
        self._failure: VolumeError | None = None

    async def make(self) -> None:
        def write(piece: bytes) -> None:
            trio.from_thread.run(self._send.send, piece)

        async with self._send:
            try:
                with _disk_errors(self._name):
                    await trio.to_thread.run_sync(write_archive, self._directory, write, self._compression)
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


@contextmanager
def _disk_errors(name: str) -> Iterator[None]:
    try:
        yield
    except ArchiveError as error:
        raise ArchiveRefused(f"volume {name!r}: {error}") from error
    except OSError as error:
        if error.errno in _DISK_FULL:
            raise VolumeStorageFull(f"no room on disk for volume {name!r}") from error
        raise VolumeError(f"volume {name!r}: {error}") from error
