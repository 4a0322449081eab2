"""Fetch an image from another node's engine when its digest can no longer be pulled from the registry."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec
import structlog
import trio

from consensus.model.node import NodeFacts, NodeStatus
from consensus.store.state import State
from runtime.container_access import GatewayError
from runtime.engine.base import Engine, ImageRef
from runtime.engine.errors import EngineError, ImageNotFound
from runtime.images.image_pulls import ImageRequest
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.rpc import NodeRpc, Service

log = structlog.get_logger()


class PeerImageOffer(msgspec.Struct, frozen=True):
    """A node's response to an image request. `image_id` is empty if it has no image that the namespace may use."""

    image_id: str = ""
    architecture: str = ""


FIND = Service("image.find", ImageRequest, PeerImageOffer)
_EXPORT = "image.export"
_STALL_S = 300.0
"""The timeout between chunks of an archive. An engine packs a large image before it sends the first byte."""


class PeerImages:
    """Fetches images from other nodes, and serves this node's images to them.

    Args:
        load: loads an archive, as `EngineImages.load` does; None if the engine cannot.
        find: returns the image on this node for a request with the policy `never`. Raises EngineError.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        get_state: Callable[[], State],
        facts: NodeFacts,
        engine: Engine,
        *,
        load: Callable[[AsyncIterator[bytes], str, str], Awaitable[None]] | None,
        find: Callable[[ImageRequest], Awaitable[ImageRef]],
    ) -> None:
        self._nodes = nodes
        self._get_state = get_state
        self._facts = facts
        self._engine = engine
        self._load = load
        self._find = find
        if load is not None:
            nodes.serve(FIND, self._find_image_to_offer)
            nodes.serve_stream(_EXPORT, self._send_image_archive)

    async def fetch(self, image: str, namespace: str, name: str) -> bool:
        """Load the digest-pinned `image` from another node under `name`. Returns whether any node provided it."""
        if self._load is None:
            return False
        request = ImageRequest(image, namespace, "never")
        ready = (node.id for node in self._get_state().nodes.values() if node.status is NodeStatus.READY)
        for node_id in sorted(set(ready) - {self._nodes.node_id}):
            try:
                offer = await self._nodes.call(node_id, FIND, request)
                if offer.image_id and self._facts.runs(offer.architecture):
                    async with self._nodes.open_stream(node_id, _EXPORT, request) as stream:
                        await self._load(_ArchiveChunks(stream), offer.image_id, name)
                    log.info("image_fetched_from_node", image=image, node=node_id)
                    return True
            except (GatewayError, PeerError, EngineError) as error:
                log.info("image_not_fetched_from_node", image=image, node=node_id, reason=str(error))
        return False

    async def _find_image_to_offer(self, request: ImageRequest) -> PeerImageOffer:
        try:
            found = await self._find(ImageRequest(request.image, request.namespace, "never"))
        except EngineError as error:
            if not isinstance(error, ImageNotFound):
                log.warning("image_not_offered", image=request.image, reason=str(error))
            return PeerImageOffer()
        return PeerImageOffer(found.image_id, found.architecture)

    async def _send_image_archive(self, peer: str, body: Any, stream: PeerStream) -> None:
        """Send the image's archive to a peer. The receiving engine rejects a truncated archive."""
        if image_id := (await self._find_image_to_offer(msgspec.convert(body, ImageRequest))).image_id:
            try:
                with suppress(PeerError):
                    async with self._engine.export_image(image_id) as pieces:
                        async for piece in pieces:
                            await stream.send(piece)
            except EngineError as error:
                log.warning("image_not_exported", image=image_id, reason=str(error))


class _ArchiveChunks(AsyncIterator[bytes]):
    def __init__(self, stream: PeerStream) -> None:
        self._stream = stream

    async def __anext__(self) -> bytes:
        piece = b""
        with trio.move_on_after(_STALL_S):
            piece = await self._stream.receive()
        if not piece:
            raise StopAsyncIteration
        return piece
