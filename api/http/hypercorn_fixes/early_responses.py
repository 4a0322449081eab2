"""An HTTP/1.1 protocol handler that can send a response before the request's body has been read.

If a body was not read, hypercorn 0.18 closes the connection with a reset, so that the client may lose the response.
Here the rest of the body is read and discarded, within limits, so that the connection can be used again.

HTTP/2 without TLS is not supported.
"""

from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlsplit

import h11
from hypercorn.config import Config
from hypercorn.events import Closed, Event, RawData, Updated
from hypercorn.protocol.events import Body, EndBody, Response, StreamClosed
from hypercorn.protocol.events import Event as StreamEvent
from hypercorn.protocol.h11 import STREAM_ID, H11Protocol, H11WSConnection
from hypercorn.protocol.ws_stream import WSStream
from hypercorn.trio.task_group import TaskGroup
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import AppWrapper, ConnectionState, H11SendableEvent

from api.http.errors import make_error_for_status
from api.http.responses import JSON, encode_error

MAX_DRAINED_BYTES = 256 * 1024 * 1024
BodyLimit = Callable[[str, str], int | None]
SEND_RAW = "hivemind.send_raw"
"""The key under which the ASGI scope's state exposes `EarlyResponseProtocol._send_raw`."""


class EarlyResponseProtocol(H11Protocol):
    """The HTTP/1.1 state machine of one connection.

    Args:
        body_limit_bytes: returns the limit for a method and a path, or None for no limit. A client that sends
            ``Expect: 100-continue`` gets no 100 response for a larger body.
        draining: called when the connection begins to discard the rest of a body.
    """

    def __init__(
        self,
        app: AppWrapper,
        config: Config,
        context: WorkerContext,
        task_group: TaskGroup,
        *,
        ssl: bool,
        client: tuple[str, int] | None,
        server: tuple[str, int] | None,
        send: Callable[[Event], Awaitable[None]],
        body_limit_bytes: BodyLimit,
        draining: Callable[[], None],
    ) -> None:
        state = ConnectionState({SEND_RAW: self._send_raw})
        super().__init__(app, config, context, task_group, state, ssl, client, server, send)
        self._body_limit_bytes = body_limit_bytes
        self._on_draining = draining
        self._drained_bytes: int | None = None
        self._withhold_continue = False
        self._closed = False
        self._held_head = b""
        self._websocket: WSStream | None = None

    async def handle(self, event: Event) -> None:
        if isinstance(event, RawData):
            if self._closed:
                return
            self.connection.receive_data(event.data)
            await self._handle_events()
        elif isinstance(event, Closed):
            self._closed = True
            # Wake a pipelined request that waits for a response which can no longer be completed.
            await self.can_read.set()
            await self._close_stream()

    def break_reference_cycles(self) -> None:
        """Break the reference cycles of a connection that has ended."""
        self.connection_state.clear()
        stream, self.stream, self._websocket = self.stream or self._websocket, None, None
        # wsproto's parser holds a generator that refers back to it. A refused WebSocket has no `connection`.
        if isinstance(stream, WSStream) and hasattr(stream, "connection"):
            stream.connection._proto._parse_more.close()

    async def _send_raw(self, data: bytes) -> None:
        """Write complete, encoded frames to the connection of an accepted WebSocket.

        Bypassing wsproto saves CPU time. wsproto's own frames (pong, close) cannot interleave with such a write.
        """
        if not self._closed:
            await self.send(RawData(data))

    async def reject_request_and_close(self, status_code: int) -> None:
        """Respond to a malformed or incomplete request with an error, and close the connection."""
        if self.stream is None and self.connection.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            await self._send_error_response(status_code)
        await self.send(Closed())

    async def _send_h11_event(self, event: H11SendableEvent) -> None:
        """Send an h11 event, buffering the headers of a response with Content-Length until its body is sent.

        A small response thus takes one write and one packet.
        """
        try:
            data = self._held_head + (self.connection.send(event) or b"")
        except h11.LocalProtocolError:
            if self.connection.their_state != h11.ERROR:
                raise
            return
        self._held_head = b""
        if isinstance(event, h11.Response) and any(name == b"content-length" for name, _ in event.headers):
            self._held_head = data
        elif data:
            await self.send(RawData(data))

    async def stream_send(self, event: StreamEvent) -> None:
        refused_upgrade = isinstance(self.connection, H11WSConnection)
        if isinstance(event, Response) and event.status_code >= 200 and (self._withhold_continue or refused_upgrade):
            # Close the connection, because the next bytes are ambiguous: without a 100 response the client may or may
            # not send its body, and after a refused upgrade it may still send WebSocket frames.
            headers = [*event.headers, (b"connection", b"close")]
            event = Response(stream_id=event.stream_id, headers=headers, status_code=event.status_code)
        await super().stream_send(event)

    async def _handle_events(self) -> None:
        while not self._closed:
            await self._maybe_send_100_continue()
            try:
                event = self.connection.next_event()
            except h11.RemoteProtocolError as error:
                await self.reject_request_and_close(error.error_status_hint)
                return
            if isinstance(event, h11.Request):
                await self.send(Updated(idle=False))
                if not event.target.startswith((b"/", b"http://", b"https://", b"*")):
                    await self.reject_request_and_close(400)
                    return
                await self._begin_request(event)
            elif event is h11.PAUSED:
                await self.can_read.clear()
                await self.can_read.wait()
            elif isinstance(event, h11.ConnectionClosed) or event is h11.NEED_DATA:
                return
            elif isinstance(event, h11.Data | h11.EndOfMessage) and self._drained_bytes is not None:
                if not await self._discard_body_chunk(event):
                    return
            elif self.stream is None:
                return
            elif isinstance(event, h11.Data):
                await self.stream.handle(Body(stream_id=STREAM_ID, data=bytes(event.data)))
            elif isinstance(event, h11.EndOfMessage):
                await self.stream.handle(EndBody(stream_id=STREAM_ID))
            else:
                await self.stream.handle(event)  # type: ignore[arg-type]  # a WebSocket's bytes

    async def _maybe_send_100_continue(self) -> None:
        if self.connection.they_are_waiting_for_100_continue and not self._withhold_continue:
            headers = self.config.response_headers("h11")
            await self._send_h11_event(h11.InformationalResponse(status_code=100, headers=headers))

    async def _begin_request(self, request: h11.Request) -> None:
        self._withhold_continue = self.connection.they_are_waiting_for_100_continue and self._is_body_too_large(request)
        await self._create_stream(request)

    def _is_body_too_large(self, request: h11.Request) -> bool:
        length = next((value for name, value in request.headers if name == b"content-length"), b"0")
        limit = self._body_limit_bytes(request.method.decode(), urlsplit(request.target.decode(errors="replace")).path)
        return limit is not None and int(length) > limit

    async def _discard_body_chunk(self, event: h11.Data | h11.EndOfMessage) -> bool:
        """Discard one chunk of an unread body. Returns whether the connection stays open."""
        if isinstance(event, h11.Data):
            self._drained_bytes = (self._drained_bytes or 0) + len(event.data)
            if self._drained_bytes <= MAX_DRAINED_BYTES:
                return True
            await self.send(Closed())
            return False
        self._drained_bytes = None
        await self._reuse_or_close_connection()
        return not self._closed

    async def _maybe_recycle(self) -> None:
        """Drain the rest of the request's body after the response, or prepare for the next request."""
        connection = self.connection
        if (
            not isinstance(connection, H11WSConnection)
            and connection.our_state in (h11.DONE, h11.MUST_CLOSE)
            and connection.their_state is h11.SEND_BODY
            and not self._withhold_continue
            and not self._closed
        ):
            # Set this first, because more of the body may arrive while the stream is being closed.
            self._drained_bytes = 0
            self._on_draining()
            await self._close_stream()
        else:
            await self._close_stream()
            await self._reuse_or_close_connection()

    async def _reuse_or_close_connection(self) -> None:
        connection: Any = self.connection
        if (
            not self._closed
            and not self.context.terminated.is_set()
            and connection.our_state is h11.DONE
            and connection.their_state is h11.DONE
        ):
            connection.start_next_cycle()
            self._withhold_continue = False
            await self.send(Updated(idle=True))
        else:
            await self.send(Closed())
        await self.can_read.set()

    async def _close_stream(self) -> None:
        if self.stream is not None:
            stream, self.stream = self.stream, None
            if isinstance(stream, WSStream):
                self._websocket = stream
            await stream.handle(StreamClosed(stream_id=STREAM_ID))

    async def _send_error_response(self, status_code: int) -> None:
        body = encode_error(make_error_for_status(status_code))
        headers = [
            (b"content-type", JSON.encode()),
            (b"content-length", str(len(body)).encode()),
            (b"connection", b"close"),
            *self.config.response_headers("h11"),
        ]
        await self._send_h11_event(h11.Response(status_code=make_error_for_status(status_code).status, headers=headers))
        await self._send_h11_event(h11.Data(data=body))
        await self._send_h11_event(h11.EndOfMessage())
