"""Provides access to volume data on any node: directly on this node, and through peer services on others."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager

import structlog
import trio
from msgspec import Struct

from runtime.peers.chunks import Download, declare_download, declare_upload
from runtime.peers.responses import ErrorCodeMapping
from runtime.peers.rpc import NOTHING, NodeRpc, Service
from runtime.stores.store import StoredBackup
from runtime.volumes.archives.archive import CHUNK_BYTES
from runtime.volumes.backups.dump_restores import RestoreDumpRequest
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData
from runtime.volumes.file_access import Directory, FileEntry
from runtime.volumes.results import (
    VOLUME_ERROR_TYPES,
    ArchiveRefused,
    ArrivedData,
    Compression,
    LoadedDump,
    UnreplicatedChange,
    VolumeContents,
    VolumeError,
    VolumeUnreachable,
)
from runtime.volumes.sync.folder_plan import Entry, SyncReport
from runtime.volumes.sync.folder_sync import decode_sync_record
from runtime.volumes.thread_streams import iterate_in_thread

log = structlog.get_logger()

VOLUME_ERRORS = ErrorCodeMapping(VolumeError, VolumeUnreachable, {kind.code: kind for kind in VOLUME_ERROR_TYPES})
_READ_TIMEOUT_S = 60.0
_COPY_TIMEOUT_S = 7 * 86400.0
"""Copying a large volume takes hours. The peer channel detects a failed node within seconds regardless."""


class BackupRequest(Struct, frozen=True, omit_defaults=True):
    """Asks a node for an archive of volume `name`.

    `moving` means that the volume is moving to another node, so new containers must wait. `kept` is the engine name of
    a retained copy to read instead of the live copy. Older versions ignore both.
    """

    name: str
    compression: Compression
    moving: bool = False
    kept: str = ""


class CopyRequest(Struct, frozen=True):
    """Asks a node to replace the contents of volume `name` with those of `source`, which is on the same node."""

    source: str
    name: str


class FetchVolumeRequest(Struct, frozen=True, omit_defaults=True):
    """Asks a node to copy a volume's data to itself from `node_id`.

    If `snapshot` is set, the data comes from that snapshot on `node_id` instead. This needs feature level 4.
    """

    name: str
    node_id: str
    snapshot: str = ""


class RestoreStoredBackupRequest(Struct, frozen=True):
    """Asks a node to replace the contents of `volume` with a stored `backup` of the backup `schedule`."""

    schedule: str
    backup: str
    volume: str


class ReadStoredBackupRequest(Struct, frozen=True):
    """Asks a node to stream a stored `backup` of the backup `schedule`."""

    schedule: str
    backup: str


class SyncRequest(Struct, frozen=True):
    """Asks a node to sync the edits in a client's folder to a volume, or with `dry_run` only to list them."""

    name: str
    dry_run: bool


class UndoSyncRequest(Struct, frozen=True):
    """Asks a node to roll back a folder sync of volume `name`.

    The files that the sync replaced are in the partial copy `engine_name` on `node_id`.
    """

    name: str
    node_id: str
    engine_name: str


class FileRequest(Struct, frozen=True, omit_defaults=True):
    """A path in the volume `name`.

    For writes, `version` is the version that the existing file must have, and `in_place` overwrites the file instead of
    renaming over it.
    """

    name: str
    path: str
    version: str = ""
    in_place: bool = False


class WrittenFile(Struct, frozen=True):
    """The result of a file upload. `remark` says what happened to the replaced file; "" if there was none."""

    entry: FileEntry
    remark: str


class UnreplicatedFileSelection(Struct, frozen=True):
    """Selects unreplicated changes in a copy that was retained after a failover.

    Only changes at or below the absolute `paths` are selected, or all changes if `paths` is empty.
    """

    copy_id: str
    paths: tuple[str, ...] = ()


class KeptChanges(Struct, frozen=True):
    """A retained copy's unreplicated changes. `changes` may be truncated; `total` counts all of them."""

    changes: list[UnreplicatedChange]
    total: int


