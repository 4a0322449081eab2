"""A blob that an engine uploads. The second node that will hold it writes it at the same time.

Copying it afterwards would take as long again: an engine compresses all layers of an image at once, so they also end at
about the same time.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any

import msgspec
import structlog
import trio

from runtime.container_access import GatewayError
from runtime.network.bulk import BulkPieces, Steps, limited, transfer
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.responses import GATEWAY_ERRORS, Response
from runtime.registry.blobs import Blobs, Upload
from runtime.registry.digests import BlobError
from runtime.registry.messages import Bytes
from runtime.registry.reading import PEER_IDLE_S, PIECE_BYTES

log = structlog.get_logger()

WRITE_SERVICE = "registry.write"
DIGEST_BYTES = len("sha256:") + 64
"""A blob that another node sends while it arrives ends with its digest, which is known only then."""
_STOP_TIMEOUT_S = 2.0

Connect = Callable[[], AbstractAsyncContextManager[Any]]
"""Opens a stream to `WRITE_SERVICE` of the second node."""


class IncomingBlob:
    """An upload to this node and to a second one. `commit` or `discard` ends it.

    Blobs under a mebibyte are written only here: it costs less to fetch all small ones of an image at its end.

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
        """Append `pieces`. Raises BlobError, OSError, and the errors of `pieces`."""
        if not isinstance(pieces, BulkPieces):
            await write_each(self._append, pieces)
            return
        first = bytearray()
        while len(first) < PIECE_BYTES and (piece := await anext(pieces, b"")):
            first += piece
        if first:
            await self._append(first)
            await pieces.pour(self._appending)

    async def _append(self, data: Bytes) -> None:
        if self._upload.size == 0 and len(data) >= PIECE_BYTES:
            await self._connect()
        await transfer(self._appending(data))

    def _appending(self, data: Bytes) -> Steps[None]:
        self._upload.write(data)
        if self._stream is not None:
            try:
                yield from limited(self._stream.sending(data), PEER_IDLE_S)
            except trio.TooSlowError:
                self._leave_second(f"the node accepted no data for {PEER_IDLE_S:g} s")
            except PeerError as error:
                self._leave_second(str(error))

    def _leave_second(self, reason: str) -> None:
        log.info("blob_not_copied", reason=reason)
        self._stream = None

    async def commit(self, digest: str) -> None:
        """Returns when the blob is stored durably here, and on the second node if that did not fail.

        The second node may take PEER_IDLE_S longer. Raises BlobError, OSError.
        """
        waiting = trio.CancelScope()
        async with _beside(partial(self._commit_second, digest, waiting)):
            await trio.to_thread.run_sync(self._upload.commit, digest)
            waiting.deadline = trio.current_time() + PEER_IDLE_S

    async def discard(self) -> None:
        """Remove what was written, also when cancelled. Does nothing after `commit`."""
        await self._upload.discard()
        await self._disconnect()

    async def _connect(self) -> None:
        if self._second is None:
            return
        connection = self._second()
        try:
            self._stream = await connection.__aenter__()
        except PeerError as error:
            log.info("blob_not_copied", reason=str(error))
        else:
            self._connection = connection

    async def _commit_second(self, digest: str, waiting: trio.CancelScope) -> None:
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
                GATEWAY_ERRORS.check(answer.error, answer.message)
            if waiting.cancelled_caught:
                log.info("blob_not_copied", digest=digest, reason="the node did not respond in time")
        except failures as error:
            # The image is copied again when it is complete, or refused with the reason.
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
async def _beside(task: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Run `task` at the same time as the block. An error of the block cancels it, and is raised as it is."""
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


async def write_each(write: Callable[[Bytes], Awaitable[None]], pieces: AsyncIterator[Bytes]) -> None:
    """Pass `pieces` on, about a mebibyte at a time. Raises the errors of both."""
    buffer = bytearray()
    async for piece in pieces:
        if not buffer and len(piece) >= PIECE_BYTES:
            await write(piece)
            continue
        buffer += piece
        if len(buffer) >= PIECE_BYTES:
            await write(buffer)
            buffer = bytearray()
    if buffer:
        await write(buffer)


async def write_all(upload: Upload, pieces: AsyncIterator[Bytes]) -> None:
    """Append `pieces` to `upload`. Raises BlobError, OSError, and the errors of `pieces`."""

    def writing(data: Bytes) -> Steps[None]:
        yield from ()
        upload.write(data)

    if isinstance(pieces, BulkPieces):
        await pieces.pour(writing)
    else:
        await write_each(lambda data: transfer(writing(data)), pieces)


async def receive_copy(blobs: Blobs, stream: PeerStream) -> None:
    """Store the blob that another node receives and sends on, and answer whether it is stored."""
    try:
        upload = await trio.to_thread.run_sync(blobs.begin)
        try:
            digest = await transfer(_writing_all_but_digest(upload, stream))
            await trio.to_thread.run_sync(upload.commit, digest)
        finally:
            await upload.discard()
    except (BlobError, OSError) as error:
        answer = Response(error=GatewayError.code, message=str(error))
    except PeerError:
        return  # The upload was given up.
    else:
        answer = Response()
    with suppress(PeerError):
        await stream.send(msgspec.msgpack.encode(answer))


def _writing_all_but_digest(upload: Upload, stream: PeerStream) -> Steps[str]:
    """Write what arrives, and return the digest at its end."""
    last = b""
    while piece := (yield from stream.receiving()):
        if len(piece) < DIGEST_BYTES:
            piece, last = last + piece, b""
        view = memoryview(piece)
        upload.write(last, view[:-DIGEST_BYTES])
        last = bytes(view[-DIGEST_BYTES:])
    return last.decode("ascii", "replace")
