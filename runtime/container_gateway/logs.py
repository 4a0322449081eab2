"""The client and server sides of streaming a container's log from another node."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

import msgspec
import trio
from msgspec import Struct

from runtime.container_access import GatewayError, LogLines, LogSearch, NodeUnreachable
from runtime.logs.search import MatchingLines
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameReader, send_frame
from runtime.peers.responses import GATEWAY_ERRORS, Response
from runtime.peers.rpc import NodeRpc, StreamingService

_FRAME_BYTES = 256 * 1024
_LINE_BYTES = 64
"""The estimated overhead of each line in a frame, in addition to its text."""


class LogRequest(Struct, frozen=True, kw_only=True):
    """A request for a container's last `tail` log lines (None for all) between two Unix times.

    With `follow`, new lines are streamed too. With `search`, only matching lines count; nodes with older versions
    ignore it.
    """

    task_id: str
    tail: int | None = None
    since_s: float | None = None
    until_s: float | None = None
    follow: bool = False
    search: LogSearch | None = None


_OpenLog = Callable[[LogRequest], AbstractAsyncContextManager[AsyncIterator[LogLines]]]


@asynccontextmanager
async def _read_remote_log(nodes: NodeRpc, node_id: str, request: LogRequest) -> AsyncIterator[AsyncIterator[LogLines]]:
    """Stream a container's log from another node, in batches. Raises GatewayError, also from the iterator."""
    with GATEWAY_ERRORS.translate_peer_errors(node_id, decodes=False):
        async with nodes.open_stream(node_id, LOGS.name, request) as stream:
            lines = _RemoteLogLines(node_id, FrameReader(stream))
            await lines.read_opening_frame()
            yield lines if request.search is None else MatchingLines(lines, request.search)


class _LinesResponse(Struct, frozen=True):
    """A `Response` whose value is log lines. Decoding it directly is three times as fast as converting afterwards."""

    value: LogLines | None = None
    error: str = ""
    message: str = ""


class _RemoteLogLines(AsyncIterator[LogLines]):
    """An iterator over batches of log lines received from another node."""

    def __init__(self, node_id: str, frames: FrameReader) -> None:
        self._node_id = node_id
        self._frames = frames

    async def read_opening_frame(self) -> None:
        """Read the first frame, which is empty or an error."""
        if await self._read_frame_lines() is None:
            raise NodeUnreachable(f"node {self._node_id} closed the connection without a response")

    async def __anext__(self) -> LogLines:
        while (lines := await self._read_frame_lines()) is not None:
            if lines:
                return lines
        raise StopAsyncIteration

    async def _read_frame_lines(self) -> LogLines | None:
        """Return the lines of the next frame, or None at the end."""
        with GATEWAY_ERRORS.translate_peer_errors(self._node_id):
            data = await self._frames.next()
            if data is None:
                return None
            response = _lines_decoder.decode(data)
        GATEWAY_ERRORS.raise_if_error(response.error, response.message)
        return response.value or []


_lines_decoder = msgspec.msgpack.Decoder(_LinesResponse)


async def _serve_log_stream(open_log: _OpenLog, peer: str, body: Any, stream: PeerStream) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_when_closed, stream, nursery.cancel_scope)
        # A client ends a followed log by closing the connection.
        with suppress(PeerError):
            await _send_log(open_log, body, stream)
        nursery.cancel_scope.cancel()


async def _cancel_when_closed(stream: PeerStream, scope: trio.CancelScope) -> None:
    """Cancel `scope` when the client closes the connection, which sending alone would not notice on a quiet log."""
    with suppress(PeerError):
        while await stream.receive():
            continue
    scope.cancel()


async def _send_log(open_log: _OpenLog, body: Any, stream: PeerStream) -> None:
    try:
        async with open_log(GATEWAY_ERRORS.decode_request(body, LogRequest)) as lines:
            await send_frame(stream, Response(value=[]))
            async for batch in lines:
                for part in _split_into_frames(batch):
                    await send_frame(stream, Response(value=part))
    except GatewayError as error:
        await send_frame(stream, GATEWAY_ERRORS.encode_error(error))


def _split_into_frames(lines: LogLines) -> Iterator[LogLines]:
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


LOGS: StreamingService[[LogRequest], AbstractAsyncContextManager[AsyncIterator[LogLines]]] = StreamingService(
    "container.logs", _read_remote_log, _serve_log_stream
)
