"""Sends exports by HTTP."""

from __future__ import annotations

import base64
import re
import ssl
from collections.abc import Awaitable, Callable
from types import TracebackType

import httpx2
import trio

from hivemind.exports import protobuf
from hivemind.exports.delivery import Refused, RequestTooLarge, TargetAway, TargetRefuses
from runtime.request_errors import REQUEST_ERRORS, parse_retry_after_s

TIMEOUT = httpx2.Timeout(60.0, connect=10.0)
"""Busy targets take long for a batch, and would get it again after a timeout."""
_FINAL = frozenset({400, 415, 422})
"""The codes for items that no repetition improves. Others, such as 401 and 404, end when the target or the settings are
corrected."""
_LONGEST_PAUSE_S = 60.0
_REASON_LENGTH = 300
PROTOBUF = "application/x-protobuf"


class HttpTarget:
    """A context manager: leaving it closes the connections.

    `login`: returns the content of the secret with the login, or None. Raises LookupError if it is not available.
    """

    def __init__(self, endpoint: str, login: Callable[[], bytes | None]) -> None:
        self.endpoint = endpoint
        self._login = login
        self._client: httpx2.AsyncClient | None = None

    async def __aenter__(self) -> HttpTarget:
        # Unlike httpx2's own context, this one follows SSL_CERT_FILE and the machine's certificates. To read them takes
        # 40 ms.
        context = await trio.to_thread.run_sync(ssl.create_default_context)
        self._client = httpx2.AsyncClient(timeout=TIMEOUT, trust_env=False, verify=context)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._client is not None:
            await self._client.aclose()

    async def post(self, url: str, body: bytes, content_type: str) -> httpx2.Response:
        """The successful answer. Raises TargetAway, TargetRefuses."""
        assert self._client is not None, "the context was not entered"
        try:
            login = self._login()
        except LookupError as error:
            raise TargetAway(str(error)) from error
        headers = {"Content-Type": content_type}
        if login is not None:
            headers["Authorization"] = authorization(login)
        return await taken(self.endpoint, self._client.post(url, content=body, headers=headers))


async def taken(name: str, request: Awaitable[httpx2.Response]) -> httpx2.Response:
    """The successful answer to `request`. Raises TargetAway, TargetRefuses. `name`: that of the target in errors."""
    try:
        answer = await request
    except REQUEST_ERRORS as error:
        raise TargetAway(f"{name}: {str(error) or type(error).__name__}") from error
    if answer.is_success:
        return answer
    reason = f"{name} answers {answer.status_code}: {_first_line(answer.text)}"
    if answer.status_code == 413:
        raise RequestTooLarge(reason)
    if answer.status_code in _FINAL:
        raise TargetRefuses(reason)
    raise TargetAway(reason, min(_LONGEST_PAUSE_S, parse_retry_after_s(answer)))


def refused_by(answer: httpx2.Response) -> Refused:
    """What a receiver of OTLP has refused of a request that succeeded. Others take a request whole."""
    if answer.headers.get("content-type") != PROTOBUF:
        return Refused()
    try:
        partial = protobuf.fields(protobuf.fields(answer.content)[1])
        count, reason = int(partial[1]), str(partial.get(2, b""), "utf-8", "replace")
    except (LookupError, TypeError, ValueError):
        return Refused()
    return Refused(count, f"{answer.url} refuses {count} items: {_first_line(reason)}") if count else Refused()


def authorization(login: bytes) -> str:
    """The header for a secret: `user:password`, a token, or a whole header such as `ApiKey …`. Raises TargetAway."""
    text = login.decode("utf-8", "replace").strip()
    is_header = " " in text.partition(":")[0]
    if ":" in text and not is_header:
        return f"Basic {base64.b64encode(text.encode()).decode()}"
    if not re.fullmatch(r"[\t -~]+", text):
        # The HTTP client's own error would show the secret.
        raise TargetAway("the secret with the login cannot be sent: a token or a header must be one line of ASCII")
    return text if is_header else f"Bearer {text}"


def _first_line(text: str) -> str:
    return (text.strip().splitlines() or [""])[0][:_REASON_LENGTH]
