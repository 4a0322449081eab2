"""Readers for registry blobs, from this node's disk or from other nodes."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, BinaryIO

import msgspec
import trio
from msgspec import Struct

from runtime.bulk_transfer import BulkChunks, Bytes, Steps, run_transfer_in_threads, with_idle_timeout
from runtime.peers.channel import PeerStreams
from runtime.peers.errors import PeerError
from runtime.peers.rpc import Service

READ_SERVICE = "registry.read"
SIZE_BYTES = 8
"""Length of the big-endian size header that precedes a blob sent by another node."""
CHUNK_BYTES = 1 << 20
PEER_IDLE_S = 30.0
"""Idle timeout while a node sends a blob. A frozen node, or one whose disk hangs, keeps its connections open."""


class ReadRequest(Struct, frozen=True):
    """Asks a node to send the blob `digest`, starting at `offset`."""

    digest: str
    offset: int = 0


class SmallBlob(Struct, frozen=True):
    """The response to `READ_SMALL`. `data` is None if the node lacks the blob or it exceeds SMALL_BYTES."""

    data: bytes | None


SMALL_BYTES = 64 * 1024
READ_SMALL = Service("registry.read_small", str, SmallBlob, timeout_s=2.0)
"""Peer service that reads a small blob, such as a manifest, without the TLS handshake that each stream needs."""


class BlobUnavailable(Exception):
    """None of the nodes that have the blob responded."""


class _Silent(Exception):
    """A node has sent nothing for PEER_IDLE_S."""

    def __init__(self) -> None:
        super().__init__(f"nothing arrived for {PEER_IDLE_S:g} s")


class OpenBlob(Struct, frozen=True):
    """A blob opened for reading. `size` is the whole blob's size; `pieces` starts at the requested offset."""

    size: int
    pieces: AsyncIterator[bytes]


class LocalFileChunks(AsyncIterator[bytes]):
    """Iterates over an open file from `offset`. A server may instead send `file` directly from its position."""

    def __init__(self, file: BinaryIO, offset: int) -> None:
        file.seek(offset)
        self.file = file

    async def __anext__(self) -> bytes:
        piece = await trio.to_thread.run_sync(self.file.read, CHUNK_BYTES)
        if not piece:
            raise StopAsyncIteration
        return piece


class SingleChunkIterator(AsyncIterator[bytes]):
    """An async iterator that yields `data` as a single chunk."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    async def __anext__(self) -> bytes:
        piece, self._data = self._data, b""
        if not piece:
            raise StopAsyncIteration
        return piece


class RemoteBlob(BulkChunks[bytes]):
    """Streams a blob from the first of `nodes` that has it. If a node fails, the next one resumes the transfer."""

    def __init__(self, digest: str, nodes: Sequence[str], peers: PeerStreams) -> None:
        self._digest = digest
        self._nodes = list(nodes)
        self._peers = peers
        self._problems: list[str] = []
        self._connection: Any = None
        self._stream: Any = None
        self._first = b""
        self._offset = 0
        self._size = 0

    async def __aenter__(self) -> RemoteBlob:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._close()

    async def begin(self, offset: int) -> int:
        """Start reading at `offset`, and return the whole blob's size. Raises BlobUnavailable."""
        self._offset = offset
        while self._nodes:
            node_id = self._nodes.pop(0)
            try:
                request = msgspec.to_builtins(ReadRequest(self._digest, self._offset))
                connection = self._peers.open_stream(node_id, READ_SERVICE, request)
                self._stream = await connection.__aenter__()
                self._connection = connection
                head = bytearray()
                while len(head) < SIZE_BYTES:
                    piece = await self._receive()
                    if not piece:
                        break
                    head += piece
                if len(head) >= SIZE_BYTES:
                    self._size, self._first = int.from_bytes(head[:SIZE_BYTES], "big"), bytes(head[SIZE_BYTES:])
                    return self._size
                self._problems.append(f"node {node_id} does not have it")
            except (_Silent, PeerError) as error:
                self._problems.append(f"node {node_id}: {error}")
            await self._close()
        reason = "; ".join(self._problems) or "no node has it"
        raise BlobUnavailable(f"blob {self._digest} is not available: {reason}")

    async def __anext__(self) -> bytes:
        while self._offset < self._size:
            piece, self._first = self._first, b""
            try:
                piece = piece or await self._receive()
            except (_Silent, PeerError) as error:
                self._problems.append(str(error))
            if piece:
                self._offset += len(piece)
                return bytes(piece)
            await self._close()
            await self.begin(self._offset)
        raise StopAsyncIteration

    async def drain_into(self, take: Callable[[Bytes], Steps[None]]) -> None:
        """Pass each remaining chunk to `take`; see `BulkChunks`. Raises BlobUnavailable."""
        while self._offset < self._size:
            try:
                await run_transfer_in_threads(self._stream_steps(take))
            except (_Silent, PeerError) as error:
                self._problems.append(str(error))
            if self._offset < self._size:
                await self._close()
                await self.begin(self._offset)

    def _stream_steps(self, take: Callable[[Bytes], Steps[None]]) -> Steps[None]:
        while self._offset < self._size:
            piece, self._first = self._first, b""
            piece = piece or (yield from self._receive_steps())
            if not piece:
                return
            self._offset += len(piece)
            yield from take(piece)

    async def _receive(self) -> bytes:
        with trio.move_on_after(PEER_IDLE_S):
            received: bytes = await self._stream.receive()
            return received
        raise _Silent

    def _receive_steps(self) -> Steps[bytes]:
        try:
            received: bytes = yield from with_idle_timeout(self._stream.receiving(), PEER_IDLE_S)
        except trio.TooSlowError:
            # Distinguish this timeout from a timeout in `take`, which uses a different connection.
            raise _Silent from None
        return received

    async def _close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.__aexit__(None, None, None)
