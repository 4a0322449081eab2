"""Access to the data of volumes on any node: directly on this node, and over the peer channel on others."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
from msgspec import Struct

from consensus.model.volume_data import (
    KINDS,
    ArrivedData,
    Compression,
    StoredBackup,
    VolumeContents,
    VolumeError,
    VolumeUnreachable,
)
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader
from runtime.peers.nodes import NOTHING, Nodes, Service
from runtime.peers.pieces import next_piece, send_pieces
from runtime.peers.responses import ErrorFamily
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData

BACKUP_SERVICE = "volume.backup"
RESTORE_SERVICE = "volume.restore"
VOLUME_ERRORS = ErrorFamily(VolumeError, VolumeUnreachable, {kind.code: kind for kind in KINDS})
_READ_TIMEOUT_S = 60.0
_COPY_TIMEOUT_S = 7 * 86400.0
"""Large volumes take hours. The peer channel notices within seconds if a node fails."""


class BackupRequest(Struct, frozen=True, omit_defaults=True):
    """`moving` and `kept`: see `VolumeData.backup`. Older versions ignore them."""

    name: str
    compression: Compression
    moving: bool = False
    kept: str = ""


class CopyRequest(Struct, frozen=True):
    """Replace the contents of `name` with a copy of those of `source`, which is on the same node."""

    source: str
    name: str


class FetchRequest(Struct, frozen=True):
    """Copy the volume's data from `node_id` to the node that gets this request."""

    name: str
    node_id: str


class RestoreStoredRequest(Struct, frozen=True):
    """Replace the contents of `volume` with `backup` of `schedule`."""

    schedule: str
    backup: str
    volume: str


USAGE = Service("volume.usage", str, VolumeContents, _READ_TIMEOUT_S, VOLUME_ERRORS)
COPY = Service("volume.copy", CopyRequest, ArrivedData, _COPY_TIMEOUT_S, VOLUME_ERRORS)
FETCH = Service("volume.fetch", FetchRequest, ArrivedData, _COPY_TIMEOUT_S, VOLUME_ERRORS)
ARRIVED = Service("volume.arrived", str, NOTHING, _READ_TIMEOUT_S, VOLUME_ERRORS)
"""Tells a node that the cluster's state now says whether the data belongs there. Only older versions wait for it."""
STORED = Service("volume.stored", str, list[StoredBackup], _READ_TIMEOUT_S, VOLUME_ERRORS)
"""The stored backups of a schedule, newest first."""
RESTORE_STORED = Service("volume.restore_stored", RestoreStoredRequest, ArrivedData, _COPY_TIMEOUT_S, VOLUME_ERRORS)


class VolumeGateway:
    """Streams the archives of volumes on any node, and handles the services above. All raise VolumeError.

    After `restore` and the services that return ArrivedData, the caller must have the cluster record the new copy, if
    there is one, and then call ARRIVED. A copy without a record becomes a kept copy.
    """

    def __init__(self, nodes: Nodes, local: VolumeData, backups: VolumeBackups) -> None:
        self._nodes = nodes
        self._local = local
        nodes.serve(USAGE, local.usage)
        nodes.serve(COPY, lambda request: local.copy(request.source, request.name))
        nodes.serve(FETCH, self._fetch)
        nodes.serve(ARRIVED, _ignore_arrival)
        nodes.serve(STORED, backups.stored)
        nodes.serve(RESTORE_STORED, lambda request: backups.restore(request.schedule, request.backup, request.volume))

    async def _fetch(self, request: FetchRequest) -> ArrivedData:
        async with self._opened(request.node_id, BackupRequest(request.name, "zstd", moving=True)) as pieces:
            return await self._local.restore(request.name, pieces)

    @asynccontextmanager
    async def backup(
        self, node_id: str, name: str, compression: Compression, *, kept: str = ""
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """An archive of the volume, or of its copy with the engine's name `kept`, in pieces.

        The iterator raises VolumeError if the archive is incomplete.
        """
        async with self._opened(node_id, BackupRequest(name, compression, kept=kept)) as pieces:
            yield pieces

    @asynccontextmanager
    async def _opened(self, node_id: str, request: BackupRequest) -> AsyncIterator[AsyncIterator[bytes]]:
        if node_id == self._nodes.node_id:
            async with self._local.backup(
                request.name, request.compression, moving=request.moving, kept=request.kept
            ) as pieces:
                yield pieces
            return
        with VOLUME_ERRORS.translate(node_id, decodes=False):
            async with self._nodes.open_stream(node_id, BACKUP_SERVICE, request) as stream:
                frames = FrameReader(stream)
                await VOLUME_ERRORS.require(frames, node_id)
                yield _Pieces(node_id, frames)

    async def restore(self, node_id: str, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        """Replace the contents of the volume with those of an archive, once all of `pieces` has been read."""
        if node_id == self._nodes.node_id:
            return await self._local.restore(name, pieces)
        with VOLUME_ERRORS.translate(node_id, decodes=False):
            async with self._nodes.open_stream(node_id, RESTORE_SERVICE, name) as stream:
                await _send_until_refused(stream, pieces)
                return msgspec.convert((await VOLUME_ERRORS.require(FrameReader(stream), node_id)).value, ArrivedData)


async def _ignore_arrival(name: str) -> None:
    """Do nothing: this version learns of an arrival from the state."""


class _Pieces(AsyncIterator[bytes]):
    """The pieces of an archive that another node sends."""

    def __init__(self, node_id: str, frames: FrameReader) -> None:
        self._node_id = node_id
        self._frames = frames

    async def __anext__(self) -> bytes:
        with VOLUME_ERRORS.translate(self._node_id):
            try:
                return await next_piece(self._frames)
            except (FrameError, msgspec.MsgspecError) as error:
                raise VolumeError(f"node {self._node_id} sent an incomplete archive: {error}") from error


async def _send_until_refused(stream: PeerStream, pieces: AsyncIterator[bytes]) -> None:
    try:
        await send_pieces(stream, pieces)
        await stream.send_eof()
    except PeerError:
        # The node may have refused and closed the stream. The caller reads its answer, or finds that there is none.
        return
