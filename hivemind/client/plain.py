"""A client for programs that end after a few requests: without httpx and an event loop, whose import takes longer."""

from __future__ import annotations

import json
import time
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any, Self, TypeVar
from urllib.parse import urlsplit

from msgspec import Struct

from hivemind.client._async.requests import CONNECT_TIMEOUT_S, AsyncRequests
from hivemind.client.address import address
from hivemind.client.answers import Answer, checked
from hivemind.client.errors import ServerUnreachable, perhaps_tls, untrusted
from hivemind.client.http_connection import HttpConnection, Unconnected, has_proxy
from hivemind.client.http_messages import list_connection_errors
from hivemind.client.trust import are_known, trusted

if TYPE_CHECKING:
    import socket
    import ssl

    from hivemind.client._async.output import AsyncPieces
    from hivemind.client.models import Scalar

T = TypeVar("T")
_GZIP = 31
"""zlib's number for the format."""


def is_plain(servers: Sequence[str], ca: str | None = None) -> bool:
    """Whether `PlainClient` can reach `servers`. Proxies and rare forms of URLs need `Client`."""
    if has_proxy():
        return False
    urls = [urlsplit(server) for server in servers]
    if not all(url.netloc.isascii() and "@" not in url.netloc for url in urls):
        return False
    return ca is not None or all(url.scheme == "http" for url in urls) or are_known()


def finished(work: Coroutine[Any, Any, T]) -> T:
    """The result of a coroutine that awaits only methods of a `PlainClient`."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    work.close()
    raise RuntimeError("the coroutine waits for an event loop; it needs `Client`")


class PlainClient(AsyncRequests):
    """Sends requests over one blocking socket at a time, in a ``with`` statement. `finished` runs its coroutines."""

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
        """Use and close `connection`, a new TCP connection to the first server, in place of the first own one."""
        self._adopted = connection

    async def _send(
        self, server: str, method: str, url: str, content: bytes | None, headers: Mapping[str, str], timeout_s: float
    ) -> Answer:
        with self._reported(server):
            connection = self._connect(server, min(timeout_s, CONNECT_TIMEOUT_S))
            status, found = connection.send(method, url, {"Accept-Encoding": "gzip", **headers}, content, timeout_s)
            body = b"".join(connection.pieces())
        return _Answer(status, found, zlib.decompress(body, _GZIP) if found.get("Content-Encoding") == "gzip" else body)

    async def _pause(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    @asynccontextmanager
    async def _pieces(
        self, path: str, params: Mapping[str, Scalar], headers: Mapping[str, str]
    ) -> AsyncIterator[tuple[Mapping[str, str], AsyncPieces]]:
        server = self._servers.current
        url = address(server, path, params, self.namespace)
        with self._reported(server):
            connection = self._connect(server)
            status, found = connection.send("GET", url, {**self._headers(), **headers}, None, None)
            refusal = b"".join(connection.pieces()) if status >= 400 else None
        if refusal is not None:
            checked(_Answer(status, found, refusal))

        async def pieces() -> AsyncGenerator[bytes, None]:
            read = connection.pieces()
            while True:
                with self._reported(server):
                    piece = next(read, None)
                if piece is None:
                    return
                yield piece

        # The stream owns its connection, so that a probe of another node does not close it.
        self._connection = None
        try:
            yield found, pieces()
        finally:
            self._disconnect()
            self._connection, self._connected_to = connection, server

    def _connect(self, server: str, timeout_s: float = CONNECT_TIMEOUT_S) -> HttpConnection:
        """The open connection, if it is to `server` and takes another request, else a new one."""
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
    def _reported(self, server: str) -> Iterator[None]:
        """Raises ServerUnreachable in place of the errors of a connection."""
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


class _Answer(Struct, frozen=True):
    """As httpx has it."""

    status_code: int
    headers: Mapping[str, str]
    content: bytes

    @property
    def text(self) -> str:
        return self.content.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.content)
