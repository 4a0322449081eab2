"""A minimal HTTP/1.1 client with a connection pool, for talking to the Docker engine.

Starting a container takes several requests. A general HTTP library would use over twice the CPU for each, and more with
every followed log, because it scans all its connections on each request.
"""

import time
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping

import h11

from runtime.engine.docker_api.chunked_body import ChunkedBodyReader
from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream

MAX_IDLE_CONNECTIONS, MAX_IDLE_S = 16, 30.0
_READ_BYTES = 64 * 1024
_MAX_HEAD_BYTES = 100 * 1024

Content = bytes | AsyncIterator[bytes]


class EngineResponse:
    """An HTTP response whose status and headers have arrived, but whose body may be unread.

    The caller must either call `read`, which fills `body`, or call `aclose` when done. Reading raises BrokenConnection.
    """

    def __init__(
        self,
        head: h11.Response | h11.InformationalResponse,
        exchange: _HttpExchange,
        release: Callable[[_HttpExchange], Awaitable[None]],
    ) -> None:
        self._headers = dict(reversed(list(head.headers)))
        self._exchange = exchange
        self._release = release
        self._is_closed = False
        self.status = head.status_code
        self.body = b""

    def header(self, name: str) -> str:
        """Return the value of a header, or "" if it is missing."""
        return self._headers.get(name.lower().encode(), b"").decode("latin-1")

    def chunks(self, *, raw: bool = False) -> AsyncIterator[bytes]:
        """Return an iterator over the body's chunks as they arrive. Can be called only once.

        `raw` selects a faster parser for bodies with many small chunks; see `chunked_body`. The connection then cannot
        be reused.
        """
        if raw and self.header("Transfer-Encoding") == "chunked":
            return ChunkedBodyReader(self._exchange.detach_raw_stream())
        return self._exchange

    async def read(self) -> None:
        """Read the whole body, and close the response."""
        try:
            self.body = b"".join([chunk async for chunk in self._exchange])
        finally:
            await self.aclose()

    async def aclose(self) -> None:
        """Return the connection to the pool, or close it if the body was not read to its end."""
        if not self._is_closed:
            self._is_closed = True
            await self._release(self._exchange)

    def take_stream(self) -> NetworkStream:
        """Return the raw connection after a 101 (Switching Protocols) response. Can be called only once."""
        return self._exchange.detach_raw_stream()


class _HttpExchange(AsyncIterator[bytes]):
    """One request and its response. Iterates over the response's body. Methods raise BrokenConnection."""

    def __init__(self, stream: NetworkStream, timeout_s: float | None, *, keep: bool) -> None:
        self.stream = stream
        self._timeout_s = timeout_s
        self._keep = keep
        self._http = h11.Connection(h11.CLIENT, _MAX_HEAD_BYTES)

    async def send(self, method: str, target: str, headers: Mapping[str, str], content: Content | None) -> None:
        try:
            head = self._encode(h11.Request(method=method, target=target, headers=list(headers.items())))
        except h11.LocalProtocolError as error:
            raise BrokenConnection(str(error)) from error
        if content is None or isinstance(content, bytes):
            body = self._encode(h11.Data(content)) if content else b""
            await self._try_write(head + body + self._encode(h11.EndOfMessage()))
            return
        try:
            if not await self._try_write(head):
                return
            async for piece in content:
                # An empty chunk would end the body.
                if piece and not await self._try_write(self._encode(h11.Data(piece))):
                    return
            await self._try_write(self._encode(h11.EndOfMessage()))
        finally:
            if isinstance(content, AsyncGenerator):
                await content.aclose()

    def _encode(self, event: h11.Event) -> bytes:
        return self._http.send(event) or b""

    async def _try_write(self, data: bytes) -> bool:
        try:
            await self.stream.write(data)
        except BrokenConnection:
            # An engine that rejects a request closes the connection without reading the rest. Its response says why.
            self._keep = False
            return False
        return True

    async def receive_head(self) -> h11.Response | h11.InformationalResponse:
        while True:
            event = await self._receive()
            if isinstance(event, h11.Response):
                return event
            if isinstance(event, h11.InformationalResponse) and event.status_code == 101:
                return event

    async def __anext__(self) -> bytes:
        while self._http.their_state in (h11.SEND_BODY, h11.ERROR):
            if isinstance(event := await self._receive(), h11.Data):
                return bytes(event.data)
        raise StopAsyncIteration

    async def _receive(self) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                data = await self.stream.read(_READ_BYTES, self._timeout_s)
                if not data and self._http.their_state is h11.SEND_RESPONSE:
                    raise BrokenConnection("the connection was closed before the response")
                self._http.receive_data(data)
        except h11.RemoteProtocolError as error:
            raise BrokenConnection(str(error)) from error
        return event

    def detach_raw_stream(self) -> NetworkStream:
        """Return the raw connection, positioned at the first byte after the response's headers."""
        self.stream.unread(self._http.trailing_data[0])
        return self.stream

    @property
    def leaves_connection_usable(self) -> bool:
        http = self._http
        return self._keep and http.our_state is http.their_state is h11.DONE and http.trailing_data == (b"", False)


class ConnectionPool:
    """A pool of connections to one engine.

    The number of open connections is unlimited, because each followed log, event stream and exec holds one.
    """

    def __init__(
        self, connect: Callable[[], Awaitable[NetworkStream]], now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._connect = connect
        self._now_s = now_s
        self._busy: set[NetworkStream] = set()
        # Pairs of the time when a connection became idle and the connection, oldest first.
        self._idle: deque[tuple[float, NetworkStream]] = deque()

    async def send(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        content: Content | None = None,
        *,
        timeout_s: float | None = None,
        own_connection: bool = False,
    ) -> EngineResponse:
        """Send a request and return its response unread. Raises BrokenConnection, and any error from `content`.

        Args:
            timeout_s: the longest pause between two reads.
            own_connection: use a new connection, and close it afterwards.
        """
        stream = (None if own_connection else await self._take_idle_connection()) or await self._connect()
        self._busy.add(stream)
        exchange = _HttpExchange(stream, timeout_s, keep=not own_connection)
        try:
            await exchange.send(method, target, headers, content)
            return EngineResponse(await exchange.receive_head(), exchange, self._release_connection)
        except BaseException:
            await self._release_connection(exchange)
            raise

    async def _take_idle_connection(self) -> NetworkStream | None:
        while self._idle and self._now_s() - self._idle[0][0] > MAX_IDLE_S:
            await self._idle.popleft()[1].aclose()
        while self._idle:
            _, stream = self._idle.pop()
            if not stream.is_readable:
                return stream
            # The engine has closed it.
            await stream.aclose()
        return None

    async def _release_connection(self, exchange: _HttpExchange) -> None:
        stream = exchange.stream
        if stream not in self._busy:
            return  # `aclose` has closed it.
        self._busy.remove(stream)
        if exchange.leaves_connection_usable and len(self._idle) < MAX_IDLE_CONNECTIONS:
            self._idle.append((self._now_s(), stream))
        else:
            await stream.aclose()

    async def aclose(self) -> None:
        """Close all connections, including those of responses that are still open."""
        streams = [*self._busy, *(stream for _, stream in self._idle)]
        self._busy.clear()
        self._idle.clear()
        for stream in streams:
            await stream.aclose()
