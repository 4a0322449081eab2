"""Access to the data of volumes on any node: directly on this node, and over the peer channel on others."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Protocol

import msgspec
from msgspec import Struct

from consensus.model.volume_data import (
    ArrivedData,
    Compression,
    StoredBackup,
    VolumeContents,
    VolumeError,
    VolumeUnreachable,
    error_of,
)
from runtime.peers.answers import Answer
from runtime.peers.channel import PeerCalls, PeerFailures, PeerStream
from runtime.peers.framing import FrameError, FrameReader
from runtime.peers.pieces import next_piece, send_pieces
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData

USAGE_SERVICE = "volume.usage"
COPY_SERVICE = "volume.copy"
FETCH_SERVICE = "volume.fetch"
ARRIVED_SERVICE = "volume.arrived"
BACKUP_SERVICE = "volume.backup"
RESTORE_SERVICE = "volume.restore"
STORED_SERVICE = "volume.stored"
RESTORE_STORED_SERVICE = "volume.restore_stored"
USAGE_TIMEOUT_S = 60.0
COPY_TIMEOUT_S = 7 * 86400.0
"""Large volumes take hours. The peer channel notices within seconds if a node fails."""


class BackupRequest(Struct, frozen=True, omit_defaults=True):
    """`moving` and `kept`: see `VolumeData.backup`. Older versions ignore them."""

    name: str
    compression: Compression
    moving: bool = False
    kept: str = ""


class CopyRequest(Struct, frozen=True):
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


class Fetching(Protocol):
    async def fetch(self, name: str, node_id: str) -> ArrivedData: ...


class VolumeGateway:
    """All methods raise VolumeError or its subclasses.

    After `copy`, `move`, `restore` and `restore_stored`, the caller must have the cluster record the new copy, if there
    is one, and then call `arrived`. A copy without a record becomes a kept copy.
    """

    def __init__(
        self,
        *,
        node_id: str,
        local: VolumeData,
        backups: VolumeBackups,
        peers: PeerCalls,
        peer_failures: PeerFailures,
    ) -> None:
        self._node_id = node_id
        self._local = local
        self._backups = backups
        self._peers = peers
        self._peer_failures = peer_failures

    async def usage(self, node_id: str, name: str) -> VolumeContents:
        if node_id == self._node_id:
            return await self._local.usage(name)
        return msgspec.convert(await self._ask(node_id, USAGE_SERVICE, name, USAGE_TIMEOUT_S), VolumeContents)

    async def copy(self, node_id: str, source: str, name: str) -> ArrivedData:
        """Replace the contents of `name` with a copy of those of `source`, which is on the same node."""
        if node_id == self._node_id:
            return await self._local.copy(source, name)
        request = msgspec.to_builtins(CopyRequest(source, name))
        return msgspec.convert(await self._ask(node_id, COPY_SERVICE, request, COPY_TIMEOUT_S), ArrivedData)

    async def move(self, name: str, *, source: str, target: str) -> ArrivedData:
        """Copy the data of a volume from node `source` to node `target`."""
        if target == self._node_id:
            return await self.fetch(name, source)
        request = msgspec.to_builtins(FetchRequest(name, source))
        return msgspec.convert(await self._ask(target, FETCH_SERVICE, request, COPY_TIMEOUT_S), ArrivedData)

    async def fetch(self, name: str, node_id: str) -> ArrivedData:
        async with self._opened(node_id, BackupRequest(name, "zstd", moving=True)) as pieces:
            return await self._local.restore(name, pieces)

    async def arrived(self, node_id: str, name: str) -> None:
        """Tell a node that the cluster's state now says whether the data belongs there. Older versions wait for it."""
        if node_id != self._node_id:
            await self._ask(node_id, ARRIVED_SERVICE, name, USAGE_TIMEOUT_S)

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
        if node_id == self._node_id:
            async with self._local.backup(
                request.name, request.compression, moving=request.moving, kept=request.kept
            ) as pieces:
                yield pieces
            return
        try:
            async with self._peers.open_stream(node_id, BACKUP_SERVICE, msgspec.to_builtins(request)) as stream:
                frames = FrameReader(stream)
                await _answer(node_id, frames)
                yield _Pieces(node_id, frames, self._peer_failures)
        except self._peer_failures as error:
            raise _unreachable(node_id, error) from error

    async def restore(self, node_id: str, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        """Replace the contents of the volume with those of an archive, once all of `pieces` has been read."""
        if node_id == self._node_id:
            return await self._local.restore(name, pieces)
        try:
            async with self._peers.open_stream(node_id, RESTORE_SERVICE, name) as stream:
                await _send_until_refused(stream, pieces, self._peer_failures)
                return msgspec.convert(await _answer(node_id, FrameReader(stream)), ArrivedData)
        except self._peer_failures as error:
            raise _unreachable(node_id, error) from error

    async def stored(self, node_id: str, schedule: str) -> list[StoredBackup]:
        """The stored backups of a schedule, newest first."""
        if node_id == self._node_id:
            return await self._backups.stored(schedule)
        return msgspec.convert(await self._ask(node_id, STORED_SERVICE, schedule, USAGE_TIMEOUT_S), list[StoredBackup])

    async def restore_stored(self, node_id: str, schedule: str, backup: str, volume: str) -> ArrivedData:
        """Restore a scheduled backup, which the node reads from the store itself."""
        if node_id == self._node_id:
            return await self._backups.restore(schedule, backup, volume)
        request = msgspec.to_builtins(RestoreStoredRequest(schedule, backup, volume))
        return msgspec.convert(await self._ask(node_id, RESTORE_STORED_SERVICE, request, COPY_TIMEOUT_S), ArrivedData)

    async def _ask(self, node_id: str, service: str, body: Any, timeout_s: float) -> Any:
        try:
            answer = msgspec.convert(await self._peers.call(node_id, service, body, timeout_s=timeout_s), Answer)
        except self._peer_failures as error:
            raise _unreachable(node_id, error) from error
        except msgspec.ValidationError as error:
            raise VolumeError(f"invalid answer from node {node_id}: {error}") from error
        return _value(answer)


class _Pieces(AsyncIterator[bytes]):
    """The pieces of an archive that another node sends."""

    def __init__(self, node_id: str, frames: FrameReader, peer_failures: PeerFailures) -> None:
        self._node_id = node_id
        self._frames = frames
        self._peer_failures = peer_failures

    async def __anext__(self) -> bytes:
        try:
            return await next_piece(self._frames)
        except self._peer_failures as error:
            raise _unreachable(self._node_id, error) from error
        except (FrameError, msgspec.MsgspecError) as error:
            raise VolumeError(f"node {self._node_id} sent an incomplete archive: {error}") from error


async def _send_until_refused(stream: PeerStream, pieces: AsyncIterator[bytes], peer_failures: PeerFailures) -> None:
    try:
        await send_pieces(stream, pieces)
        await stream.send_eof()
    except peer_failures:
        # The node may have refused and closed the stream. The caller reads its answer, or finds that there is none.
        return


async def _answer(node_id: str, frames: FrameReader) -> Any:
    try:
        data = await frames.next()
        if data is None:
            raise VolumeUnreachable(f"node {node_id} closed the connection without an answer")
        answer = msgspec.msgpack.decode(data, type=Answer)
    except (FrameError, msgspec.MsgspecError) as error:
        raise VolumeError(f"invalid answer from node {node_id}: {error}") from error
    return _value(answer)


def _value(answer: Answer) -> Any:
    if answer.error:
        raise error_of(answer.error, answer.message)
    return answer.value


def _unreachable(node_id: str, error: Exception) -> VolumeUnreachable:
    return VolumeUnreachable(f"node {node_id} does not answer: {error}")
