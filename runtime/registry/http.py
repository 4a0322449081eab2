"""A small h11-based HTTP/1.1 server for the image registry, built for large request and response bodies.

It keeps only one chunk of a body in memory at a time.
"""

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import BinaryIO
from urllib.parse import parse_qsl, unquote, urlsplit

import h11
import structlog
import trio

from runtime.bulk_transfer import (
    BulkChunks,
    SocketWait,
    Steps,
    run_transfer_in_event_loop,
    run_transfer_in_threads,
)
from runtime.engine.docker_api.chunked_body import ChunkError
from runtime.registry.blob_readers import CHUNK_BYTES, LocalFileChunks
from runtime.registry.chunked_body import ChunkedBuffer
from runtime.registry.messages import Bytes, RegistryRequest, RegistryResponse, error_response

log = structlog.get_logger()

_HEAD_END = b"\r\n\r\n"
_BAD_REQUEST = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
"""The response to non-HTTP input. Engines that store images in containerd try TLS first, and then fall back to HTTP."""
GATHER_BYTES, GATHER_S = 512 * 1024, 0.025
"""How much of a large body to accumulate per read, and how long to wait for it. An engine sends only 32 KiB at a time
while it compresses a layer.
"""
IDLE_S = 300.0
"""Idle timeout for a client that sends or accepts no data."""
_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError, h11.ProtocolError, trio.TooSlowError)

Handler = Callable[[RegistryRequest], Awaitable[RegistryResponse]]


class _Connection:
    """One client connection. h11 parses everything except chunked bodies, where it would use a third of the time."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._last, self._held = b"", b""
        self._in_end = False
        self.http = h11.Connection(h11.SERVER)

    async def receive(self) -> h11.Event | type[h11.PAUSED]:
        """Return the next h11 event from the client."""
        while True:
            event = self.http.next_event()
            if event is not h11.NEED_DATA:
                return event  # type: ignore[return-value]
            self._feed_parser(await self.read())

    async def read(self) -> bytes:
        """Return the next data that has not been passed to h11, or b"" at EOF."""
        if self._held:
            data, self._held = self._held, b""
            return data
        await self.send_continue()
        with trio.fail_after(IDLE_S):
            return bytes(await self._stream.receive_some(GATHER_BYTES))

    def read_into_steps(self, room: memoryview, *, in_large_body: bool) -> Steps[int]:
        """Read data that has not been passed to h11 into `room`. Return its length, or 0 at EOF."""
        while not self._held:
            yield SocketWait(
                self._stream.socket,
                wanted_bytes=GATHER_BYTES if in_large_body else 1,
                gather_s=GATHER_S,
                idle_s=IDLE_S,
            )
            try:
                return os.readv(self._stream.socket.fileno(), [room])
            except BlockingIOError:
                continue
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error
        length = min(len(self._held), len(room))
        room[:length], self._held = self._held[:length], self._held[length:]
        return length

    async def send_continue(self) -> None:
        """Send `100 Continue` if the client is waiting for it."""
        if self.http.they_are_waiting_for_100_continue and not self._held:
            await self.send(h11.InformationalResponse(status_code=100, headers=[]))

    def _feed_parser(self, data: bytes) -> None:
        """Pass `data` to h11, holding back anything that follows the headers or the end of a request."""
        if data and (self.http.their_state is h11.IDLE or self._in_end):
            seen = self._last + data
            end = seen.find(_HEAD_END)
            if end >= 0:
                head_bytes = end + len(_HEAD_END) - len(self._last)
                data, self._held, self._last = data[:head_bytes], data[head_bytes:] + self._held, b""
                self._in_end = False
            else:
                self._last = seen[1 - len(_HEAD_END) :]
        self.http.receive_data(data)

    def resume_after_chunked_body(self, rest: bytes) -> None:
        """Resume h11 parsing after a chunked body that bypassed it. `rest` starts with the terminating chunk."""
        self._in_end = True
        self._feed_parser(rest)

    async def send_bad_request(self) -> None:
        """Respond with status 400 to input that is not HTTP."""
        await self._stream.send_all(_BAD_REQUEST)

    async def send(self, event: h11.Event) -> None:
        data = self.http.send(event)
        if data:
            with trio.fail_after(IDLE_S):
                await self._stream.send_all(data)

    def sending(self, data: Bytes) -> Steps[None]:
        """Send body data. Runs in a worker thread."""
        for part in self.http.send_with_data_passthrough(h11.Data(data=data)) or ():  # type: ignore[arg-type]
            rest = memoryview(part)
            while rest:
                try:
                    rest = rest[os.write(self._stream.socket.fileno(), rest) :]
                except BlockingIOError:
                    yield SocketWait(self._stream.socket, writable=True, idle_s=IDLE_S)
                except OSError as error:
                    raise trio.BrokenResourceError(str(error)) from error

    async def send_file(self, file: BinaryIO) -> None:
        """Send the rest of a file as body data, using `sendfile`."""
        position, end = file.tell(), os.fstat(file.fileno()).st_size
        self.http.send_with_data_passthrough(h11.Data(data=range(position, end)))  # type: ignore[arg-type]
        await run_transfer_in_threads(self._sending_file(file, position, end))

    def _sending_file(self, file: BinaryIO, position: int, end: int) -> Steps[None]:
        connection = self._stream.socket
        while position < end:
            yield SocketWait(connection, writable=True, idle_s=IDLE_S)
            try:
                sent = os.sendfile(connection.fileno(), file.fileno(), position, end - position)
            except BlockingIOError:
                continue
            except OSError as error:
                raise trio.BrokenResourceError from error
            if not sent:
                raise trio.BrokenResourceError("the file was truncated")
            position += sent


class _RequestBody(BulkChunks[Bytes]):
    """Iterates over a request body in blocks. Each block is valid only until the next is requested.

    With chunked encoding, every block except the last has CHUNK_BYTES bytes. Raises BodyBroken if the body ends
    prematurely.
    """

    def __init__(self, connection: _Connection, *, chunked: bool) -> None:
        self._connection = connection
        self._chunks = ChunkedBuffer(CHUNK_BYTES, GATHER_BYTES) if chunked else None
        self._received = 0

    async def __anext__(self) -> Bytes:
        if self._connection.http.their_state is not h11.SEND_BODY:
            raise StopAsyncIteration
        try:
            if self._chunks is not None:
                await self._connection.send_continue()
                if piece := await run_transfer_in_event_loop(self._decode_steps(self._chunks)):
                    return piece
                self._connection.resume_after_chunked_body(self._chunks.trailing_bytes)
                self._chunks = None
            event = await self._connection.receive()
        except (*_BROKEN, ChunkError) as error:
            raise BodyBroken(f"the request's body was interrupted: {error}") from error
        if isinstance(event, h11.Data):
            return bytes(event.data)
        raise StopAsyncIteration

    async def drain_into(self, take: Callable[[Bytes], Steps[None]]) -> None:
        """Pass each remaining block to `take`; see `BulkChunks`."""
        try:
            if self._chunks is not None and not self._chunks.ended:
                await self._connection.send_continue()
                await run_transfer_in_threads(self._stream_steps(self._chunks, take))
            async for piece in self:
                await run_transfer_in_threads(take(piece))
        except (*_BROKEN, ChunkError) as error:
            raise BodyBroken(f"the request's body was interrupted: {error}") from error

    def _stream_steps(self, chunks: ChunkedBuffer, take: Callable[[Bytes], Steps[None]]) -> Steps[None]:
        while piece := (yield from self._decode_steps(chunks)):
            yield from take(piece)

    def _decode_steps(self, chunks: ChunkedBuffer) -> Steps[memoryview]:
        """Return the next decoded block of a chunked body, or an empty block at its end."""
        while not (piece := chunks.take_decoded_block()) and not chunks.ended:
            count = yield from self._connection.read_into_steps(
                chunks.free_space, in_large_body=self._received >= CHUNK_BYTES
            )
            if not count:
                raise BodyBroken("the request's body was interrupted")
            self._received += count
            chunks.add(count)
        return piece


class BodyBroken(OSError):
    """The client disconnected in the middle of a request body."""


async def serve_connection(stream: trio.SocketStream, handler: Handler) -> None:
    """Serve a connection's requests sequentially, until it is closed."""
    async with stream:
        try:
            await _serve_requests(_Connection(stream), handler)
        except _BROKEN:
            return
        except Exception as error:
            # The client detects the incomplete body from its length. Other connections are unaffected.
            log.warning("registry_answer_broke_off", reason=str(error) or repr(error))


