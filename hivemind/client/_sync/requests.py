# Made from _async by scripts/sync_client.py; change it there.
"""Requests whose answers are read at once, with their repetitions. Subclasses send them."""

from __future__ import annotations

import os
from abc import abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager
from typing import TYPE_CHECKING, Any

import msgspec

from hivemind.client._sync.retries import SyncFailover, SyncRetries
from hivemind.client.address import USER_AGENT, address
from hivemind.client.answers import Answer, Response, checked, response_of
from hivemind.client.continuity import Continuity
from hivemind.client.credentials import Credentials
from hivemind.client.errors import ApiError, ServerUnreachable
from hivemind.client.trust import urls_for

if TYPE_CHECKING:
    from hivemind.client._sync.output import SyncPieces
    from hivemind.client.models import Scalar
    from hivemind.client.multiplexed import Piece

CONNECT_TIMEOUT_S = 5.0


class SyncRequests(SyncFailover):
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
        super().__init__(urls_for(servers, ca), retry_for_s, continuity)
        self._ca = ca
        self.credentials = credentials
        self.namespace = namespace
        self._timeout_s = timeout_s

    def request(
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
        return response_of(self._answered(method, path, body, params, headers, timeout_s))

    def text(self, path: str, **params: Scalar) -> str:
        """Get an answer that is text. Raises as `request`."""
        return self.raw("GET", path, params=params)

    def raw(self, method: str, path: str, *, body: Any = None, params: Mapping[str, Scalar] = {}) -> str:
        """Send a request and return the undecoded body of the answer. Raises as `request`."""
        return (self._answered(method, path, body, params, {}, None)).text

    def get(self, path: str, **params: Scalar) -> Any:
        return (self.request("GET", path, params=params)).data

    def post(self, path: str, body: Any = None) -> Any:
        return (self.request("POST", path, body=body)).data

    def post_and_wait(self, path: str, body: Any = None) -> Any:
        """Post a request that may take hours, whatever the client's time limit is."""
        return (self.request("POST", path, body=body, timeout_s=7 * 86400.0)).data

    def put(self, path: str, body: Any = None) -> Any:
        return (self.request("PUT", path, body=body)).data

    def patch(self, path: str, body: Any = None) -> Any:
        return (self.request("PATCH", path, body=body)).data

    def delete(self, path: str, **params: Scalar) -> Any:
        return (self.request("DELETE", path, params=params)).data

    @contextmanager
    def output(self, path: str, **params: Scalar) -> Iterator[Iterator[Piece]]:
        """Stream the output of containers from the `path` of a log. A followed log is resumed at another server.

        Raises as `request`, also from the iterator.
        """
        # Imported here, as most commands read no log.
        from hivemind.client._sync.output import SyncLog

        with closing(SyncLog(self, lambda headers: self._pieces(path, params, headers))) as log:
            log.open()
            yield log

    def _answered(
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
        with SyncRetries(self, is_long=limit_s > self._timeout_s) as retries:
            while True:
                server = self._servers.current
                url = address(server, path, params, self.namespace)
                try:
                    answer = self._send(server, method, url, content, all_headers, limit_s)
                    if answer.status_code >= 400:
                        checked(answer)
                except (ApiError, ServerUnreachable) as error:
                    retries.recover(server, error)
                    continue
                if retries.accept(server, answer.headers, is_read=method == "GET"):
                    return answer

    def _headers(self) -> dict[str, str]:
        headers = {"User-Agent": USER_AGENT}
        return headers if self.credentials is None else {**headers, "Authorization": self.credentials.header}

    @abstractmethod
    def _pieces(
        self, path: str, params: Mapping[str, Scalar], headers: Mapping[str, str]
    ) -> AbstractContextManager[tuple[Mapping[str, str], SyncPieces]]:
        """The headers and the pieces of a streamed answer. Raises as `request`."""
