"""Stream archives of any size between nodes in chunks, and declare download and upload services."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

import msgspec
from msgspec import Struct

from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader, send_frame
from runtime.peers.responses import ErrorCodeMapping, Response
from runtime.peers.rpc import NodeRpc, StreamingService

type Download = AbstractAsyncContextManager[AsyncIterator[bytes]]


class Chunk(Struct, frozen=True, omit_defaults=True):
    """A frame with one chunk of an archive.

    The last frame has either `end`, or the `problem` that broke the transfer.
    """

    data: bytes = b""
    end: bool = False
    problem: str = ""


async def send_chunks(stream: PeerStream, pieces: AsyncIterator[bytes]) -> None:
    """Send all chunks, followed by the end marker. Raises the errors of `pieces` and of the stream."""
    async for piece in pieces:
        await send_frame(stream, Chunk(piece))
    await send_frame(stream, Chunk(end=True))


async def receive_next_chunk(frames: FrameReader) -> bytes:
    """Receive the next chunk. Raises StopAsyncIteration at the end, and FrameError if the archive is incomplete."""
    data = await frames.next()
    if data is None:
        raise FrameError("the archive is truncated")
    piece = msgspec.msgpack.decode(data, type=Chunk)
    if piece.problem:
        raise FrameError(piece.problem)
    if piece.end:
        raise StopAsyncIteration
    return piece.data


class ReceivedChunks(AsyncIterator[bytes]):
    """An iterator over the chunks of an archive from another node.

    Raises the exception class `incomplete` if the archive is cut off, or `errors.unreachable` if the connection fails.
    """

    def __init__(
        self, node_id: str, frames: FrameReader, errors: ErrorCodeMapping, incomplete: type[Exception]
    ) -> None:
        self._node_id = node_id
        self._frames = frames
        self._errors = errors
        self._incomplete = incomplete

    async def __anext__(self) -> bytes:
        with self._errors.translate_peer_errors(self._node_id):
            try:
                return await receive_next_chunk(self._frames)
            except (FrameError, msgspec.MsgspecError) as error:
                raise self._incomplete(f"the archive from node {self._node_id} is incomplete: {error}") from error


def declare_download[Q](name: str, request_type: type[Q], errors: ErrorCodeMapping) -> StreamingService[[Q], Download]:
    """Declare a streaming service that downloads an archive from a node.

    The serving node first sends an empty `Response` or an error, and then the chunks.
    """

    @asynccontextmanager
    async def download(nodes: NodeRpc, node_id: str, request: Q) -> AsyncIterator[AsyncIterator[bytes]]:
        with errors.translate_peer_errors(node_id, decodes=False):
            async with nodes.open_stream(node_id, name, request) as stream:
                frames = FrameReader(stream)
                await errors.require_response(frames, node_id)
                yield ReceivedChunks(node_id, frames, errors, errors.base)

    async def respond(handler: Callable[[Q], Download], peer: str, body: Any, stream: PeerStream) -> None:
        has_started = False
        # The caller cancels a download by closing the connection.
        with suppress(PeerError):
            try:
                async with handler(errors.decode_request(body, request_type)) as pieces:
                    await send_frame(stream, Response())
                    has_started = True
                    await send_chunks(stream, pieces)
            except errors.base as error:
                await send_frame(stream, Chunk(problem=str(error)) if has_started else errors.encode_error(error))

    return StreamingService(name, download, respond)


def declare_upload[Q, R](
    name: str, request_type: type[Q], response_type: type[R], errors: ErrorCodeMapping, incomplete: type[Exception]
) -> StreamingService[[Q, AsyncIterator[bytes]], Awaitable[R]]:
    """Declare a streaming service that uploads an archive to a node, which replies with one `Response`.

    The handler's chunk iterator raises the exception class `incomplete` if the archive is cut off.
    """

    async def upload(nodes: NodeRpc, node_id: str, request: Q, pieces: AsyncIterator[bytes]) -> R:
        with errors.translate_peer_errors(node_id):
            async with nodes.open_stream(node_id, name, request) as stream:
                # The node closes the stream if it rejects the upload. Its response has the reason.
                with suppress(PeerError):
                    await send_chunks(stream, pieces)
                    await stream.send_eof()
                return msgspec.convert(
                    (await errors.require_response(FrameReader(stream), node_id)).value, response_type
                )

    async def respond(
        handler: Callable[[Q, AsyncIterator[bytes]], Awaitable[R]], peer: str, body: Any, stream: PeerStream
    ) -> None:
        pieces = ReceivedChunks(peer, FrameReader(stream), errors, incomplete)
        try:
            response = Response(value=await handler(errors.decode_request(body, request_type), pieces))
        except errors.base as error:
            response = errors.encode_error(error)
        with suppress(PeerError):
            await send_frame(stream, response)

    return StreamingService(name, upload, respond)
