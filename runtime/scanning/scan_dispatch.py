"""Sends a vulnerability scan to a node that has Trivy: this node if possible, otherwise a peer."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from consensus.model.image import get_digest_from_reference
from consensus.model.node import NodeStatus
from consensus.replica.state_machine import StateMachine
from runtime.container_access import EngineTrouble, GatewayError, ScannerMissing
from runtime.peers.channel import PeerStream
from runtime.peers.chunks import Chunk, ReceivedChunks, send_chunks
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameReader, send_frame
from runtime.peers.responses import GATEWAY_ERRORS
from runtime.peers.rpc import NodeRpc, Service
from runtime.scanning.messages import ScanReport, ScanRequest
from runtime.scanning.node_scanner import READ_TIMEOUT_S, NodeImageScanner, ScanCapability

OFFER = Service("scan.offer", ScanRequest, ScanCapability, timeout_s=5.0)
SCAN = Service("scan.scan", ScanRequest, ScanReport, timeout_s=4 * READ_TIMEOUT_S)
ARCHIVE_SERVICE = "scan.archive"


class ScanGateway:
    """Selects the node for each scan, and serves other nodes' scan requests. All methods raise GatewayErrors."""

    def __init__(self, nodes: NodeRpc, local: NodeImageScanner, fsm: StateMachine) -> None:
        self._nodes = nodes
        self._node_id = nodes.node_id
        self._local = local
        self._fsm = fsm
        local.fetch = self.archive
        nodes.serve(OFFER, local.offer)
        nodes.serve(SCAN, local.scan)
        nodes.serve_stream(ARCHIVE_SERVICE, self._send_archive)

    async def require_scanner(self, image: str, namespace: str) -> None:
        """Raise ScannerMissing if no node can scan. This contacts no registry."""
        if reason := self._local.cannot_scan_reason:
            peers = await self._query_peer_capabilities(ScanRequest(image=image, namespace=namespace))
            _list_able_nodes({self._node_id: ScanCapability(False, reason, ""), **peers})

    async def scan(self, image: str, namespace: str, *, confirmed: bool = False) -> ScanReport:
        """Scan an image as `ScanRequest` describes, and record the result.

        Raises ScannerMissing if no node can scan, or ImageNotScanned if this image cannot be scanned.
        """
        request = ScanRequest(image=image, namespace=namespace, confirmed=confirmed)
        offers = {self._node_id: await self._local.offer(request)}
        if not (offers[self._node_id].able and offers[self._node_id].image_id):
            # A node that has the image need not pull it.
            offers.update(await self._query_peer_capabilities(request))
        is_held = self._fsm.state.find_registry_image(image, namespace) is not None
        node_id, source = _choose_scan_node_and_image_node(
            offers, in_registry=is_held or bool(get_digest_from_reference(image))
        )
        if source:
            request = replace(request, source=source, image_id=offers[source].image_id)
        return await self._nodes.call(node_id, SCAN, request)

    async def _query_peer_capabilities(self, request: ScanRequest) -> dict[str, ScanCapability]:
        offers: dict[str, ScanCapability] = {}

        async def ask(node_id: str) -> None:
            try:
                offers[node_id] = await self._nodes.call(node_id, OFFER, request)
            except GatewayError as error:
                offers[node_id] = ScanCapability(False, str(error), "")

        async with trio.open_nursery() as nursery:
            for node in self._fsm.state.nodes.values():
                if node.status is NodeStatus.READY and node.id != self._node_id:
                    nursery.start_soon(ask, node.id)
        return offers

    @asynccontextmanager
    async def archive(self, node_id: str, request: ScanRequest) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream an image's archive from another node."""
        with GATEWAY_ERRORS.translate_peer_errors(node_id, decodes=False):
            async with self._nodes.open_stream(node_id, ARCHIVE_SERVICE, request) as stream:
                yield ReceivedChunks(node_id, FrameReader(stream), GATEWAY_ERRORS, EngineTrouble)

    async def _send_archive(self, peer: str, body: Any, stream: PeerStream) -> None:
        with suppress(PeerError):
            try:
                async with self._local.archive(msgspec.convert(body, ScanRequest)) as pieces:
                    await send_chunks(stream, pieces)
            except GatewayError as error:
                await send_frame(stream, Chunk(problem=str(error)))


def _list_able_nodes(offers: dict[str, ScanCapability]) -> list[str]:
    """Return the nodes that can scan. Raises ScannerMissing if there are none."""
    able = [node_id for node_id, offer in offers.items() if offer.able]
    if not able:
        reasons = dict.fromkeys(offer.reason for offer in offers.values())
        raise ScannerMissing(f"no node can scan images: {'; '.join(reasons)}")
    return able


def _choose_scan_node_and_image_node(offers: dict[str, ScanCapability], *, in_registry: bool) -> tuple[str, str]:
    """Return the node that should scan, and the node that supplies the image ("" if none is needed).

    The first entry of `offers` is this node. Raises ScannerMissing if no node can scan.
    """
    able = _list_able_nodes(offers)
    both = [node_id for node_id in able if offers[node_id].image_id]
    if both or in_registry:
        return (both or able)[0], ""
    return able[0], next((node_id for node_id, offer in offers.items() if offer.image_id), "")
