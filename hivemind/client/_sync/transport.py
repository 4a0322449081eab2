# Made from _async by scripts/sync_client.py; change it there.
"""The client's HTTP transport, which sends requests and streams with httpx2."""

import math
import time
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from types import TracebackType
from typing import Any, Self

import httpx2

from hivemind.client._sync.items import SyncItems
from hivemind.client._sync.output import SyncOutputLines, SyncPieces
from hivemind.client._sync.requests import CONNECT_TIMEOUT_S, SyncRequests
from hivemind.client._sync.retries import SyncRetries
from hivemind.client.address import address
from hivemind.client.answers import Answer, Response, checked, response_of
from hivemind.client.continuity import Continuity
from hivemind.client.credentials import Credentials
from hivemind.client.errors import ApiError, ServerUnreachable, perhaps_tls, untrusted
from hivemind.client.failover import STABLE_S
from hivemind.client.models import Scalar
from hivemind.client.pause import sync_sleep as sleep
from hivemind.client.sse import ClientEvent, Lines
from hivemind.client.trust import trusted_by_clients_of

SILENCE_S = 20.0
"""A stream's server counts as lost after this long without data. Servers send a heartbeat every 15 s."""
_EVENTS = "/stream/events"


class SyncTransport(SyncRequests):
    """Implements requests over httpx2, and adds streaming methods.

    Tests pass `transport` to replace the network.
    """

    def __init__(
        self,
        *servers: str,
        credentials: Credentials | None = None,
        namespace: str | None = None,
        retry_for_s: float = 10.0,
        timeout_s: float = 30.0,
        transport: httpx2.BaseTransport | None = None,
        ca: str | None = None,
        continuity: Continuity | None = None,
    ) -> None:
        super().__init__(
            *servers,
            credentials=credentials,
            namespace=namespace,
            retry_for_s=retry_for_s,
            timeout_s=timeout_s,
            ca=ca,
            continuity=continuity,
        )
        self._http = httpx2.Client(
            transport=transport,
            verify=trusted_by_clients_of(servers, ca),
            event_hooks={"request": [_close_after_failed_handshake]},
        )

    def __enter__(self) -> Self:
        self._http.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._http.__exit__(kind, error, trace)

    def _send(
        self, server: str, method: str, url: str, content: bytes | None, headers: Mapping[str, str], timeout_s: float
    ) -> Answer:
        timeout = httpx2.Timeout(timeout_s, connect=min(timeout_s, CONNECT_TIMEOUT_S))
        try:
            return self._http.request(method, url, content=content, headers=headers, timeout=timeout)
        except httpx2.TransportError as error:
            raise _make_unreachable_error(server, error, pinned=self._ca is not None) from error

    def _pause(self, seconds: float) -> None:
        sleep(seconds)

    @contextmanager
    def download(self, path: str, **params: Scalar) -> Iterator[Iterator[bytes]]:
        """Stream a response body of any size. This method and the iterator raise the same errors as `request`."""
        with self._pieces(path, params, {}) as (_, pieces):
            yield pieces

    @contextmanager
    def exchange(self, path: str, pieces: Iterator[bytes], **params: Scalar) -> Iterator[Iterator[bytes]]:
        """POST a streamed body, and stream the response.

        The request is never retried, because `pieces` can be read only once. This method and the iterator raise the
        same errors as `request`.
        """
        headers = {"Content-Type": "application/octet-stream"}
        with (
            self._stream("POST", path, params, headers, pieces) as answer,
            closing(SyncItems(answer, answer.iter_bytes(), partial(_make_unreachable_error, self.server))) as response,
        ):
            yield response

    def upload(self, path: str, pieces: Iterator[bytes], **params: Scalar) -> Response:
        """PUT a streamed body of any size.

        The request is never retried, because `pieces` can be read only once. Raises the same errors as `request`.
        """
        headers = {"Content-Type": "application/octet-stream"}
        with self._stream("PUT", path, params, headers, pieces) as answer:
            answer.read()
            return response_of(answer)

    @contextmanager
    def lines(self, path: str, **params: Scalar) -> Iterator[Iterator[str]]:
        """Stream the lines of a followed log (``logs?follow=true``). Raises the same errors as `request`."""
        with self.output(path, **params) as output:
            yield SyncOutputLines(output)

    @contextmanager
    def _pieces(
        self, path: str, params: Mapping[str, Scalar], headers: Mapping[str, str]
    ) -> Iterator[tuple[Mapping[str, str], SyncPieces]]:
        has_heartbeats = path == _EVENTS or (bool(params.get("follow")) and "Accept" in headers)
        translate = partial(_make_unreachable_error, self.server)
        with (
            self._stream("GET", path, params, headers, silence_s=SILENCE_S if has_heartbeats else None) as answer,
            closing(SyncItems(answer, answer.iter_bytes(), translate)) as pieces,
        ):
            if answer.headers.get("Content-Type", "").startswith("text/plain"):
                # The logs of version 0.2.0 have no heartbeats.
                answer.request.extensions["timeout"]["read"] = None
            yield answer.headers, pieces

    @contextmanager
    def _stream(
        self,
        method: str,
        path: str,
        params: Mapping[str, Scalar],
        headers: Mapping[str, str],
        content: Iterator[bytes] | None = None,
        *,
        silence_s: float | None = None,
    ) -> Iterator[httpx2.Response]:
        server = self._servers.current
        timeout = httpx2.Timeout(None, connect=CONNECT_TIMEOUT_S, read=silence_s)
        url = address(server, path, params, self.namespace)
        headers = {**self._headers(), **headers}
        try:
            with self._http.stream(method, url, content=content, headers=headers, timeout=timeout) as answer:
                _raise_for_status(answer)
                yield answer
        except httpx2.TransportError as error:
            self._servers.leave(server)
            raise _make_unreachable_error(server, error, pinned=self._ca is not None) from error

    def events(
        self, *, types: Sequence[str] = (), resources: Sequence[str] = (), since: str | None = None
    ) -> Generator[ClientEvent]:
        """Stream the events after the event ID `since`, or only new events if it is None.

        If the server fails, hangs or loses its leader, the stream resumes on another server without gaps or duplicates.
        The stream never ends: close it with `contextlib.closing`.

        Raises:
            ApiError: the API rejected the request, or no server had a leader for `retry_for_s`.
            ServerUnreachable: no server could be reached for `retry_for_s`.
        """
        params = {"types": ",".join(types) or None, "resources": ",".join(resources) or None}
        retries = SyncRetries(self)
        while True:
            server, stream, opened_s = self.server, Lines(since), math.inf
            problem: ApiError | ServerUnreachable = ServerUnreachable(f"{server}: the stream ended")
            try:
                with self._pieces(_EVENTS, {**params, "since": since}, {}) as (_, pieces):
                    opened_s = time.monotonic()
                    for piece in pieces:
                        for line in stream.split(piece):
                            if (event := stream.take(line)) is not None:
                                yield event
            except (ApiError, ServerUnreachable) as error:
                problem = error
            if stream.last_id != since or time.monotonic() - opened_s >= STABLE_S:
                since, retries = stream.last_id, SyncRetries(self, is_resuming=True)
            retries.recover(server, problem)


