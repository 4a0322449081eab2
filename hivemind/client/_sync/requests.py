# Made from _async by scripts/sync_client.py; change it there.
"""The client's basic request methods, with retries. Subclasses provide the HTTP transport."""

import os
from abc import abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Any

import msgspec

from hivemind.client._sync.retries import SyncFailover, SyncRetries
from hivemind.client.address import USER_AGENT, address
from hivemind.client.answers import Answer, Response, checked, response_of
from hivemind.client.continuity import Continuity
from hivemind.client.credentials import Credentials
from hivemind.client.errors import ApiError, ServerUnreachable
from hivemind.client.trust import urls_for
lazy from hivemind.client._sync.output import SyncLog, SyncPieces
lazy from hivemind.client.models import Scalar
lazy from hivemind.client.multiplexed import Piece

CONNECT_TIMEOUT_S = 5.0


class SyncRequests(SyncFailover):
    """Sends API requests to one of `servers`, and fails over to the next server on errors.

    Paths are relative to ``/api``. They may include a query, to which parameters are appended.

    A write carries an Idempotency-Key, so that a retry takes effect only once, even on another node. A stale response
    is returned only if no other server is up to date.

    Args:
        servers: node URLs, such as http://127.0.0.1:4483.
        ca: the cluster's CA certificate in PEM, from `hivemind admin ca` or `fetch_ca`. The client then uses TLS even
            for ``http://`` servers, and accepts only this cluster's nodes, under any host name.
        namespace: the namespace for unqualified names and new resources. A call may name another:
            ``client.app("shop/web")``.
        retry_for_s: how long to keep retrying a request after its first failure. 0 disables retries.
        timeout_s: how long to wait for a response.
        continuity: makes requests wait out outages and rate limits, as the CLI does.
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
        """Send a request and return the response.

        `timeout_s` overrides the client's timeout, for long-polling requests (``?wait=``).

        Raises:
            ApiError: the API returned an error.
            ServerUnreachable: no server responded.
        """
        return response_of(self._answered(method, path, body, params, headers, timeout_s))

    def is_reachable(self) -> bool:
        """Return whether the current server responds to one health request, without retries or failover."""
        try:
            self._send(self.server, "GET", f"{self.server}/api/health", None, {}, self._timeout_s)
        except ServerUnreachable:
            return False
        return True

    def text(self, path: str, **params: Scalar) -> str:
        """GET a plain-text response. Raises the same errors as `request`."""
        return self.raw("GET", path, params=params)

    def raw(self, method: str, path: str, *, body: Any = None, params: Mapping[str, Scalar] = {}) -> str:
        """Send a request and return the response body as unparsed text. Raises the same errors as `request`."""
        return (self._answered(method, path, body, params, {}, None)).text

    def get(self, path: str, **params: Scalar) -> Any:
        return (self.request("GET", path, params=params)).data

    def post(self, path: str, body: Any = None) -> Any:
        return (self.request("POST", path, body=body)).data

    def post_and_wait(self, path: str, body: Any = None) -> Any:
        """POST a request that may take hours, overriding the client's timeout."""
        return (self.request("POST", path, body=body, timeout_s=7 * 86400.0)).data

    def put(self, path: str, body: Any = None) -> Any:
        return (self.request("PUT", path, body=body)).data

    def patch(self, path: str, body: Any = None) -> Any:
        return (self.request("PATCH", path, body=body)).data

    def delete(self, path: str, **params: Scalar) -> Any:
        return (self.request("DELETE", path, params=params)).data

    @contextmanager
    def output(self, path: str, **params: Scalar) -> Iterator[Iterator[Piece]]:
        """Stream container output from the log endpoint `path`.

        An interrupted followed log resumes on another server.

        This method and the iterator raise the same errors as `request`.
        """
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
        """Open a streamed GET request, and yield its headers and chunks. Raises the same errors as `request`."""
