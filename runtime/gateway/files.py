"""Copies files into and out of containers of other nodes, as tar archives over the peer channel."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from typing import Any, Protocol

import msgspec
from msgspec import Struct

from consensus.model.container_access import GatewayError, NodeUnreachable
from runtime.peers.channel import PeerStream, PeerStreams
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader, send_frame
from runtime.peers.nodes import Nodes
from runtime.peers.pieces import Piece, next_piece, send_pieces
from runtime.peers.responses import GATEWAY_ERRORS, Response

READ_SERVICE = "container.files.read"
WRITE_SERVICE = "container.files.write"


class FileRequest(Struct, frozen=True):
    """A file or directory of a container."""

    task_id: str
    path: str


class LocalFiles(Protocol):
    """This node's containers. Entering the context, the pieces, and `write_files` raise GatewayError."""

    def read_files(self, request: FileRequest) -> AbstractAsyncContextManager[AsyncIterator[bytes]]: ...
    async def write_files(self, request: FileRequest, pieces: AsyncIterator[bytes]) -> None: ...


@asynccontextmanager
async def read_elsewhere(nodes: Nodes, node_id: str, request: FileRequest) -> AsyncIterator[AsyncIterator[bytes]]:
    """An archive of the file or directory on another node. Raises GatewayError, also from the iterator."""
    with _translated(node_id):
        async with nodes.open_stream(node_id, READ_SERVICE, request) as stream:
            frames = FrameReader(stream)
            await GATEWAY_ERRORS.require(frames, node_id)
            yield _Pieces(frames, node_id)


async def write_elsewhere(nodes: Nodes, node_id: str, request: FileRequest, pieces: AsyncIterator[bytes]) -> None:
    """Unpack an archive into a directory on another node. Raises GatewayError."""
    with _translated(node_id):
        async with nodes.open_stream(node_id, WRITE_SERVICE, request) as stream:
            # The node closes the stream if it refuses. Its answer has the reason.
            with suppress(PeerError):
                await send_pieces(stream, pieces)
                await stream.send_eof()
            await GATEWAY_ERRORS.require(FrameReader(stream), node_id)


class FileServer:
    """Copies files for other nodes' gateways."""

    def __init__(self, local: LocalFiles) -> None:
        self._local = local

    def serve(self, services: PeerStreams) -> None:
        services.serve_stream(READ_SERVICE, self._read)
        services.serve_stream(WRITE_SERVICE, self._write)

    async def _read(self, peer: str, body: Any, stream: PeerStream) -> None:
        has_started = False
        # The client closes the connection to end the copy.
        with suppress(PeerError):
            try:
                async with self._local.read_files(msgspec.convert(body, FileRequest)) as pieces:
                    await send_frame(stream, Response())
                    has_started = True
                    await send_pieces(stream, pieces)
            except GatewayError as error:
                await send_frame(stream, Piece(problem=str(error)) if has_started else GATEWAY_ERRORS.encode(error))

    async def _write(self, peer: str, body: Any, stream: PeerStream) -> None:
        answer = Response()
        try:
            pieces = _Pieces(FrameReader(stream), peer)
            await self._local.write_files(msgspec.convert(body, FileRequest), pieces)
        except GatewayError as error:
            answer = GATEWAY_ERRORS.encode(error)
        with suppress(PeerError):
            await send_frame(stream, answer)


class _Pieces(AsyncIterator[bytes]):
    """The pieces of an archive that another node sends. Raises GatewayError."""

    def __init__(self, frames: FrameReader, node_id: str) -> None:
        self._frames = frames
        self._node_id = node_id

    async def __anext__(self) -> bytes:
        with _translated(self._node_id):
            return await next_piece(self._frames)


@contextmanager
def _translated(node_id: str) -> Iterator[None]:
    try:
        yield
    except PeerError as error:
        raise NodeUnreachable(f"node {node_id} does not answer: {error}") from error
    except (FrameError, msgspec.MsgspecError) as error:
        raise GatewayError(f"the archive from node {node_id} is incomplete: {error}") from error
