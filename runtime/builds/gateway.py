"""Builds images on any node with a container engine."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import msgspec
import trio
from msgspec.structs import replace

from consensus.model.container_access import EngineRefusal
from consensus.model.image_build import BuildEvent, BuildRequest
from consensus.store.state import State
from runtime.builds.base_images import base_images, find_obstacle
from runtime.builds.node import NodeBuilder
from runtime.builds.places import place
from runtime.builds.staging import staged
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader
from runtime.peers.nodes import Nodes
from runtime.peers.pieces import send_pieces
from runtime.registry.blobs import Blobs

BUILD_SERVICE = "image.build"
_EVENTS = 256
"""How many lines of the log may wait for a slow client before the build waits, too."""


class BuildGateway:
    """Chooses the node of a build, and passes its context and events."""

    def __init__(
        self,
        *,
        local: NodeBuilder,
        blobs: Blobs,
        state: Callable[[], State],
        nodes: Nodes,
    ) -> None:
        self._node_id = nodes.node_id
        self._local = local
        self._blobs = blobs
        self._state = state
        self._nodes = nodes

    @asynccontextmanager
    async def build(
        self, request: BuildRequest, context: AsyncIterator[bytes]
    ) -> AsyncIterator[AsyncIterator[BuildEvent]]:
        """Build `context`, a tar archive. Entering returns when all of it has arrived; leaving cancels the build.

        Raises GatewayError if no node can build.
        """
        node_id = place(self._state(), request.namespace, self._node_id, is_busy=self._local.is_busy)
        async with staged(self._blobs, context) as pieces:
            text = await pieces.text(request.options.dockerfile)
            if request.confined and (obstacle := find_obstacle(text, request.options.args)):
                raise EngineRefusal(f"{request.options.dockerfile}: {obstacle}")
            request = replace(request, bases=base_images(text, request.options.args))
            send, receive = trio.open_memory_channel[BuildEvent](_EVENTS)

            async def run() -> None:
                async with send:
                    if node_id == self._node_id:
                        await self._local.build(request, pieces, send.send)
                    else:
                        await self._build_on(node_id, request, pieces, send)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(run)
                yield receive
                nursery.cancel_scope.cancel()

    async def _build_on(
        self,
        node_id: str,
        request: BuildRequest,
        context: AsyncIterator[bytes],
        send: trio.MemorySendChannel[BuildEvent],
    ) -> None:
        opened = self._nodes.open_stream(node_id, BUILD_SERVICE, request)
        try:
            async with opened as stream, trio.open_nursery() as nursery:
                nursery.start_soon(self._send_context, stream, context)
                problem = await self._relay(FrameReader(stream), send)
                nursery.cancel_scope.cancel()
        except PeerError as error:
            problem = str(error)
        if problem:
            await send.send(BuildEvent(error=f"the build on node {node_id} broke off: {problem}"))

    async def _send_context(self, stream: PeerStream, context: AsyncIterator[bytes]) -> None:
        # If the node closes the stream, its last event says why.
        with suppress(PeerError):
            await send_pieces(stream, context)

    async def _relay(self, frames: FrameReader, send: trio.MemorySendChannel[BuildEvent]) -> str:
        """Pass on the events of another node. Returns why they broke off; "" after the last one."""
        try:
            while (data := await frames.next()) is not None:
                event = msgspec.msgpack.decode(data, type=BuildEvent)
                await send.send(event)
                if event.ended:
                    return ""
        except (PeerError, FrameError, msgspec.MsgspecError) as error:
            return str(error)
        return "the node closed the connection"
