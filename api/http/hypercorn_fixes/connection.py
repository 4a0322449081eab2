"""An HTTP server connection with a deadline on every operation.

hypercorn 0.18 shields its sends without a time limit, so a client that stops reading blocks the shutdown forever. It
starts no idle timer after a request (see early_responses.py). It also keeps waiting for a request's headers as long as
an occasional byte arrives. Here, sending, receiving headers and being idle all have deadlines, and `abort` ends
everything immediately.
"""

import math
import socket
import ssl
from collections.abc import Awaitable, Callable

import trio
from hypercorn.config import Config
from hypercorn.events import Closed, Event, RawData, Updated
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import AppWrapper
from hypercorn.utils import parse_socket_addr
from msgspec import Struct

from api.http.hypercorn_fixes.app_task import AppTasks
from api.http.hypercorn_fixes.early_responses import BodyLimit, EarlyResponseProtocol
from runtime.network.send_queue import widen_send_queue

RECEIVE_BYTES = 64 * 1024
SEND_BYTES = 64 * 1024
LINGER_S = 1.0
BULK_BYTES = 1 << 20
"""A connection gets a longer kernel send queue after sending this many bytes.

Most connections send less, and so use little kernel memory.
"""

_TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS connection (RFC 8446, section 5.1). No HTTP request begins with it."""

Stream = trio.SocketStream | trio.SSLStream[trio.SocketStream]


class TlsSettings(Struct, frozen=True, kw_only=True):
    """The TLS settings of a listening port.

    Attributes:
        context: returns the SSL context for each new connection, so that certificates can change. It may wait for the
            first certificate.
        also_plain: whether the port also accepts clients that do not use TLS.
    """

    context: Callable[[], Awaitable[ssl.SSLContext]]
    also_plain: bool


class ConnectionLimits(Struct, frozen=True, kw_only=True):
    """Timeouts and size limits for a connection. Times are in seconds.

    Attributes:
        idle_timeout_s: how long a persistent connection may be idle between requests.
        head_timeout_s: how long a request's headers may take to arrive, from the connection's start or from their first
            byte.
        drain_timeout_s: how long discarding the rest of an unread body may take.
        send_timeout_s: how long a client may take to accept 64 KiB of a response.
        body_limit_bytes: a function that returns the maximum body size for a method and path, or None for no limit.
    """

    idle_timeout_s: float
    head_timeout_s: float
    drain_timeout_s: float
    send_timeout_s: float
    body_limit_bytes: BodyLimit


class Connection:
    """Serves one client connection; `run` returns when it is closed."""

    def __init__(
        self,
        app: AppWrapper,
        config: Config,
        context: WorkerContext,
        limits: ConnectionLimits,
        stream: trio.SocketStream,
        tls: TlsSettings | None,
    ) -> None:
        self._app = app
        self._config = config
        self._context = context
        self._limits = limits
        self._stream: Stream = stream
        self._socket = stream.socket
        self._tls = tls
        self._opening = trio.CancelScope()
        self._send_lock = trio.Lock()
        self._receiving = trio.CancelScope()
        self._sent_bytes = 0
        self._idle = True
        self._in_head = False
        self._closing = False
        self._protocol: EarlyResponseProtocol | None = None

    async def run(self) -> None:
        try:
            await self._serve_connection()
        except OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError:
            return
        finally:
            self._socket.close()
            # Break reference cycles, so that the connection and its last request are freed immediately.
            if self._protocol is not None:
                self._protocol.break_reference_cycles()
                self._protocol = None

    async def _negotiate_tls(self, tls: TlsSettings) -> None:
        """Perform the TLS handshake, unless the client starts with plain HTTP and the port allows that."""
        if tls.also_plain and await self._socket.recv(1, socket.MSG_PEEK) != _TLS_HANDSHAKE:
            return
        assert isinstance(self._stream, trio.SocketStream)
        self._stream = trio.SSLStream(self._stream, await tls.context(), server_side=True, https_compatible=True)
        await self._stream.do_handshake()

    async def _serve_connection(self) -> None:
        if self._tls is not None:
            self._opening.deadline = trio.current_time() + self._limits.head_timeout_s
            with self._opening:
                await self._negotiate_tls(self._tls)
            if self._opening.cancel_called:
                return
        # Do this outside the task group, which would wrap the OSError if the client has already reset the connection.
        client = parse_socket_addr(self._socket.family, self._socket.getpeername())
        async with AppTasks() as task_group:
            self._protocol = EarlyResponseProtocol(
                self._app,
                self._config,
                self._context,
                task_group,
                ssl=isinstance(self._stream, trio.SSLStream),
                client=client,
                server=parse_socket_addr(self._socket.family, self._socket.getsockname()),
                send=self._send,
                body_limit_bytes=self._limits.body_limit_bytes,
                draining=self._start_drain_timeout,
            )
            self._set_receive_deadline(self._limits.head_timeout_s)
            await self._read_until_closed(self._protocol)
            # The app has been notified. Tasks that it leaves behind, such as a WebSocket's pings, end after `LINGER_S`.
            nursery = task_group._nursery
            if nursery is not None:
                nursery.cancel_scope.deadline = trio.current_time() + LINGER_S

    @property
    def is_idle(self) -> bool:
        """Whether the connection is waiting for the first byte of a request."""
        return self._idle and not self._in_head

    def finish(self) -> None:
        """Close gracefully for a shutdown: now if the connection is idle, or else after the current response."""
        if self._idle:
            self._opening.cancel()
            self._set_receive_deadline(0)

    def abort(self) -> None:
        """Close the socket at once, which also ends a shielded send."""
        self._socket.close()

    def _set_receive_deadline(self, after_s: float) -> None:
        if not self._closing:
            self._receiving.deadline = trio.current_time() + after_s

    def _start_drain_timeout(self) -> None:
        self._set_receive_deadline(self._limits.drain_timeout_s)

    async def _read_until_closed(self, protocol: EarlyResponseProtocol) -> None:
        with self._receiving:
            while data := await self._receive():
                if self._closing:
                    continue
                if self._idle and not self._in_head:
                    self._in_head = True
                    self._set_receive_deadline(self._limits.head_timeout_s)
                await protocol.handle(RawData(data))
        in_head = self._idle and self._in_head and not self._closing
        if self._receiving.cancelled_caught and in_head and not self._context.terminated.is_set():
            await protocol.reject_request_and_close(408)
        await protocol.handle(Closed())

    async def _receive(self) -> bytes:
        """Return the next bytes from the client, or b"" at the end of the stream."""
        try:
            return bytes(await self._stream.receive_some(RECEIVE_BYTES))
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return b""

    async def _send(self, event: Event) -> None:
        if isinstance(event, RawData):
            await self._send_bytes(event.data)
        elif isinstance(event, Closed):
            await self._close_sending_side()
        elif isinstance(event, Updated):
            self._idle = event.idle
            self._in_head = False
            if not event.idle:
                self._set_receive_deadline(math.inf)
            elif self._context.terminated.is_set():
                self._set_receive_deadline(0)
            else:
                self._set_receive_deadline(self._limits.idle_timeout_s)

    async def _send_bytes(self, data: bytes) -> None:
        if self._sent_bytes < BULK_BYTES <= self._sent_bytes + len(data):
            widen_send_queue(self._socket)
        self._sent_bytes += len(data)
        # Shielded, because half a response would break the connection. Each chunk has its own deadline, so that a large
        # response can reach a slow client that keeps reading.
        with trio.CancelScope(shield=True) as scope:
            async with self._send_lock:
                for start in range(0, len(data), SEND_BYTES):
                    scope.deadline = trio.current_time() + self._limits.send_timeout_s
                    try:
                        await self._stream.send_all(memoryview(data)[start : start + SEND_BYTES])
                    except trio.BrokenResourceError, trio.ClosedResourceError, trio.BusyResourceError, OSError:
                        # The stream is busy only while `_close_sending_side`, which takes no lock, closes it.
                        break
                else:
                    return
        if scope.cancelled_caught:
            self.abort()
        if self._protocol is not None:
            await self._protocol.handle(Closed())

    async def _close_sending_side(self) -> None:
        """Close the sending side.

        `_read_until_closed` continues until the client closes its side, for at most `LINGER_S`.
        """
        if self._closing:
            return
        self._set_receive_deadline(LINGER_S)
        self._closing = True
        if self._protocol is not None:
            await self._protocol.handle(Closed())
        with trio.CancelScope(shield=True, deadline=trio.current_time() + LINGER_S):
            try:
                if isinstance(self._stream, trio.SSLStream):
                    await self._stream.aclose()
                else:
                    await self._stream.send_eof()
            except trio.BrokenResourceError, trio.ClosedResourceError, trio.BusyResourceError, OSError:
                self.abort()
