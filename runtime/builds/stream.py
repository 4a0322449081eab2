"""Both ends of the stream of a build on another node: the context goes there, and the events come back."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec
import trio

from runtime.engine.image_build import BuildEvent, BuildRequest
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader, send_frame
from runtime.peers.nodes import Nodes, StreamingService
from runtime.peers.pieces import next_piece, send_pieces

_Emit = Callable[[BuildEvent], Awaitable[None]]
_Build = Callable[[BuildRequest, AsyncIterator[bytes], _Emit], Awaitable[None]]


async def _build_remotely(
    nodes: Nodes, node_id: str, request: BuildRequest, context: AsyncIterator[bytes], emit: _Emit
) -> None:
    try:
        async with nodes.open_stream(node_id, BUILD.name, request) as stream, trio.open_nursery() as nursery:
            nursery.start_soon(_send_context, stream, context)
            problem = await _relay(FrameReader(stream), emit)
            nursery.cancel_scope.cancel()
    except PeerError as error:
        problem = str(error)
    if problem:
        await emit(BuildEvent(error=f"the build on node {node_id} broke off: {problem}"))


async def _send_context(stream: PeerStream, context: AsyncIterator[bytes]) -> None:
    # If the node closes the stream, its last event says why.
    with suppress(PeerError):
        await send_pieces(stream, context)


async def _relay(frames: FrameReader, emit: _Emit) -> str:
    """Pass on the events of another node. Returns why they broke off; "" after the last one."""
    try:
        while (data := await frames.next()) is not None:
            event = msgspec.msgpack.decode(data, type=BuildEvent)
            await emit(event)
            if event.ended:
                return ""
    except (PeerError, FrameError, msgspec.MsgspecError) as error:
        return str(error)
    return "the node closed the connection"


async def _respond(build: _Build, peer: str, body: Any, stream: PeerStream) -> None:
    """Send the events of a build. It ends when the other node closes the stream."""
    request = msgspec.convert(body, BuildRequest)
    context = _Context(FrameReader(stream))

    async with trio.open_nursery() as nursery:

        async def emit(event: BuildEvent) -> None:
            try:
                await send_frame(stream, event)
            except PeerError:
                nursery.cancel_scope.cancel()

        async def watch() -> None:
            await context.ended.wait()
            with suppress(PeerError):
                while await stream.receive():
                    continue
            nursery.cancel_scope.cancel()

        nursery.start_soon(watch)
        await build(request, context, emit)
        nursery.cancel_scope.cancel()


class _Context(AsyncIterator[bytes]):
    """The pieces of a context that another node sends. `ended`: nothing more comes."""

    def __init__(self, frames: FrameReader) -> None:
        self._frames = frames
        self.ended = trio.Event()

    async def __anext__(self) -> bytes:
        try:
            return await next_piece(self._frames)
        except StopAsyncIteration:
            self.ended.set()
            raise


BUILD: StreamingService[[BuildRequest, AsyncIterator[bytes], _Emit], Awaitable[None]] = StreamingService(
    "image.build", _build_remotely, _respond
)
