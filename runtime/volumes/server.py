"""Answers the volume gateways of other nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable
from contextlib import suppress
from typing import Any

import msgspec

from consensus.model.volume_data import ArchiveRefused, VolumeError
from runtime.peers.answers import Answer
from runtime.peers.channel import PeerFailures, PeerServices, PeerStream
from runtime.peers.framing import FrameError, FrameReader, send_frame
from runtime.peers.pieces import Piece, next_piece, send_pieces
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData
from runtime.volumes.gateway import (
    ARRIVED_SERVICE,
    BACKUP_SERVICE,
    COPY_SERVICE,
    FETCH_SERVICE,
    RESTORE_SERVICE,
    RESTORE_STORED_SERVICE,
    STORED_SERVICE,
    USAGE_SERVICE,
    BackupRequest,
    CopyRequest,
    Fetching,
    FetchRequest,
    RestoreStoredRequest,
)


class VolumeServer:
    """Offers this node's volumes to the VolumeGateways of other nodes."""

    def __init__(
        self, local: VolumeData, backups: VolumeBackups, gateway: Fetching, *, peer_failures: PeerFailures
    ) -> None:
        self._local = local
        self._backups = backups
        self._gateway = gateway
        self._peer_failures = peer_failures

    def serve(self, services: PeerServices) -> None:
        services.serve(USAGE_SERVICE, self._usage)
        services.serve(COPY_SERVICE, self._copy)
        services.serve(FETCH_SERVICE, self._fetch)
        services.serve(ARRIVED_SERVICE, self._arrived)
        services.serve(STORED_SERVICE, self._stored)
        services.serve(RESTORE_STORED_SERVICE, self._restore_stored)
        services.serve_stream(BACKUP_SERVICE, self._backup)
        services.serve_stream(RESTORE_SERVICE, self._restore)

    async def _usage(self, peer: str, body: Any) -> Any:
        return await _answer_of(self._local.usage(str(body)))

    async def _copy(self, peer: str, body: Any) -> Any:
        request = msgspec.convert(body, CopyRequest)
        return await _answer_of(self._local.copy(request.source, request.name))

    async def _fetch(self, peer: str, body: Any) -> Any:
        request = msgspec.convert(body, FetchRequest)
        return await _answer_of(self._gateway.fetch(request.name, request.node_id))

    async def _arrived(self, peer: str, body: Any) -> Any:
        """Only older versions need this message."""
        return _success(None)

    async def _stored(self, peer: str, body: Any) -> Any:
        return await _answer_of(self._backups.stored(str(body)))

    async def _restore_stored(self, peer: str, body: Any) -> Any:
        request = msgspec.convert(body, RestoreStoredRequest)
        return await _answer_of(self._backups.restore(request.schedule, request.backup, request.volume))

    async def _backup(self, peer: str, body: Any, stream: PeerStream) -> None:
        has_started = False
        # A client cancels a backup by closing the connection.
        with suppress(*self._peer_failures):
            try:
                request = msgspec.convert(body, BackupRequest)
                async with self._local.backup(
                    request.name, request.compression, moving=request.moving, kept=request.kept
                ) as pieces:
                    await send_frame(stream, _success(None))
                    has_started = True
                    await send_pieces(stream, pieces)
            except VolumeError as error:
                await send_frame(stream, Piece(problem=str(error)) if has_started else _failure(error))

    async def _restore(self, peer: str, body: Any, stream: PeerStream) -> None:
        pieces = _Received(FrameReader(stream), self._peer_failures)
        answer = await _answer_of(self._local.restore(str(body), pieces))
        with suppress(*self._peer_failures):
            await send_frame(stream, answer)


class _Received(AsyncIterator[bytes]):
    """The pieces of an archive that another node sends."""

    def __init__(self, frames: FrameReader, peer_failures: PeerFailures) -> None:
        self._frames = frames
        self._broken: PeerFailures = (FrameError, msgspec.MsgspecError, *peer_failures)

    async def __anext__(self) -> bytes:
        try:
            return await next_piece(self._frames)
        except self._broken as error:
            raise ArchiveRefused(f"the archive is incomplete: {error}") from error


async def _answer_of(work: Awaitable[Any]) -> Any:
    try:
        return _success(await work)
    except VolumeError as error:
        return _failure(error)


def _success(value: Any) -> Any:
    return msgspec.to_builtins(Answer(value=msgspec.to_builtins(value)))


def _failure(error: VolumeError) -> Any:
    return msgspec.to_builtins(Answer(error=error.code, message=str(error)))
