"""A minimal HTTP/1.1 client connection over a blocking socket."""

import os
import socket
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import quote, urlsplit
lazy import ssl

from hivemind.client.http_messages import AnswerReader, format_head

_NEXT_ADDRESS_S = 0.25
"""How long to try one of several addresses before moving on to the next (RFC 8305, section 5)."""
_CHUNK_BYTES = 64 * 1024
_VISIBLE_ASCII = bytes(range(0x21, 0x7F))


class Unconnected(OSError):
    """The connection could not be established."""


class Headers(dict[str, str]):
    """Response headers, keyed by lower-case name. `get` is case-insensitive."""

    def get(self, name: str, default: Any = None) -> Any:
        return super().get(name.lower(), default)


class HttpConnection:
    """A connection to the server of `url`, which carries one request at a time.

    `tls` is used for https URLs. A Unix socket has a URL such as unix:///run/docker.sock. Pass `connected` to reuse a
    socket that is already connected to the server.

    The constructor raises Unconnected. If the connection breaks, methods raise an error from `list_connection_errors`.
    """

    def __init__(
        self, url: str, timeout_s: float, tls: ssl.SSLContext | None, connected: socket.socket | None = None
    ) -> None:
        parts = urlsplit(url)
        host = parts.hostname or ""
        self._host = parts.netloc or "localhost"
        if connected is not None:
            self._socket = connected
            connected.settimeout(timeout_s)
        elif parts.scheme == "unix":
            self._socket = _connect_unix_socket(parts.path, timeout_s)
        else:
            self._socket = connect_to(host, parts.port or (443 if parts.scheme == "https" else 80), timeout_s)
        if parts.scheme == "https":
            assert tls is not None
            try:
                self._socket = tls.wrap_socket(self._socket, server_hostname=host)
            except OSError as error:
                self._socket.close()
                raise Unconnected(str(error)) from error
        self._answers = AnswerReader(partial(self._socket.recv, _CHUNK_BYTES))

    def send(
        self, method: str, url: str, headers: Mapping[str, str], content: bytes | None, timeout_s: float | None
    ) -> tuple[int, Headers]:
        """Send a request, and return the response's status and headers. Call `pieces` to read the body."""
        parts = urlsplit(url)
        # As httpx does, percent-encode raw characters that users typed into a path, but keep existing escapes.
        target = quote(f"{parts.path}?{parts.query}" if parts.query else parts.path, safe=_VISIBLE_ASCII)
        sent = {"Host": self._host, "Accept": "*/*", **headers}
        if content is not None:
            sent["Content-Length"] = str(len(content))
        data = format_head(method, target, sent) + (content or b"")
        self._socket.settimeout(timeout_s)
        with suppress(BrokenPipeError, ConnectionResetError):
            # The server may respond before it has read the whole request.
            self._socket.sendall(data)
        status, found = self._answers.read_head(method)
        return status, Headers(found)

    def pieces(self) -> Iterator[bytes]:
        """Iterate over the chunks of the response body. Afterwards, another request may be sent if `is_reusable`."""
        return self._answers.read_body()

    @property
    def is_reusable(self) -> bool:
        return self._answers.is_reusable

    def close(self) -> None:
        self._socket.close()


def has_proxy() -> bool:
    """Return whether the environment configures a proxy. `HttpConnection` does not support proxies."""
    return any(
        value and name.lower().endswith("_proxy") and name.lower() != "no_proxy" for name, value in os.environ.items()
    )


def connect_to(host: str, port: int, timeout_s: float) -> socket.socket:
    """Open a TCP connection to the first address of `host` that accepts it. Raises Unconnected."""
    try:
        # Pass bytes: with a str, Python would import its IDNA tables, which is slow.
        found = socket.getaddrinfo(host.encode("ascii"), port, type=socket.SOCK_STREAM)
    except OSError as error:
        raise Unconnected(str(error)) from error
    for limit_s in (timeout_s,) if len(found) == 1 else (_NEXT_ADDRESS_S, timeout_s):
        for family, kind, protocol, _, address in found:
            connection = socket.socket(family, kind, protocol)
            connection.settimeout(limit_s)
            try:
                connection.connect(address)
            except OSError:
                connection.close()
                continue
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return connection
    raise Unconnected(f"all attempts to connect to {host}:{port} failed")


def _connect_unix_socket(path: str, timeout_s: float) -> socket.socket:
    if sys.platform == "win32":
        raise Unconnected(f"{path}: Python has no Unix sockets on Windows")
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.settimeout(timeout_s)
    try:
        connection.connect(path)
    except OSError as error:
        connection.close()
        raise Unconnected(f"{path}: {error.strerror or error}") from error
    return connection
