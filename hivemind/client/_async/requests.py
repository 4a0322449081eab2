"""Requests whose answers are read at once, with their repetitions. Subclasses send them."""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, asynccontextmanager
from typing import TYPE_CHECKING, Any

import msgspec

from hivemind.client import multiplexed
from hivemind.client._async.output import AsyncOutput, AsyncPieces
from hivemind.client.address import address
from hivemind.client.answers import RETRYABLE, Answer, Response, checked, response_of, retry_after_s
from hivemind.client.credentials import Credentials
from hivemind.client.errors import ApiError, ServerUnreachable
from hivemind.client.failover import Attempts, Failure, Servers, failure_of
from hivemind.client.multiplexed import Piece
from hivemind.client.trust import urls_for

if TYPE_CHECKING:
    from hivemind.client.models import Scalar

CONNECT_TIMEOUT_S = 5.0


class AsyncRequests(ABC):
    """Sends requests to one of `servers`, and to the next one when that fails. Paths are relative to ``/api``
    and may have a query, to which parameters are added.

    A write carries an Idempotency-Key, so that a repeated request takes effect once, at another node, too.

    Args:
        servers: URLs of nodes, such as http://127.0.0.1:4483.
        ca: the cluster's CA certificate in PEM, from `hivemind admin ca` or `fetch_ca`. The client then uses TLS with
            all servers, also those with ``http://``, and accepts only nodes of this cluster, under any name.
        namespace: of bare names, and of new rows. A call may name another one: ``client.app("shop/web")``.
        retry_for_s: how long after its first failure a request is repeated; 0 disables repetition.
        timeout_s: the time limit of an answer.
    """

    def __init__(
        self,
        *servers: str,
        credentials: Credentials | None = None,
        namespace: str | None = None,
        retry_for_s: float = 10.0,
        timeout_s: float = 30.0,
        ca: str | None = None,
    ) -> None:
        self._servers = Servers(urls_for(servers, ca))
        self._ca = ca
        self.credentials = credentials
        self.namespace = namespace
        self._retry_for_s = retry_for_s
        self._timeout_s = timeout_s

    @property
    def server(self) -> str:
        """The server that gets the next request."""
        return self._servers.current

    async def request(
        self,
        method: str,
        path: str,
        *,
        body: Any = None,
        params: Mapping[str, Scalar] = {},
        headers: Mapping[str, str] = {},
        timeout_s: float | None = None,
    ) -> Response:
        """Send a request and return its answer. `timeout_s` replaces the client's time limit, for answers that wait
        (``?wait=``).

        Raises:
            ApiError: the API answered with an error.
            ServerUnreachable: no server answered.
        """
        return response_of(await self._answered(method, path, body, params, headers, timeout_s))

    async def text(self, path: str, **params: Scalar) -> str:
        """Get an answer that is text. Raises as `request`."""
        return await self.raw("GET", path, params=params)

    async def raw(self, method: str, path: str, *, body: Any = None, params: Mapping[str, Scalar] = {}) -> str:
        """Send a request and return the undecoded body of the answer. Raises as `request`."""
        answer = await self._answered(method, path, body, params, {}, None)
        if answer.status_code >= 400:
            checked(answer)
        return answer.text

    async def get(self, path: str, **params: Scalar) -> Any:
        return (await self.request("GET", path, params=params)).data

    async def post(self, path: str, body: Any = None) -> Any:
        return (await self.request("POST", path, body=body)).data

    async def post_and_wait(self, path: str, body: Any = None) -> Any:
        """Post a request that may take hours, whatever the client's time limit is."""
        return (await self.request("POST", path, body=body, timeout_s=7 * 86400.0)).data

    async def put(self, path: str, body: Any = None) -> Any:
        return (await self.request("PUT", path, body=body)).data

    async def patch(self, path: str, body: Any = None) -> Any:
        return (await self.request("PATCH", path, body=body)).data

    async def delete(self, path: str, **params: Scalar) -> Any:
        return (await self.request("DELETE", path, params=params)).data

    @asynccontextmanager
    async def output(self, path: str, **params: Scalar) -> AsyncIterator[AsyncIterator[Piece]]:
        """Stream the output of containers from the `path` of a log. Raises as `request`."""
        async with AsyncExitStack() as stack:
            content_type, pieces = await self._opened(stack, path, params)
            yield await stack.enter_async_context(aclosing(AsyncOutput(content_type, pieces)))

    async def _opened(self, stack: AsyncExitStack, path: str, params: Mapping[str, Scalar]) -> tuple[str, AsyncPieces]:
        """The type and the pieces of a log, which `stack` closes. Repeats the request as `_answered` does."""
        headers = {"Accept": f"{multiplexed.CONTENT_TYPE}, */*;q=0.5"}
        attempts: Attempts | None = None
        while True:
            server = self._servers.current
            try:
                return await stack.enter_async_context(self._pieces(path, params, headers))
            except ApiError as error:
                if error.status not in RETRYABLE:
                    raise
                failure, after_s, problem = Failure.BUSY, error.after_s, error
            attempts = attempts or self._attempts()
            pause_s = attempts.pause_s(failure, time.monotonic(), after_s)
            if pause_s is None:
                raise problem
            self._servers.leave(server)
            await self._pause(pause_s)

    async def _answered(
        self,
        method: str,
        path: str,
        body: Any,
        params: Mapping[str, Scalar],
        headers: Mapping[str, str],
        timeout_s: float | None,
    ) -> Answer:
        content = None if body is None else msgspec.json.encode(body)
        all_headers = {**self._headers(), **headers}
        if content is not None:
            all_headers["Content-Type"] = "application/json"
        if method != "GET":
            all_headers.setdefault("Idempotency-Key", os.urandom(16).hex())
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        attempts: Attempts | None = None
        while True:
            server = self._servers.current
            url = address(server, path, params, self.namespace)
            answer = None
            try:
                answer = await self._send(server, method, url, content, all_headers, limit_s)
                if answer.status_code not in RETRYABLE:
                    return answer
                failure, after_s = Failure.BUSY, retry_after_s(answer)
            except ServerUnreachable as error:
                failure, after_s = failure_of(error), 0.0
                problem = error
            attempts = attempts or self._attempts()
            pause_s = attempts.pause_s(failure, time.monotonic(), after_s)
            if pause_s is None:
                if answer is None:
                    raise problem
                return answer
            self._servers.leave(server)
            await self._pause(pause_s)

    def _attempts(self) -> Attempts:
        # Imported here, as most requests are answered at once.
        from random import Random

        return Attempts(len(self._servers.urls), self._retry_for_s, Random())

    def _headers(self) -> dict[str, str]:
        # By this name, nodes count reads for no hourly limit.
        headers = {"User-Agent": "hivemind-client"}
        return headers if self.credentials is None else {**headers, "Authorization": self.credentials.header}

    @abstractmethod
    async def _send(
        self, server: str, method: str, url: str, content: bytes | None, headers: Mapping[str, str], timeout_s: float
    ) -> Answer:
        """Send a request once. Raises ServerUnreachable."""

    @abstractmethod
    def _pieces(
        self, path: str, params: Mapping[str, Scalar], headers: Mapping[str, str]
    ) -> AbstractAsyncContextManager[tuple[str, AsyncPieces]]:
        """The type and the pieces of a streamed answer. Raises as `request`."""

    @abstractmethod
    async def _pause(self, seconds: float) -> None:
        """Wait before a repetition."""
