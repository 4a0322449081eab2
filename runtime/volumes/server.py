"""Sends the archives of this node's volumes to other nodes, and receives theirs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import msgspec

from consensus.model.volume_data import ArchiveRefused, VolumeError
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader, send_frame
from runtime.peers.nodes import Nodes
from runtime.peers.pieces import Piece, next_piece, send_pieces
from runtime.peers.responses import Response
from runtime.volumes.data import VolumeData
from runtime.volumes.gateway import BACKUP_SERVICE, RESTORE_SERVICE, VOLUME_ERRORS, BackupRequest


class VolumeServer:
    """The other end of the streams of a VolumeGateway."""

    def __init__(self, local: VolumeData) -> None:
        self._local = local

    def serve(self, nodes: Nodes) -> None:
        nodes.serve_stream(BACKUP_SERVICE, self._backup)
        nodes.serve_stream(RESTORE_SERVICE, self._restore)

    async def _backup(self, peer: str, body: Any, stream: PeerStream) -> None:
        has_started = False
        # A client cancels a backup by closing the connection.
        with suppress(PeerError):
            try:
                request = msgspec.convert(body, BackupRequest)
                async with self._local.backup(
                    request.name, request.compression, moving=request.moving, kept=request.kept
                ) as pieces:
                    await send_frame(stream, Response())
                    has_started = True
                    await send_pieces(stream, pieces)
            except VolumeError as error:
                await send_frame(stream, Piece(problem=str(error)) if has_started else VOLUME_ERRORS.encode(error))

    async def _restore(self, peer: str, body: Any, stream: PeerStream) -> None:
        try:
            response = Response(value=await self._local.restore(str(body), _Received(FrameReader(stream))))
        except VolumeError as error:
            response = VOLUME_ERRORS.encode(error)
        with suppress(PeerError):
            await send_frame(stream, response)


class _Received(AsyncIterator[bytes]):
    """The pieces of an archive that another node sends."""

    def __init__(self, frames: FrameReader) -> None:
        self._frames = frames

    async def __anext__(self) -> bytes:
        try:
            return await next_piece(self._frames)
        except (FrameError, msgspec.MsgspecError, PeerError) as error:
            raise ArchiveRefused(f"the archive is incomplete: {error}") from error
