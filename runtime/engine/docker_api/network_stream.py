"""A raw byte stream to the Docker engine, over a Unix socket, TCP or TLS."""

import select
import ssl
from functools import cached_property
from typing import NamedTuple

import anyio
from anyio.abc import ByteStream, SocketAttribute
from anyio.streams.tls import TLSStream

CONNECT_TIMEOUT_S = 5.0
_STREAM_ERRORS = (anyio.BrokenResourceError, anyio.ClosedResourceError, OSError)


class BrokenConnection(Exception):
    """The connection could not be opened, or cannot be used any more. The message gives the reason."""


class TcpAddress(NamedTuple):
    """The TCP address of an engine. `ssl_context` is None if it does not use TLS."""

    host: str
    port: int
    ssl_context: ssl.SSLContext | None = None


class NetworkStream:
    """One connection to the engine. One task may read while another writes. Methods raise BrokenConnection."""

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream
        self._unread = b""

    async def read(self, max_bytes: int, timeout_s: float | None = None) -> bytes:
        """Return up to `max_bytes`, or empty bytes at the end of the stream."""
        if self._unread:
            data, self._unread = self._unread[:max_bytes], self._unread[max_bytes:]
            return data
        try:
            with anyio.move_on_after(timeout_s):
                return await self._stream.receive(max_bytes)
        except anyio.EndOfStream:
            return b""
        except _STREAM_ERRORS as error:
            raise BrokenConnection(_describe_stream_error(error)) from error
        raise BrokenConnection(f"nothing arrived for {timeout_s:g} s")

    def unread(self, data: bytes) -> None:
        """Put back bytes that were read, for the next `read`."""
        self._unread = data + self._unread

    async def write(self, data: bytes) -> None:
        if not data:
            return
        try:
            await self._stream.send(data)
        except _STREAM_ERRORS as error:
            raise BrokenConnection(_describe_stream_error(error)) from error

    async def write_eof(self) -> None:
        """Close the sending side but keep reading possible. Does nothing over TLS, which has no half-close."""
        if isinstance(self._stream, TLSStream):
            return
        try:
            await self._stream.send_eof()
        except _STREAM_ERRORS as error:
            raise BrokenConnection(_describe_stream_error(error)) from error

    @property
    def is_readable(self) -> bool:
        """Whether data or the end of the connection has arrived."""
        return bool(self._poll.poll(0))

    @cached_property
    def _poll(self) -> select.poll:
        poll = select.poll()
        poll.register(self._stream.extra(SocketAttribute.raw_socket), select.POLLIN)
        return poll

    async def aclose(self) -> None:
        """Close the connection, even if the calling task is cancelled."""
        with anyio.CancelScope(shield=True):
            await self._stream.aclose()


async def connect(address: str | TcpAddress) -> NetworkStream:
    """Open a connection; a string is the path of a Unix socket. Raises BrokenConnection."""
    try:
        with anyio.move_on_after(CONNECT_TIMEOUT_S):
            return NetworkStream(await (anyio.connect_unix(address) if isinstance(address, str) else _dial(address)))
    except (*_STREAM_ERRORS, anyio.EndOfStream) as error:
        raise BrokenConnection(_describe_stream_error(error)) from error
    raise BrokenConnection(f"no connection within {CONNECT_TIMEOUT_S:g} s")


async def _dial(address: TcpAddress) -> ByteStream:
    if address.ssl_context is None:
        return await anyio.connect_tcp(address.host, address.port)
    # HTTP delimits its messages itself, so many peers close without sending TLS's close_notify.
    return await anyio.connect_tcp(
        address.host, address.port, ssl_context=address.ssl_context, tls_standard_compatible=False
    )


def _describe_stream_error(error: Exception) -> str:
    return str(error) or str(error.__cause__ or "") or "the connection is closed"
