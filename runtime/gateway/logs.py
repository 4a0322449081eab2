"""Both ends of the stream with the log of a container on another node."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgspec
import trio
from msgspec import Struct

from consensus.model.container_access import (
    GatewayError,
    LogLines,
    NodeUnreachable,
)
from runtime.gateway.local import LogRequest, NodeContainers
from runtime.logs.search import Matching
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameReader, send_frame
from runtime.peers.nodes import Nodes
from runtime.peers.responses import GATEWAY_ERRORS, Response

LOGS_SERVICE = "container.logs"
_FRAME_BYTES = 256 * 1024
_LINE_BYTES = 64
"""The size of a line in a frame, beside its text."""


@asynccontextmanager
async def read_log_elsewhere(nodes: Nodes, node_id: str, request: LogRequest) -> AsyncIterator[AsyncIterator[LogLines]]:
    """Open the lines of a log on another node, in batches. Raises GatewayError, also from the iterator."""
    with GATEWAY_ERRORS.translate(node_id, decodes=False):
        async with nodes.open_stream(node_id, LOGS_SERVICE, request) as stream:
            lines = _RemoteLines(node_id, FrameReader(stream))
            await lines.begin()
            yield lines if request.search is None else Matching(lines, request.search)


class _LinesResponse(Struct, frozen=True):
    """A Response with lines. Decoding them directly is three times as fast as decoding a Response and converting it."""

    value: LogLines | None = None
    error: str = ""
    message: str = ""


class _RemoteLines(AsyncIterator[LogLines]):
    """The lines of a container on another node."""

    def __init__(self, node_id: str, frames: FrameReader) -> None:
        self._node_id = node_id
        self._frames = frames

    async def begin(self) -> None:
        """Read the first frame, which is empty or an error."""
        if await self._next() is None:
            raise NodeUnreachable(f"node {self._node_id} closed the connection without an answer")

    async def __anext__(self) -> LogLines:
        while (lines := await self._next()) is not None:
            if lines:
                return lines
        raise StopAsyncIteration

    async def _next(self) -> LogLines | None:
        """The lines of the next frame; None at the end."""
        with GATEWAY_ERRORS.translate(self._node_id):
            data = await self._frames.next()
            if data is None:
                return None
            response = _lines_decoder.decode(data)
        GATEWAY_ERRORS.check(response.error, response.message)
        return response.value or []


_lines_decoder = msgspec.msgpack.Decoder(_LinesResponse)


class LogServer:
    """Sends the logs of this node's containers to other nodes."""

    def __init__(self, local: NodeContainers) -> None:
        self._local = local

    def serve(self, nodes: Nodes) -> None:
        nodes.serve_stream(LOGS_SERVICE, self._logs)

    async def _logs(self, peer: str, body: Any, stream: PeerStream) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._until_gone, stream, nursery.cancel_scope)
            # A client ends a followed log by closing the connection.
            with suppress(PeerError):
                await self._send_log(body, stream)
            nursery.cancel_scope.cancel()

    async def _until_gone(self, stream: PeerStream, scope: trio.CancelScope) -> None:
        """Cancel `scope` when the client closes the connection, which sending alone would not notice on a quiet log."""
        with suppress(PeerError):
            while await stream.receive():
                continue
        scope.cancel()

    async def _send_log(self, body: Any, stream: PeerStream) -> None:
        try:
            request = msgspec.convert(body, LogRequest)
            async with self._local.logs(request) as lines:
                await send_frame(stream, Response(value=[]))
                await self._send_lines(lines, stream)
        except msgspec.ValidationError as error:
            await send_frame(stream, GATEWAY_ERRORS.encode(GatewayError(f"invalid log request: {error}")))
        except GatewayError as error:
            await send_frame(stream, GATEWAY_ERRORS.encode(error))

    async def _send_lines(self, lines: AsyncIterator[LogLines], stream: PeerStream) -> None:
        async for batch in lines:
            for part in _split(batch):
                await send_frame(stream, Response(value=part))


def _split(lines: LogLines) -> Iterator[LogLines]:
    """Split lines into batches of about _FRAME_BYTES, since the other node rejects frames over MAX_FRAME_BYTES."""
    part: LogLines = []
    size = 0
    for line in lines:
        part.append(line)
        size += len(line.text) + _LINE_BYTES
        if size >= _FRAME_BYTES:
            yield part
            part, size = [], 0
    if part:
        yield part
