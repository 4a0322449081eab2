"""Builds images for the gateways of other nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import msgspec
import trio

from consensus.model.image_build import BuildEvent, BuildRequest
from runtime.builds.gateway import BUILD_SERVICE
from runtime.builds.node import NodeBuilder
from runtime.peers.channel import PeerStream, PeerStreams
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameReader, send_frame
from runtime.peers.pieces import next_piece


class BuildServer:
    def __init__(self, local: NodeBuilder) -> None:
        self._local = local

    def serve(self, services: PeerStreams) -> None:
        services.serve_stream(BUILD_SERVICE, self._build)

    async def _build(self, peer: str, body: Any, stream: PeerStream) -> None:
        """Sends the events of a build. It ends when the other node closes the stream."""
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
            await self._local.build(request, context, emit)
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
