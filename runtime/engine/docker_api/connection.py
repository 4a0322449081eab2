"""Send HTTP requests to the Docker engine, handling addresses, timeouts, API versions and errors."""

import ssl
from collections.abc import Mapping
from functools import partial
from typing import Any
from urllib.parse import urlencode, urlsplit

import msgspec
lazy import httpcore2

from runtime.engine.docker_api.connection_pool import ConnectionPool, Content, EngineResponse
from runtime.engine.docker_api.errors import DockerAnswerError, DockerConnectionError, DockerError
from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream, TcpAddress, connect
from runtime.engine.docker_api.podman_errors import map_to_docker_status
from runtime.engine.docker_api.responses import DECODE_ERRORS

PING = "/_ping"
"""The path of the ping endpoint, the only path without a version prefix."""
RESPONSE_TIMEOUT_S = 120.0
"""A generous timeout: on a busy machine, a create or start takes seconds, and deleting a large image tens of
seconds.
"""

NEWEST_API = (1, 53)
"""The newest version of the API that this client knows, that of Docker 29.2."""

_UPGRADE_HEADERS = {"Connection": "Upgrade", "Upgrade": "tcp"}

Params = Mapping[str, Any]


class EngineConnection:
    """Sends requests to one engine at `unix:///path`, `tcp://host:port`, `http://…` or `https://…`."""

    def __init__(self, url: str, ssl_context: ssl.SSLContext | None = None) -> None:
        self.url = url
        scheme, separator, rest = url.partition("://")
        if not separator or not rest or scheme not in ("unix", "tcp", "http", "https"):
            raise ValueError(f"a Docker host is unix:///path or tcp://host:port, not {url!r}")
        secure = scheme == "https" or (scheme != "unix" and ssl_context is not None)
        place = urlsplit("http://docker" if scheme == "unix" else f"{'https' if secure else 'http'}://{rest}")
        self._host_header, self._prefix = place.netloc, place.path.rstrip("/")
        self.api, self._negotiated = NEWEST_API, False
        self.is_podman = False
        self._owns_ssl_context = secure and ssl_context is None
        ssl_context = _make_ssl_context() if self._owns_ssl_context else ssl_context
        tcp = TcpAddress(place.hostname or "", place.port or (443 if secure else 80), ssl_context)
        self._scheme = place.scheme
        self._address = rest if scheme == "unix" else tcp
        self._pool = ConnectionPool(partial(connect, self._address))

    async def request(
        self,
        method: str,
        path: str,
        *,
        params: Params | None = None,
        json: Any = None,
        content: Content | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float | None = RESPONSE_TIMEOUT_S,
    ) -> EngineResponse:
        """Send a request, and read the whole response. Raises DockerError."""
        answer = await self.open(
            method, path, params=params, json=json, content=content, headers=headers, timeout_s=timeout_s
        )
        await self._read_body(answer)
        return answer

    async def json[T](self, kind: type[T], method: str, path: str, **options: Any) -> T:
        """Send a request, read the whole response, and decode its JSON as `kind`."""
        body = (await self.request(method, path, **options)).body
        try:
            return msgspec.json.decode(body, type=kind)
        except DECODE_ERRORS as error:
            raise DockerAnswerError(f"{method} {path}: {error}") from error

    async def open(
        self,
        method: str,
        path: str,
        *,
        params: Params | None = None,
        json: Any = None,
        content: Content | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
    ) -> EngineResponse:
        """Send a request and return the response unread. The caller must close it. Raises DockerError.

        Args:
            path: the quoted path, without the version prefix.
            timeout_s: the longest pause between two reads; None for streams, which may be silent for any time.
        """
        sent = {"Host": self._host_header, "User-Agent": "hivemind", **(headers or {})}
        if json is not None:
            content = msgspec.json.encode(json)
            sent["Content-Type"] = "application/json"
        if isinstance(content, bytes) or (content is None and method != "GET"):
            sent["Content-Length"] = str(len(content or b""))
        elif content is not None:
            sent["Transfer-Encoding"] = "chunked"
        repeatable = isinstance(content, bytes | None)
        if not (repeatable or self._negotiated):
            await self.request("GET", PING)
        query = urlencode(_encode_params(params or {}), doseq=True)
        target = f"{path}?{query}" if query else path
        while True:
            api = self.api
            versioned = target if path == PING else f"/v{api[0]}.{api[1]}{target}"
            answer = await self._send(method, versioned, sent, content, timeout_s)
            self._update_api_version(answer)
            if answer.status < 400:
                return answer
            await self._read_body(answer)
            # A 400 that changed the negotiated version means that the engine rejected the old one: send again.
            if answer.status != 400 or api == self.api or not repeatable:
                raise _make_error(answer)

    async def _send(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        content: Content | None,
        timeout_s: float | None,
    ) -> EngineResponse:
        try:
            # Ping on a new connection: an engine that shuts down still serves its old ones.
            return await self._pool.send(
                method, self._prefix + target, headers, content, timeout_s=timeout_s, own_connection=target == PING
            )
        except BrokenConnection as error:
            raise DockerConnectionError(f"no response from the Docker engine at {self.url}: {error}") from error

    def _update_api_version(self, answer: EngineResponse) -> None:
        """Update the negotiated API version from a response.

        Every response names the engine's newest version, even a response that rejects the requested version.
        """
        self.is_podman = bool(answer.header("Libpod-Api-Version"))
        major, _, minor = answer.header("Api-Version").partition(".")
        if major.isdecimal() and minor.isdecimal():
            self.api, self._negotiated = min(NEWEST_API, (int(major), int(minor))), True

    async def _read_body(self, answer: EngineResponse) -> None:
        try:
            await answer.read()
        except BrokenConnection as error:
            raise DockerConnectionError(f"the response of {self.url} was cut off: {error}") from error

    async def upgrade(
        self, path: str, *, params: Params | None = None, json: Any = None, headers: Mapping[str, str] | None = None
    ) -> tuple[EngineResponse, NetworkStream]:
        """Send a POST request with `Connection: Upgrade`, to take over the raw connection.

        Returns the response, which the caller must close, and the raw connection.
        """
        answer = await self.open(
            "POST", path, params=params, json=json, headers={**_UPGRADE_HEADERS, **(headers or {})}
        )
        if answer.status != 101:
            await answer.aclose()
            raise DockerError(answer.status, f"the engine did not upgrade the connection for {path}")
        return answer, answer.take_stream()

    async def connect_for_http2(self, method: str, path: str) -> tuple[NetworkStream, list[tuple[str, str]]]:
        """Open a raw connection for one HTTP/2 request, and return it with the request's pseudo-headers.

        The caller must close the connection. Raises BrokenConnection.
        """
        address = self._address
        if isinstance(address, TcpAddress) and self._owns_ssl_context:
            # Over TLS, the handshake selects HTTP/2. The pool's context must not offer it.
            context = _make_ssl_context()
            context.set_alpn_protocols(["h2"])
            address = address._replace(ssl_context=context)
        target = {"method": method, "scheme": self._scheme, "authority": self._host_header, "path": self._prefix + path}
        return await connect(address), [(f":{name}", value) for name, value in target.items()]

    async def aclose(self) -> None:
        """Close all connections."""
        await self._pool.aclose()


def _make_ssl_context() -> ssl.SSLContext:
    """Return a TLS context that trusts the system's CAs, even if Python's OpenSSL was built for other paths."""
    return httpcore2.default_ssl_context()


def _encode_params(params: Params) -> dict[str, str | tuple[str, ...]]:
    """Encode query parameters. A list or dict is sent as JSON, and a tuple as a repeated parameter."""
    encoded: dict[str, str | tuple[str, ...]] = {}
    for name, value in params.items():
        if value is None:
            continue
        if isinstance(value, bool):
            encoded[name] = "true" if value else "false"
        elif isinstance(value, (dict, list)):
            encoded[name] = msgspec.json.encode(value).decode()
        else:
            encoded[name] = value if isinstance(value, tuple) else str(value)
    return encoded


def _make_error(answer: EngineResponse) -> DockerError:
    try:
        document = msgspec.json.decode(answer.body)
    except DECODE_ERRORS:
        document = None
    if isinstance(document, dict) and isinstance(document.get("message"), str):
        message = document["message"].strip()
    else:
        message = answer.body.decode(errors="replace").strip()
    return DockerError(map_to_docker_status(answer.status, document), message or f"status {answer.status}")
