"""Receives a blob that an engine pushes to the registry, while streaming a copy to a second node.

Copying the blob afterwards would double the time: an engine compresses all layers of an image concurrently, so they all
finish at about the same time.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any

import msgspec
import structlog
import trio

from runtime.bulk_transfer import BulkChunks, Steps, run_transfer_in_threads, with_idle_timeout
from runtime.container_access import GatewayError
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.responses import GATEWAY_ERRORS, Response
from runtime.registry.blob_readers import CHUNK_BYTES, PEER_IDLE_S
from runtime.registry.blob_store import BlobStore, Upload
from runtime.registry.digests import BlobError
from runtime.registry.messages import Bytes

log = structlog.get_logger()

WRITE_SERVICE = "registry.write"
DIGEST_BYTES = len("sha256:") + 64
"""Length of the digest that ends a streamed copy. It comes last because it is not known until the upload ends."""
_STOP_TIMEOUT_S = 2.0

Connect = Callable[[], AbstractAsyncContextManager[Any]]
"""A function that opens a stream to `WRITE_SERVICE` on the second node."""


class IncomingBlob:
    """A blob upload that is written to this node and to a second node. Finish it with `commit` or `discard`.

    Blobs under 1 MiB are written only locally, because it is cheaper to fetch all of an image's small blobs at the end
    of the push.

    Args:
        second: connects to the second node; None if there is none.
    """

    def __init__(self, upload: Upload, second: Connect | None) -> None:
        self._upload = upload
        self._second = second
        self._connection: AbstractAsyncContextManager[Any] | None = None
        self._stream: PeerStream | None = None

    @property
    def size(self) -> int:
        return self._upload.size

    async def write(self, pieces: AsyncIterator[Bytes]) -> None:
        """Append the chunks from `pieces`. Raises BlobError, OSError, or any error from the iterator."""
        if not isinstance(pieces, BulkChunks):
            await write_in_blocks(self._append, pieces)
            return
        first = bytearray()
        while len(first) < CHUNK_BYTES and (piece := await anext(pieces, b"")):
            first += piece
        if first:
            await self._append(first)
            await pieces.drain_into(self._append_steps)

    async def _append(self, data: Bytes) -> None:
        if self._upload.size == 0 and len(data) >= CHUNK_BYTES:
            await self._connect_to_second_node()
        await run_transfer_in_threads(self._append_steps(data))

    def _append_steps(self, data: Bytes) -> Steps[None]:
        self._upload.write(data)
        if self._stream is not None:
            try:
                yield from with_idle_timeout(self._stream.sending(data), PEER_IDLE_S)
            except trio.TooSlowError:
                self._abandon_second_node_copy(f"the node accepted no data for {PEER_IDLE_S:g} s")
            except PeerError as error:
                self._abandon_second_node_copy(str(error))

    def _abandon_second_node_copy(self, reason: str) -> None:
        log.info("blob_not_copied", reason=reason)
        self._stream = None

    async def commit(self, digest: str) -> None:
        """Store the blob durably on this node, and on the second node unless that copy fails.

        Waits up to PEER_IDLE_S longer for the second node. Raises BlobError or OSError.
        """
        waiting = trio.CancelScope()
        async with _run_concurrently_with_block(partial(self._commit_on_second_node, digest, waiting)):
            await trio.to_thread.run_sync(self._upload.commit, digest)
            waiting.deadline = trio.current_time() + PEER_IDLE_S

    async def discard(self) -> None:
        """Delete the partial upload, even if the task is cancelled. Does nothing after `commit`."""
        await self._upload.discard()
        await self._disconnect()

    async def _connect_to_second_node(self) -> None:
        if self._second is None:
            return
        connection = self._second()
        try:
            self._stream = await connection.__aenter__()
        except PeerError as error:
            log.info("blob_not_copied", reason=str(error))
        else:
            self._connection = connection

    async def _commit_on_second_node(self, digest: str, waiting: trio.CancelScope) -> None:
        if self._stream is None:
            await self._disconnect()
            return
        failures: tuple[type[Exception], ...] = (GatewayError, msgspec.MsgspecError, PeerError)
        try:
            with waiting:
                await self._stream.send(digest.encode())
                await self._stream.send_eof()
                received = b""
                while piece := await self._stream.receive():
                    received += piece
                answer = msgspec.msgpack.decode(received, type=Response)
                GATEWAY_ERRORS.raise_if_error(answer.error, answer.message)
            if waiting.cancelled_caught:
                log.info("blob_not_copied", digest=digest, reason="the node did not respond in time")
        except failures as error:
            # Once the image is complete, the copy is retried, or the push is rejected with the reason.
            log.info("blob_not_copied", digest=digest, reason=str(error))
        finally:
            await self._disconnect()

    async def _disconnect(self) -> None:
        connection, self._connection, self._stream = self._connection, None, None
        if connection is not None:
            with trio.move_on_after(_STOP_TIMEOUT_S) as scope:
                scope.shield = True
                await connection.__aexit__(None, None, None)


@asynccontextmanager
async def _run_concurrently_with_block(task: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Run `task` concurrently with the block.

    A BlobError or OSError in the block cancels the task, and is re-raised without an exception group.
    """
    problem = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(task)
        try:
            yield
        except (BlobError, OSError) as error:
            problem = error
            nursery.cancel_scope.cancel()
    if problem is not None:
        raise problem


async def write_in_blocks(write: Callable[[Bytes], Awaitable[None]], pieces: AsyncIterator[Bytes]) -> None:
    """Pass the data from `pieces` to `write` in blocks of about 1 MiB. Errors from either are propagated."""
    buffer = bytearray()
    async for piece in pieces:
        if not buffer and len(piece) >= CHUNK_BYTES:
            await write(piece)
            continue
        buffer += piece
        if len(buffer) >= CHUNK_BYTES:
            await write(buffer)
            buffer = bytearray()
    if buffer:
        await write(buffer)


async def write_chunks_to_upload(upload: Upload, pieces: AsyncIterator[Bytes]) -> None:
    """Append the chunks from `pieces` to `upload`. Raises BlobError, OSError, or any error from the iterator."""

    def writing(data: Bytes) -> Steps[None]:
        yield from ()
        upload.write(data)

    if isinstance(pieces, BulkChunks):
        await pieces.drain_into(writing)
    else:
        await write_in_blocks(lambda data: run_transfer_in_threads(writing(data)), pieces)


async def receive_forwarded_blob(blobs: BlobStore, stream: PeerStream) -> None:
    """Store a blob that another node forwards during an upload, and respond with the result."""
    try:
        upload = await trio.to_thread.run_sync(blobs.begin)
        try:
            digest = await run_transfer_in_threads(_write_and_split_off_digest(upload, stream))
            await trio.to_thread.run_sync(upload.commit, digest)
        finally:
            await upload.discard()
    except (BlobError, OSError) as error:
        answer = Response(error=GatewayError.code, message=str(error))
    except PeerError:
        return  # The upload was aborted.
    else:
        answer = Response()
    with suppress(PeerError):
        await stream.send(msgspec.msgpack.encode(answer))


def _write_and_split_off_digest(upload: Upload, stream: PeerStream) -> Steps[str]:
    """Write the stream's data to `upload`, and return the trailing digest."""
    last = b""
    while piece := (yield from stream.receiving()):
        if len(piece) < DIGEST_BYTES:
            piece, last = last + piece, b""
        view = memoryview(piece)
        upload.write(last, view[:-DIGEST_BYTES])
        last = bytes(view[-DIGEST_BYTES:])
    return last.decode("ascii", "replace")
