"""The client and server sides of a remote image build: the client streams the context, and gets events back."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any

import msgspec
import trio

from runtime.container_access import GatewayError
from runtime.engine.image_build import BuildEvent, BuildRequest
from runtime.peers.channel import PeerStream
from runtime.peers.chunks import ReceivedChunks, receive_next_chunk, send_chunks
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader, send_frame
from runtime.peers.responses import GATEWAY_ERRORS, Response
from runtime.peers.rpc import NodeRpc, StreamingService
from runtime.waiting import wait_first

type RunningBuild = AbstractAsyncContextManager[AsyncIterator[BuildEvent]]
_Submit = Callable[[BuildRequest, AsyncIterator[bytes]], RunningBuild]
_Emit = Callable[[BuildEvent], Awaitable[None]]
_Build = Callable[[BuildRequest, AsyncIterator[bytes], _Emit], Awaitable[None]]


async def _build_remotely(
    nodes: NodeRpc, node_id: str, request: BuildRequest, context: AsyncIterator[bytes], emit: _Emit
) -> None:
    try:
        async with nodes.open_stream(node_id, BUILD.name, request) as stream, trio.open_nursery() as nursery:
            nursery.start_soon(_send_context, stream, context)
            async for event in _ReceivedEvents(node_id, FrameReader(stream)):
                await emit(event)
            nursery.cancel_scope.cancel()
    except PeerError as error:
        await emit(_make_interruption_event(node_id, error))


async def _send_context(stream: PeerStream, context: AsyncIterator[bytes]) -> None:
    # If the node closes the stream, its last event says why.
    with suppress(PeerError):
        await send_chunks(stream, context)


async def _serve_build(build: _Build, peer: str, body: Any, stream: PeerStream) -> None:
    """Run a build for another node and send its events. The build is cancelled if that node closes the stream."""
    request = msgspec.convert(body, BuildRequest)
    context = _ReceivedContext(FrameReader(stream))

    async with trio.open_nursery() as nursery:

        async def emit(event: BuildEvent) -> None:
            try:
                await send_frame(stream, event)
            except PeerError:
                nursery.cancel_scope.cancel()

        async def watch() -> None:
            await context.ended.wait()
            await _wait_for_stream_close(stream)
            nursery.cancel_scope.cancel()

        nursery.start_soon(watch)
        await build(request, context, emit)
        nursery.cancel_scope.cancel()


class _ReceivedContext(AsyncIterator[bytes]):
    """The chunks of a build context received from another node. `ended` is set after the last one."""

    def __init__(self, frames: FrameReader) -> None:
        self._frames = frames
        self.ended = trio.Event()

    async def __anext__(self) -> bytes:
        try:
            return await receive_next_chunk(self._frames)
        except StopAsyncIteration:
            self.ended.set()
            raise


@asynccontextmanager
async def _submit_build_to_node(
    nodes: NodeRpc, node_id: str, request: BuildRequest, context: AsyncIterator[bytes]
) -> AsyncIterator[AsyncIterator[BuildEvent]]:
    with GATEWAY_ERRORS.translate_peer_errors(node_id, decodes=False):
        async with nodes.open_stream(node_id, SUBMIT.name, request) as stream:
            await _send_context(stream, context)
            frames = FrameReader(stream)
            await GATEWAY_ERRORS.require_response(frames, node_id)
            yield _ReceivedEvents(node_id, frames)


async def _serve_submitted_build(submit: _Submit, peer: str, body: Any, stream: PeerStream) -> None:
    """Handle a submitted build: send an empty Response or an error once the context has arrived, then the events."""
    context = ReceivedChunks(peer, FrameReader(stream), GATEWAY_ERRORS, GatewayError)

    async def send_events(events: AsyncIterator[BuildEvent]) -> None:
        with suppress(PeerError):
            await send_frame(stream, Response())
            async for event in events:
                await send_frame(stream, event)

    try:
        async with submit(GATEWAY_ERRORS.decode_request(body, BuildRequest), context) as events:
            await wait_first(partial(send_events, events), partial(_wait_for_stream_close, stream))
    except GatewayError as error:
        with suppress(PeerError):
            await send_frame(stream, GATEWAY_ERRORS.encode_error(error))


async def _wait_for_stream_close(stream: PeerStream) -> None:
    with suppress(PeerError):
        while await stream.receive():
            continue


class _ReceivedEvents(AsyncIterator[BuildEvent]):
    """The build events received from another node. If the stream breaks, a final error event says so."""

    def __init__(self, node_id: str, frames: FrameReader) -> None:
        self._node_id = node_id
        self._frames = frames
        self._has_ended = False

    async def __anext__(self) -> BuildEvent:
        if self._has_ended:
            raise StopAsyncIteration
        try:
            if (data := await self._frames.next()) is None:
                raise FrameError("the node closed the connection")
            event = msgspec.msgpack.decode(data, type=BuildEvent)
        except (PeerError, FrameError, msgspec.MsgspecError) as error:
            event = _make_interruption_event(self._node_id, error)
        self._has_ended = event.ended
        return event


def _make_interruption_event(node_id: str, error: Exception) -> BuildEvent:
    return BuildEvent(error=f"the build on node {node_id} was interrupted: {error}")


SUBMIT: StreamingService[[BuildRequest, AsyncIterator[bytes]], RunningBuild] = StreamingService(
    "image.submit_build", _submit_build_to_node, _serve_submitted_build
)
"""The RPC that submits a build to a node. The node receives the context while the client is still sending it, checks
its Dockerfile, and builds it. The BUILD RPC skips this check, and so is only for contexts that were already checked.
"""
BUILD: StreamingService[[BuildRequest, AsyncIterator[bytes], _Emit], Awaitable[None]] = StreamingService(
    "image.build", _build_remotely, _serve_build
)
