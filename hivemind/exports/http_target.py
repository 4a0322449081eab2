"""The authenticated HTTP client that sends exported logs and spans to their target."""

import base64
import re
from collections.abc import Awaitable, Callable
from types import TracebackType

import httpx2
import trio
lazy import httpcore2

from hivemind.exports.delivery import TargetAway
from runtime.outgoing_tls import make_client_context
from runtime.preloading import load
from runtime.request_errors import REQUEST_ERRORS, describe_error

TIMEOUT = httpx2.Timeout(60.0, connect=10.0)
"""A generous timeout: a busy target is slow to process a batch, and would receive it twice after a timeout."""


class HttpTarget:
    """An HTTP client for one export endpoint. Use it as an async context manager, which closes its connections.

    Args:
        login: returns the content of the credentials secret, or None if there is none. Raises LookupError if the secret
            is unavailable.
        tenant_id: the value of the X-Scope-OrgID header, or "" to omit it.
    """

    def __init__(self, endpoint: str, login: Callable[[], bytes | None], tenant_id: str = "") -> None:
        self.endpoint = endpoint
        self._login = login
        self._tenant_id = tenant_id
        self._client: httpx2.AsyncClient | None = None

    async def __aenter__(self) -> HttpTarget:
        # Unlike httpx2's default context, this one honours SSL_CERT_FILE and the system's certificates. Loading them
        # takes 40 ms.
        context = await trio.to_thread.run_sync(make_client_context)
        await load(lambda: httpcore2)  # httpx2 imports it on first use
        self._client = httpx2.AsyncClient(timeout=TIMEOUT, trust_env=False, verify=context)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._client is not None:
            await self._client.aclose()

    async def post(self, url: str, body: bytes, content_type: str) -> httpx2.Response:
        """POST `body` and return the response, whatever its status. Raises TargetAway if there is no response."""
        assert self._client is not None, "the context was not entered"
        try:
            login = self._login()
        except LookupError as error:
            raise TargetAway(str(error)) from error
        headers = {"Content-Type": content_type}
        if login is not None:
            headers["Authorization"] = make_authorization_header(login)
        if self._tenant_id:
            headers["X-Scope-OrgID"] = self._tenant_id
        return await fetch_response(self.endpoint, self._client.post(url, content=body, headers=headers))


async def fetch_response(name: str, request: Awaitable[httpx2.Response]) -> httpx2.Response:
    """Await `request` and return its response. If there is none, raise TargetAway with the target's `name`."""
    try:
        return await request
    except REQUEST_ERRORS as error:
        raise TargetAway(f"{name}: {describe_error(error)}") from error


def make_authorization_header(login: bytes) -> str:
    """Build the Authorization header from a secret. Raises TargetAway if the secret is not valid in a header.

    The secret may be `user:password`, a bearer token, or a complete header value such as `ApiKey …`.
    """
    text = login.decode("utf-8", "replace").strip()
    is_header = " " in text.partition(":")[0]
    if ":" in text and not is_header:
        return f"Basic {base64.b64encode(text.encode()).decode()}"
    if not re.fullmatch(r"[\t -~]+", text):
        # Check here, because the HTTP client's own error would reveal the secret.
        raise TargetAway(
            "the secret with the credentials cannot be sent: a token or a header must be one line of ASCII"
        )
    return text if is_header else f"Bearer {text}"