def _close_after_failed_handshake(request: httpx2.Request) -> None:
    """Work around httpcore, which leaves the socket open if a request is cancelled during its TLS handshake."""
    streams: list[Any] = []

    def trace(step: str, details: Mapping[str, Any]) -> None:
        if step == "connection.connect_tcp.complete":
            streams.append(details["return_value"])
        elif step == "connection.start_tls.failed" and streams:
            streams.pop().close()

    if request.url.scheme == "https":
        request.extensions["trace"] = trace


def _raise_for_status(answer: httpx2.Response) -> None:
    if answer.status_code >= 400:
        answer.read()
        checked(answer)


def _make_unreachable_error(server: str, error: httpx2.TransportError, *, pinned: bool = False) -> ServerUnreachable:
    if pinned and (refusal := untrusted(server, error)) is not None:
        return refusal
    refused = isinstance(error, httpx2.ConnectError | httpx2.ConnectTimeout)
    cause: BaseException | None = error
    # TLS errors have no message, so use that of their cause.
    while cause is not None and not str(cause):
        cause = cause.__cause__ or cause.__context__
    reason = str(cause or type(error).__name__)
    if isinstance(error, httpx2.RemoteProtocolError):
        reason = perhaps_tls(server, reason)
    elif isinstance(error, httpx2.TimeoutException):
        # The underlying messages are unhelpful: "cancelled due to deadline", or a line number in OpenSSL.
        reason = "timed out while connecting" if refused else "timed out waiting for a response"
    return ServerUnreachable(f"{server}: {reason}", refused=refused)
