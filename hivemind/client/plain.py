"""A lightweight API client for programs that exit after a few requests.

It avoids httpx and an event loop, which take longer to import than the requests take.
"""

import json
import time
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Self
from urllib.parse import urlsplit
lazy import socket
lazy import ssl

from msgspec import Struct

from hivemind.client._async.requests import CONNECT_TIMEOUT_S, AsyncRequests
from hivemind.client.address import address
from hivemind.client.answers import Answer, checked
from hivemind.client.errors import ServerUnreachable, perhaps_tls, untrusted
from hivemind.client.http_connection import HttpConnection, Unconnected, has_proxy
from hivemind.client.http_messages import list_connection_errors
from hivemind.client.trust import are_known, trusted
lazy from hivemind.client._async.output import AsyncPieces
lazy from hivemind.client.models import Scalar

_GZIP_WBITS = 31
"""The zlib `wbits` value that selects the gzip format."""


def is_plain(servers: Sequence[str], ca: str | None = None) -> bool:
    """Return whether `PlainClient` can reach `servers`. Proxies and unusual URLs need the full `Client`."""
    if has_proxy():
        return False
    urls = [urlsplit(server) for server in servers]
    if not all(url.netloc.isascii() and "@" not in url.netloc for url in urls):
        return False
    return ca is not None or all(url.scheme == "http" for url in urls) or are_known()


def finished[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine without an event loop and return its result. It may await only `PlainClient` methods."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    work.close()
    raise RuntimeError("the coroutine waits for an event loop; it needs `Client`")


class PlainClient(AsyncRequests):
    """An API client that sends requests over one blocking socket at a time.

    Use it in a ``with`` statement, and run its coroutines with `finished`.
    """

    _connection: HttpConnection | None = None
    _connected_to: str | None = None
    _tls: ssl.SSLContext | None = None
    _adopted: socket.socket | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._disconnect()
        if self._adopted is not None:
            self._adopted.close()

    def adopt(self, connection: socket.socket | None) -> None:
        """Take ownership of an unused TCP connection to the first server, and use it for the first request."""
        self._adopted = connection

    async def _send(
        self, server: str, method: str, url: str, content: bytes | None, headers: Mapping[str, str], timeout_s: float
    ) -> Answer:
        with self._translate_errors(server):
            connection = self._connect(server, min(timeout_s, CONNECT_TIMEOUT_S))
            status, found = connection.send(method, url, {"Accept-Encoding": "gzip", **headers}, content, timeout_s)
            body = b"".join(connection.pieces())
        return _HttpResponse(
            status, found, zlib.decompress(body, _GZIP_WBITS) if found.get("Content-Encoding") == "gzip" else body
        )

    async def _pause(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    @asynccontextmanager
    async def _pieces(
        self, path: str, params: Mapping[str, Scalar], headers: Mapping[str, str]
    ) -> AsyncIterator[tuple[Mapping[str, str], AsyncPieces]]:
        server = self._servers.current
        url = address(server, path, params, self.namespace)
        with self._translate_errors(server):
            connection = self._connect(server)
            status, found = connection.send("GET", url, {**self._headers(), **headers}, None, None)
            refusal = b"".join(connection.pieces()) if status >= 400 else None
        if refusal is not None:
            checked(_HttpResponse(status, found, refusal))

        async def pieces() -> AsyncGenerator[bytes]:
            read = connection.pieces()
            while True:
                with self._translate_errors(server):
                    piece = next(read, None)
                if piece is None:
                    return
                yield piece

        # Detach the connection while the stream uses it, so that a request that probes another node does not close it.
        self._connection = None
        try:
            yield found, pieces()
        finally:
            self._disconnect()
            self._connection, self._connected_to = connection, server

    def _connect(self, server: str, timeout_s: float = CONNECT_TIMEOUT_S) -> HttpConnection:
        """Return the open connection if it is to `server` and can be reused, or else open a new one."""
        if self._connection is None or self._connected_to != server or not self._connection.is_reusable:
            self._disconnect()
            if self._tls is None and server.lower().startswith("https:"):
                self._tls = trusted(self._ca)
            adopted, self._adopted = self._adopted, None
            self._connection = HttpConnection(server, timeout_s, self._tls, adopted)
            self._connected_to = server
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None

    @contextmanager
    def _translate_errors(self, server: str) -> Iterator[None]:
        """Translate connection errors in the block to ServerUnreachable, and close the connection."""
        try:
            yield
        except list_connection_errors() as error:
            self._disconnect()
            if self._ca is not None and (refusal := untrusted(server, error)) is not None:
                raise refusal from error
            reason = str(error) or type(error).__name__
            if not isinstance(error, OSError):
                reason = perhaps_tls(server, reason)
            raise ServerUnreachable(f"{server}: {reason}", refused=isinstance(error, Unconnected)) from error


class _HttpResponse(Struct, frozen=True):
    """A fully read HTTP response, with the same interface as httpx's."""

    status_code: int
    headers: Mapping[str, str]
    content: bytes

    @property
    def text(self) -> str:
        return self.content.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.content)
