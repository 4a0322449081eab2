"""Requests whose answers are read at once, with their repetitions. Subclasses send them."""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from typing import TYPE_CHECKING, Any

import msgspec

from hivemind.client._async.retries import AsyncRetries
from hivemind.client.address import USER_AGENT, address
from hivemind.client.answers import Answer, Response, checked, response_of
from hivemind.client.continuity import Continuity
from hivemind.client.credentials import Credentials
from hivemind.client.errors import ApiError, ServerUnreachable, is_stale
from hivemind.client.failover import Attempts, Servers
from hivemind.client.trust import urls_for

if TYPE_CHECKING:
    from hivemind.client._async.output import AsyncPieces
    from hivemind.client.models import Scalar
    from hivemind.client.multiplexed import Piece

CONNECT_TIMEOUT_S = 5.0
_PROBE_TIMEOUT_S = 2.0


class AsyncRequests(ABC):
    """Sends requests to one of `servers`, and to the next one when that fails. Paths are relative to ``/api``
    and may have a query, to which parameters are added.

    A write carries an Idempotency-Key, so that a repeated request takes effect once, at another node, too. A stale
    response is returned only if no other server is up to date.

    Args:
        servers: URLs of nodes, such as http://127.0.0.1:4483.
        ca: the cluster's CA certificate in PEM, from `hivemind admin ca` or `fetch_ca`. The client then uses TLS with
            all servers, also those with ``http://``, and accepts only nodes of this cluster, under any name.
        namespace: of bare names, and of new rows. A call may name another one: ``client.app("shop/web")``.
        retry_for_s: how long after its first failure a request is repeated; 0 disables repetition.
        timeout_s: the time limit of an answer.
        continuity: makes requests wait through outages and rate limits, as the command line does.
    """

    def __init__(
        self,
        *servers: str,
        credentials: Credentials | None = None,
        namespace: str | None = None,
        retry_for_s: float = 10.0,
        timeout_s: float = 30.0,
        ca: str | None = None,
        continuity: Continuity | None = None,
    ) -> None:
        self._servers = Servers(urls_for(servers, ca))
        self._ca = ca
        self.credentials = credentials
        self.namespace = namespace
        self._retry_for_s = retry_for_s
        self._timeout_s = timeout_s
        self._next_probe_s = 0.0
        self.continuity = continuity
        if continuity is not None and continuity.server is not None:
            self._servers.move_to(continuity.server)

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
        return (await self._answered(method, path, body, params, {}, None)).text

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
        """Stream the output of containers from the `path` of a log. A followed log is resumed at another server.

        Raises as `request`, also from the iterator.
        """
        # Imported here, as most commands read no log.
        from hivemind.client._async.output import AsyncLog

        async with aclosing(AsyncLog(self, path, params)) as log:
            await log.open()
            yield log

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
        with AsyncRetries(self, is_long=limit_s > self._timeout_s) as retries:
            while True:
                server = self._servers.current
                url = address(server, path, params, self.namespace)
                try:
                    answer = await self._send(server, method, url, content, all_headers, limit_s)
                    if answer.status_code >= 400:
                        checked(answer)
                except (ApiError, ServerUnreachable) as error:
                    await retries.recover(server, error)
                    continue
                if await retries.accept(server, answer.headers, is_read=method == "GET"):
                    return answer

    async def _move_to_current(self, server: str) -> bool:
        """Leave `server` for a node that has a leader. Returns False, and stays, if there is none."""
        if server != self._servers.current:
            return True
        began_s = time.monotonic()
        if began_s < self._next_probe_s or not self._retry_for_s:
            return False
        spares = () if self.continuity is None else self.continuity.list_spares()
        for other in dict.fromkeys((*self._servers.urls, *spares)):
            if other != server and await self._is_current(other):
                if self.continuity is not None and other != self._servers.current:
                    self.continuity.report(f"note: {server} is unavailable; using {other}")
                self._servers.move_to(other)
                return True
        # Machines that are off take long to probe, which must not slow down every read during an outage.
        self._next_probe_s = 2 * time.monotonic() - began_s
        return False

    async def _is_current(self, server: str) -> bool:
        try:
            # Nodes before 0.6.0 have no readiness check.
            answer = await self._send(server, "GET", f"{server}/api/health", None, {}, _PROBE_TIMEOUT_S)
        except ServerUnreachable:
            return False
        return answer.status_code == 200 and not is_stale(answer.headers)

    def _attempts(self) -> Attempts:
        # Imported here, as most requests are answered at once.
        from random import Random

        return Attempts(len(self._servers.urls), self._retry_for_s, Random())

    def _headers(self) -> dict[str, str]:
        headers = {"User-Agent": USER_AGENT}
        return headers if self.credentials is None else {**headers, "Authorization": self.credentials.header}

    @abstractmethod
    async def _send(
        self, server: str, method: str, url: str, content: bytes | None, headers: Mapping[str, str], timeout_s: float
    ) -> Answer:
        """Send a request once. Raises ServerUnreachable."""

    @abstractmethod
    def _pieces(
        self, path: str, params: Mapping[str, Scalar], headers: Mapping[str, str]
    ) -> AbstractAsyncContextManager[tuple[Mapping[str, str], AsyncPieces]]:
        """The headers and the pieces of a streamed answer. Raises as `request`."""

    @abstractmethod
    async def _pause(self, seconds: float) -> None:
        """Wait before a repetition."""
