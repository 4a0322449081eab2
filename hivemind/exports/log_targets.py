"""Sends parts of logs to the kind of target that the URL names."""

from __future__ import annotations

import socket
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Protocol
from urllib.parse import urlsplit

import msgspec
import trio

from hivemind.exports import log_formats
from hivemind.exports.delivery import Refused, TargetAway
from hivemind.exports.http_target import PROTOBUF, HttpTarget, refused_by
from hivemind.exports.log_lines import LogPart

LOKI_PATH = "/loki/api/v1/push"
OTLP_PATH = "/v1/logs"
SYSLOG_PORT = 514
SYSLOG_TLS_PORT = 6514
TIMEOUT_S = 15.0


class LogTarget(Protocol):
    async def send(self, parts: Sequence[LogPart]) -> Refused:
        """Raises TargetAway, TargetRefuses."""
        ...


@asynccontextmanager
async def log_target(endpoint: str, index: str, login: Callable[[], bytes | None]) -> AsyncIterator[LogTarget]:
    """`login`: see HttpTarget."""
    try:
        url = urlsplit(endpoint)
        port = url.port
    except ValueError as error:
        yield Unusable(f"{endpoint} is no valid URL: {error}")
        return
    if url.scheme.startswith("syslog"):
        target = Syslog(url.scheme, url.hostname or "", port, index)
        try:
            yield target
        finally:
            await target.aclose()
        return
    async with HttpTarget(endpoint, login) as http:
        if url.path.rstrip("/").endswith(LOKI_PATH):
            yield Receiver(http, log_formats.loki, index, "application/json")
        elif url.path.rstrip("/").endswith(OTLP_PATH):
            yield Receiver(http, log_formats.otlp, index, PROTOBUF)
        else:
            yield Elasticsearch(http, index)


class Unusable:
    """Stands for an endpoint that an earlier version has stored. Lines wait until it is corrected."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    async def send(self, parts: Sequence[LogPart]) -> Refused:
        await trio.lowlevel.checkpoint()
        raise TargetAway(self._reason)


class Elasticsearch:
    def __init__(self, http: HttpTarget, index: str) -> None:
        self._http = http
        self._url = f"{http.endpoint.rstrip('/')}/_bulk"
        self._index = index

    async def send(self, parts: Sequence[LogPart]) -> Refused:
        body = await trio.to_thread.run_sync(log_formats.bulk, parts, self._index)
        answer = await self._http.post(self._url, body, "application/x-ndjson")
        try:
            result = await trio.to_thread.run_sync(log_formats.bulk_result, answer.content)
        except msgspec.DecodeError as error:
            raise TargetAway(f"{self._http.endpoint} does not answer as Elasticsearch does: {error}") from error
        reason = f"{self._http.endpoint}: {result.reason}"
        if result.repeat:
            raise TargetAway(reason)
        return Refused(result.refused, reason) if result.refused else Refused()


class Receiver:
    """Loki, or a receiver of OTLP. `encode` makes the body from lines and the name of their source."""

    def __init__(
        self, http: HttpTarget, encode: Callable[[Sequence[LogPart], str], bytes], source: str, content_type: str
    ) -> None:
        self._http = http
        self._encode = encode
        self._source = source
        self._content_type = content_type

    async def send(self, parts: Sequence[LogPart]) -> Refused:
        body = await trio.to_thread.run_sync(self._encode, parts, self._source)
        return refused_by(await self._http.post(self._http.endpoint, body, self._content_type))


class Syslog:
    """Over UDP, TCP or TLS. Syslog has no answers: lines count as taken when the kernel has sent them."""

    def __init__(self, scheme: str, host: str, port: int | None, source: str) -> None:
        self._kind = scheme.partition("+")[2]
        self._host = host
        self._port = port or (SYSLOG_TLS_PORT if self._kind == "tls" else SYSLOG_PORT)
        self._source = source
        self._stream: trio.abc.Stream | None = None

    async def send(self, parts: Sequence[LogPart]) -> Refused:
        try:
            with trio.fail_after(TIMEOUT_S):
                if self._kind:
                    await self._send_framed(log_formats.framed(log_formats.syslog(parts, self._source)))
                else:
                    await self._send_datagrams(parts)
        except (OSError, UnicodeError, trio.BrokenResourceError, trio.TooSlowError) as error:
            await self.aclose()
            reason = str(error) or type(error).__name__
            raise TargetAway(f"syslog at {self._host}:{self._port}: {reason}") from error
        return Refused()

    async def _send_framed(self, data: bytes) -> None:
        if self._stream is None:
            if self._kind == "tls":
                context = ssl.create_default_context()
                self._stream = await trio.open_ssl_over_tcp_stream(self._host, self._port, ssl_context=context)
            else:
                self._stream = await trio.open_tcp_stream(self._host, self._port)
        await self._stream.send_all(data)

    async def _send_datagrams(self, parts: Sequence[LogPart]) -> None:
        found = await trio.socket.getaddrinfo(self._host, self._port, type=socket.SOCK_DGRAM)
        family, kind, protocol, _, address = found[0]
        with trio.socket.socket(family, kind, protocol) as sender:
            for message in log_formats.syslog(parts, self._source):
                await sender.sendto(message, address)

    async def aclose(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            await trio.aclose_forcefully(stream)
