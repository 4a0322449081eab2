"""Routes an image build to a suitable node with a container engine."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

import trio
from msgspec.structs import replace

from consensus.log.feature_levels import SUBMITTED_BUILDS
from consensus.model.cluster_image import tagged
from consensus.store.state import State
from runtime.builds.context_staging import staged
from runtime.builds.dockerfile_parser import explain_forbidden_dockerfile, find_base_platforms, list_base_images
from runtime.builds.node_builder import NodeBuilder
from runtime.builds.placement import choose_build_node, choose_platform
from runtime.builds.remote_build import BUILD, SUBMIT
from runtime.container_access import EngineRefusal
from runtime.engine.image_build import BuildEvent, BuildRequest
from runtime.peers.rpc import NodeRpc
from runtime.registry.blob_store import BlobStore

_EVENTS = 256
"""How many log lines are buffered for a slow client before the build has to wait."""


class BuildGateway:
    """Chooses the node for a build, sends it the build context, and relays the build's events."""

    def __init__(
        self,
        *,
        local: NodeBuilder,
        blobs: BlobStore,
        state: Callable[[], State],
        nodes: NodeRpc,
    ) -> None:
        self._local = local
        self._blobs = blobs
        self._state = state
        self._nodes = nodes
        nodes.serve_streaming(BUILD, local.build)
        nodes.serve_streaming(SUBMIT, partial(self._stage_and_build, nodes.node_id))

    @asynccontextmanager
    async def build(
        self, request: BuildRequest, context: AsyncIterator[bytes]
    ) -> AsyncIterator[AsyncIterator[BuildEvent]]:
        """Build the tar archive `context`, and yield the build's events.

        Entering the block waits until the whole context has arrived, and leaving it cancels the build. Raises
        GatewayError if no node can build.
        """
        state, options = self._state(), request.options
        if options.platforms:
            options = replace(options, platform=choose_platform(state, options.platforms), platforms=[])
        node_id = choose_build_node(
            state,
            request.namespace,
            self._nodes.node_id,
            is_busy=self._local.is_busy,
            platform=options.platform,
            image=request.images[0],
            needs_docker=request.needs_buildkit_session,
        )
        request = replace(request, options=options)
        if state.feature_level >= SUBMITTED_BUILDS:
            running = self._nodes.call_streaming(node_id, SUBMIT, request, context)
        else:
            running = self._stage_and_build(node_id, request, context)
        async with running as events:
            yield events

    @asynccontextmanager
    async def _stage_and_build(
        self, node_id: str, request: BuildRequest, context: AsyncIterator[bytes]
    ) -> AsyncIterator[AsyncIterator[BuildEvent]]:
        """Store the context on this node, check its Dockerfile, and build it on `node_id`. Raises GatewayError."""
        options = request.options
        async with staged(self._blobs, context) as pieces:
            text = await pieces.text(request.options.dockerfile)
            if request.confined and (obstacle := explain_forbidden_dockerfile(text, request.options.args)):
                raise EngineRefusal(f"{request.options.dockerfile}: {obstacle}")
            named = set(map(tagged, options.contexts))
            bases = [image for image in list_base_images(text, options.args) if tagged(image) not in named]
            base_platforms = find_base_platforms(text, options.args)
            request = replace(request, bases=bases, base_platforms=base_platforms)
            send, receive = trio.open_memory_channel[BuildEvent](_EVENTS)

            async def run() -> None:
                async with send:
                    await self._nodes.call_streaming(node_id, BUILD, request, pieces, send.send)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(run)
                yield receive
                nursery.cancel_scope.cancel()