LIST_KEPT = Service("volume.list_kept", UnreplicatedFileSelection, KeptChanges, _READ_TIMEOUT_S, VOLUME_ERRORS)
PACK_KEPT = declare_download("volume.pack_kept", UnreplicatedFileSelection, VOLUME_ERRORS)
RECOVER_KEPT = Service("volume.recover_kept", UnreplicatedFileSelection, int, _COPY_TIMEOUT_S, VOLUME_ERRORS)
"""Copies missing files from a retained copy back to the volume, and returns their number. On the copy's node,
`UnreplicatedFiles` serves this service and those that list and download the files.
"""
LIST_FILES = Service("volume.list_files", FileRequest, Directory, _READ_TIMEOUT_S, VOLUME_ERRORS)
READ_FILE = declare_download("volume.read_file", FileRequest, VOLUME_ERRORS)
WRITE_FILE = declare_upload("volume.write_file", FileRequest, WrittenFile, VOLUME_ERRORS, ArchiveRefused)
USAGE = Service("volume.usage", str, VolumeContents, _READ_TIMEOUT_S, VOLUME_ERRORS)
POOL_CAPACITY = Service("volume.pool_room", NOTHING, int, _READ_TIMEOUT_S, VOLUME_ERRORS)
"""Returns the remaining capacity of the node's storage pool in bytes, even if the pool does not exist yet."""
COPY = Service("volume.copy", CopyRequest, ArrivedData, _COPY_TIMEOUT_S, VOLUME_ERRORS)
FETCH = Service("volume.fetch", FetchVolumeRequest, ArrivedData, _COPY_TIMEOUT_S, VOLUME_ERRORS)
ARRIVED = Service("volume.arrived", str, NOTHING, _READ_TIMEOUT_S, VOLUME_ERRORS)
"""Notifies a node that the cluster has recorded the outcome of a data transfer to it. Only older versions wait for
this.
"""
LIST_STORED_BACKUPS = Service("volume.stored", str, list[StoredBackup], _READ_TIMEOUT_S, VOLUME_ERRORS)
"""Returns the stored backups of a schedule, newest first."""
RESTORE_STORED = Service(
    "volume.restore_stored", RestoreStoredBackupRequest, ArrivedData, _COPY_TIMEOUT_S, VOLUME_ERRORS
)
RESTORE_DUMP = Service("volume.restore_dump", RestoreDumpRequest, LoadedDump, _COPY_TIMEOUT_S, VOLUME_ERRORS)
"""Loads a database dump. Handled by `DumpRestores`."""
EXPLAIN_NO_UNDO_COPY = Service("volume.keep_lack", str, str, _READ_TIMEOUT_S, VOLUME_ERRORS)
"""Returns why no undo copy of the volume can be made before a dump is loaded, or "" if one can."""
UNDO_SYNC = Service("volume.undo_sync", UndoSyncRequest, NOTHING, _COPY_TIMEOUT_S, VOLUME_ERRORS)
SYNC_BASE = declare_download("volume.sync_base", str, VOLUME_ERRORS)
"""Streams the record of a volume's last folder sync; empty if there is none."""
READ_STORED = declare_download("volume.read_stored", ReadStoredBackupRequest, VOLUME_ERRORS)
BACKUP = declare_download("volume.backup", BackupRequest, VOLUME_ERRORS)
RESTORE = declare_upload("volume.restore", str, ArrivedData, VOLUME_ERRORS, ArchiveRefused)
SYNC = declare_upload("volume.sync", SyncRequest, SyncReport, VOLUME_ERRORS, ArchiveRefused)
INITIAL_SYNC = declare_upload("volume.initial_sync", str, ArrivedData, VOLUME_ERRORS, ArchiveRefused)