async def _serve_requests(connection: _Connection, handler: Handler) -> None:
    while True:
        try:
            request = await connection.receive()
        except h11.RemoteProtocolError:
            await connection.send_bad_request()
            return
        if not isinstance(request, h11.Request):
            return
        incoming = _RequestBody(connection, chunked=(b"transfer-encoding", b"chunked") in request.headers)
        await _send_response(
            connection, await _call_handler(handler, _parse_request(request, incoming)), request.method == b"HEAD"
        )
        async for _ in incoming:
            continue
        if connection.http.our_state is not h11.DONE:
            return
        connection.http.start_next_cycle()


def _parse_request(request: h11.Request, body: AsyncIterator[Bytes]) -> RegistryRequest:
    target = urlsplit(request.target.decode("ascii", "replace"))
    return RegistryRequest(
        method=request.method.decode("ascii"),
        path=unquote(target.path),
        query=dict(parse_qsl(target.query, keep_blank_values=True)),
        headers={name.decode("latin1"): value.decode("latin1") for name, value in request.headers},
        body=body,
    )


async def _call_handler(handler: Handler, request: RegistryRequest) -> RegistryResponse:
    try:
        return await handler(request)
    except Exception:
        # Any error fails only this request, and the client gets a status instead of a closed connection.
        log.exception("registry_failed", method=request.method, path=request.path)
        return error_response(500, "UNKNOWN", "the registry failed; the daemon's log has the reason")


async def _send_response(connection: _Connection, answer: RegistryResponse, is_head: bool) -> None:
    if isinstance(answer.body, bytes):
        await connection.send(_build_response_head(answer))
        if answer.body and not is_head:
            await connection.send(h11.Data(data=answer.body))
    else:
        async with AsyncExitStack() as stack:
            try:
                pieces = await stack.enter_async_context(answer.body)
            except Exception as error:
                # The body comes from a disk or another node, each with its own errors. No status has been sent yet.
                log.warning("registry_body_unavailable", reason=str(error))
                await _send_response(connection, error_response(503, "UNAVAILABLE", str(error)), is_head)
                return
            await connection.send(_build_response_head(answer))
            if isinstance(pieces, LocalFileChunks):
                await connection.send_file(pieces.file)
            elif isinstance(pieces, BulkChunks):
                await pieces.drain_into(connection.sending)
            else:
                async for piece in pieces:
                    await connection.send(h11.Data(data=piece))
    await connection.send(h11.EndOfMessage())


def _build_response_head(answer: RegistryResponse) -> h11.Response:
    headers = [(name.encode("latin1"), value.encode("latin1")) for name, value in answer.headers.items()]
    return h11.Response(status_code=answer.status, headers=headers)
