"""Peer services through which other nodes read and write this node's registry blobs."""

from contextlib import suppress
from typing import Any, BinaryIO

import msgspec
import trio

from runtime.bulk_transfer import Steps, run_transfer_in_threads
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.rpc import NodeRpc
from runtime.registry.blob_readers import (
    CHUNK_BYTES,
    READ_SERVICE,
    READ_SMALL,
    SIZE_BYTES,
    SMALL_BYTES,
    ReadRequest,
    SmallBlob,
)
from runtime.registry.blob_upload import WRITE_SERVICE, receive_forwarded_blob
from runtime.registry.cluster_store import Content
from runtime.registry.digests import BlobError


class PeerBlobServer:
    """Serves blob requests from other nodes. The requesting node's `Content` checks namespace permissions."""

    def __init__(self, content: Content) -> None:
        self._content = content

    def register_handlers(self, nodes: NodeRpc) -> None:
        nodes.serve(READ_SMALL, lambda digest: trio.to_thread.run_sync(self._read_small_blob, digest))
        nodes.serve_stream(READ_SERVICE, self._send_blob_to_peer)
        nodes.serve_stream(WRITE_SERVICE, self._receive_blob_from_peer)

    def _read_small_blob(self, digest: str) -> SmallBlob:
        try:
            with self._content.blobs.path(digest).open("rb") as file:
                data = file.read(SMALL_BYTES + 1)
        except BlobError, OSError:
            # The caller then opens a stream, which reports what is wrong.
            return SmallBlob(None)
        return SmallBlob(data if len(data) <= SMALL_BYTES else None)

    async def _send_blob_to_peer(self, peer: str, body: Any, stream: PeerStream) -> None:
        """Send a blob's size and data, or nothing if this node does not have it."""
        request = msgspec.convert(body, ReadRequest)
        try:
            file = await trio.to_thread.run_sync(self._content.blobs.path(request.digest).open, "rb")
        except BlobError, FileNotFoundError:
            return
        with file, suppress(PeerError):
            await stream.send(file.seek(0, 2).to_bytes(SIZE_BYTES, "big"))
            file.seek(request.offset)
            await run_transfer_in_threads(_send_steps(file, stream))

    async def _receive_blob_from_peer(self, peer: str, body: Any, stream: PeerStream) -> None:
        await receive_forwarded_blob(self._content.blobs, stream)


def _send_steps(file: BinaryIO, stream: PeerStream) -> Steps[None]:
    while piece := file.read(CHUNK_BYTES):
        yield from stream.sending(piece)