class VolumeGateway:
    """Streams volume data to and from any node, and serves this module's peer services.

    All methods raise VolumeError. A restore, copy or move may create a new volume copy, which it returns as
    ArrivedData. The caller must record that copy in the cluster, and then call the service ARRIVED. An unrecorded copy
    is retained as an unused ("kept") copy.
    """

    def __init__(self, nodes: NodeRpc, local: VolumeData, backups: VolumeBackups) -> None:
        self._nodes = nodes
        self._local = local
        nodes.serve(USAGE, local.usage)
        nodes.serve(POOL_CAPACITY, lambda _: local.measure_pool_capacity())
        nodes.serve(COPY, lambda request: local.copy(request.source, request.name))
        nodes.serve(EXPLAIN_NO_UNDO_COPY, local.explain_no_undo_copy)
        nodes.serve_streaming(SYNC_BASE, self._send_sync_record)
        nodes.serve(FETCH, self._fetch_volume_from_node)
        nodes.serve(ARRIVED, _ignore_data_arrived_notice)
        nodes.serve(LIST_STORED_BACKUPS, backups.stored)
        nodes.serve(RESTORE_STORED, lambda request: backups.restore(request.schedule, request.backup, request.volume))
        nodes.serve_streaming(READ_STORED, lambda request: backups.download(request.schedule, request.backup))
        nodes.serve_streaming(BACKUP, self._serve_backup)
        nodes.serve_streaming(RESTORE, local.restore)
        nodes.serve_streaming(SYNC, lambda request, pieces: local.sync(request.name, pieces, dry_run=request.dry_run))
        nodes.serve_streaming(INITIAL_SYNC, local.sync_initially)
        nodes.serve(UNDO_SYNC, self._undo_sync)
        nodes.serve(LIST_FILES, lambda request: local.list_files(request.name, request.path))
        nodes.serve_streaming(READ_FILE, lambda request: local.read_file(request.name, request.path))
        nodes.serve_streaming(WRITE_FILE, self._write_file)

    async def _write_file(self, request: FileRequest, pieces: AsyncIterator[bytes]) -> WrittenFile:
        name, path, version, in_place = request.name, request.path, request.version, request.in_place
        return WrittenFile(*await self._local.write_file(name, path, pieces, version=version, in_place=in_place))

    async def _undo_sync(self, request: UndoSyncRequest) -> None:
        # The volume may have moved to this node since the sync.
        async with self.backup(request.node_id, request.name, "zstd", kept=request.engine_name) as pieces:
            await self._local.undo_sync(request.name, pieces)

    def _serve_backup(self, request: BackupRequest) -> Download:
        return self._local.backup(request.name, request.compression, moving=request.moving, kept=request.kept)

    async def _fetch_volume_from_node(self, request: FetchVolumeRequest) -> ArrivedData:
        wanted = BackupRequest(request.snapshot or request.name, "zstd", moving=not request.snapshot)
        base = await self._fetch_sync_record(request.node_id, wanted.name)
        async with self._nodes.call_streaming(request.node_id, BACKUP, wanted) as pieces:
            return await self._local.restore(request.name, pieces, base)

    @asynccontextmanager
    async def _send_sync_record(self, name: str) -> AsyncIterator[AsyncIterator[bytes]]:
        base = await self._local.read_last_sync_record(name) or b""
        async with aclosing(
            iterate_in_thread(base[at : at + CHUNK_BYTES] for at in range(0, len(base), CHUNK_BYTES))
        ) as pieces:
            yield pieces

    async def fetch_last_sync(self, node_id: str, name: str) -> dict[str, Entry]:
        """Return the files that the last folder sync has listed; none if there was no sync, or the node is down."""
        record = await self._fetch_sync_record(node_id, name)
        return {} if record is None else await trio.to_thread.run_sync(decode_sync_record, record)

    async def _fetch_sync_record(self, node_id: str, name: str) -> bytes | None:
        try:
            async with self._nodes.call_streaming(node_id, SYNC_BASE, name) as pieces:
                return b"".join([piece async for piece in pieces]) or None
        except VolumeError as error:
            # Older versions lack this service. Without the sync record, the next deploy asks about each file that
            # differs.
            log.warning("sync_base_not_fetched", volume=name, node=node_id, reason=str(error))
            return None

    def backup(self, node_id: str, name: str, compression: Compression, *, kept: str = "") -> Download:
        """Stream an archive of the volume, or of its retained copy with the engine name `kept`.

        The iterator raises VolumeError if the archive is incomplete.
        """
        return self._nodes.call_streaming(node_id, BACKUP, BackupRequest(name, compression, kept=kept))

    def pack_kept(self, node_id: str, selection: UnreplicatedFileSelection) -> Download:
        """Stream a gzipped tar of a retained copy's unreplicated files."""
        return self._nodes.call_streaming(node_id, PACK_KEPT, selection)

    def read_file(self, node_id: str, name: str, path: str) -> Download:
        """Stream a file from the volume."""
        return self._nodes.call_streaming(node_id, READ_FILE, FileRequest(name, path))

    async def write_file(self, node_id: str, request: FileRequest, pieces: AsyncIterator[bytes]) -> WrittenFile:
        """Create or replace a file in the volume, once all chunks from `pieces` have been read."""
        return await self._nodes.call_streaming(node_id, WRITE_FILE, request, pieces)

    def read_stored(self, node_id: str, schedule: str, backup: str) -> Download:
        """Open a stored backup of a schedule, which the node reads from the target and decrypts."""
        return self._nodes.call_streaming(node_id, READ_STORED, ReadStoredBackupRequest(schedule, backup))

    async def restore(self, node_id: str, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        """Replace the volume's contents with an archive, once all chunks from `pieces` have been read."""
        return await self._nodes.call_streaming(node_id, RESTORE, name, pieces)

    async def sync_initially(self, node_id: str, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        """Fill a volume that has no data with a client's whole folder, from the archive in `pieces`."""
        return await self._nodes.call_streaming(node_id, INITIAL_SYNC, name, pieces)

    async def sync(self, node_id: str, name: str, pieces: AsyncIterator[bytes], *, dry_run: bool) -> SyncReport:
        """Sync a client's folder, described by the archive in `pieces`, to the volume."""
        return await self._nodes.call_streaming(node_id, SYNC, SyncRequest(name, dry_run), pieces)


async def _ignore_data_arrived_notice(name: str) -> None:
    """Do nothing. This version detects transferred data from the cluster state instead."""
