"""Send requests to a cloud provider's HTTP API, retrying where that is safe and respecting rate limits."""

import random
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import httpx2
import msgspec
import trio

from api.interfaces.cloud_types import CloudAway, CloudError, CloudMissing, CloudRefusal
from runtime.backoff import Backoff
from runtime.request_errors import REQUEST_ERRORS, describe_error, parse_retry_after_s

TIMEOUT_S = 30.0
RETRY_TIMEOUT_S = 20.0
"""How long a request is retried. If a longer wait is needed, the caller must retry."""
MAX_ATTEMPTS = 4
_MAX_PAUSE_S = 3600.0
_MAX_MESSAGE_CHARS = 1000

Authorise = Callable[[httpx2.Request], Awaitable[None]]
"""Adds the credentials to a request. Raises CloudError."""


class ProviderErrorResponse(msgspec.Struct, frozen=True):
    """A provider's error response, parsed and classified.

    Attributes:
        throttled: the request had no effect, and may be retried after `pause_s` or the response's `Retry-After`.
        refused: a retry would fail too, even though the HTTP status indicates a server error.
    """

    message: str
    throttled: bool = False
    missing: bool = False
    refused: bool = False
    pause_s: float = 0.0


class ProviderHttpClient:
    """An HTTP client for one account at a cloud provider, with authentication, retries and rate limiting.

    Args:
        name: the provider's name, for error messages.
        fault: parses an error response.
    """

    def __init__(
        self,
        name: str,
        client: httpx2.AsyncClient,
        authorise: Authorise,
        fault: Callable[[httpx2.Response], ProviderErrorResponse],
        *,
        rng: random.Random,
    ) -> None:
        self._name = name
        self._client = client
        self._authorise = authorise
        self._fault = fault
        self._rng = rng
        self._quiet_until = 0.0

    async def json(
        self,
        method: str,
        url: str,
        *,
        params: Mapping[str, str] | None = None,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
        repeat: bool = True,
    ) -> Any:
        """Send a request, and return the decoded JSON response, or None if the body is empty.

        Temporary failures are retried unless `repeat` is False. Raises CloudRefusal, CloudMissing or CloudAway.
        """
        content = None if body is None else msgspec.json.encode(body)
        more = {} if body is None else {"Content-Type": "application/json"}
        answer = await self.ask(
            method, url, params=params, content=content, headers={**more, **(headers or {})}, repeat=repeat
        )
        try:
            return msgspec.json.decode(answer.content) if answer.content.strip() else None
        except msgspec.DecodeError as error:
            raise CloudAway(f"{self._name}: the response is not JSON: {error}") from error

    async def ask(
        self,
        method: str,
        url: str,
        *,
        params: Mapping[str, str] | None = None,
        content: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        repeat: bool = True,
    ) -> httpx2.Response:
        """Send a request and return the successful response.

        Temporary failures are retried unless `repeat` is False.

        Raises CloudRefusal, CloudMissing or CloudAway.
        """
        pauses = Backoff(first_s=0.5, last_s=8.0)
        deadline = trio.current_time() + RETRY_TIMEOUT_S
        for attempts_left in reversed(range(MAX_ATTEMPTS if repeat else 1)):
            try:
                return await self._send_once(method, url, params, content, headers)
            except CloudAway as error:
                pause_s = max(error.retry_after_s, pauses.next_delay_s() * self._rng.uniform(0.5, 1.0))
                if not attempts_left or trio.current_time() + pause_s > deadline:
                    raise
            await trio.sleep(pause_s)
        raise AssertionError("the last attempt returns or raises")

    async def _send_once(
        self,
        method: str,
        url: str,
        params: Mapping[str, str] | None,
        content: bytes | None,
        headers: Mapping[str, str] | None,
    ) -> httpx2.Response:
        quiet_s = self._quiet_until - trio.current_time()
        if quiet_s > RETRY_TIMEOUT_S:
            raise CloudAway(f"{self._name} asks for a pause of {quiet_s:.0f} s", retry_after_s=quiet_s, refused=True)
        await trio.sleep(max(0.0, quiet_s))
        try:
            request = self._client.build_request(
                method, url, params=dict(params) if params else None, content=content, headers=dict(headers or {})
            )
        except httpx2.InvalidURL as error:
            raise CloudRefusal(f"{self._name}: {error}") from error
        await self._authorise(request)
        try:
            answer = await self._client.send(request)
        except httpx2.ConnectError as error:
            raise CloudAway(f"{self._name}: {describe_error(error)}", refused=True) from error
        except REQUEST_ERRORS as error:
            raise CloudAway(f"{self._name}: {describe_error(error)}") from error
        if answer.is_success:
            return answer
        raise self._make_cloud_error(answer)

    def _make_cloud_error(self, answer: httpx2.Response) -> CloudError:
        fault = self._fault(answer)
        # Proxies respond with HTML pages, which are useless as messages.
        is_text = fault.message.strip() and not fault.message.lstrip().startswith("<")
        words = f"{self._name}: {fault.message[:_MAX_MESSAGE_CHARS] if is_text else f'answers {answer.status_code}'}"
        pause_s = min(_MAX_PAUSE_S, parse_retry_after_s(answer) or fault.pause_s)
        if fault.throttled or answer.status_code == 429:
            self._quiet_until = max(self._quiet_until, trio.current_time() + pause_s)
            return CloudAway(words, retry_after_s=pause_s, refused=True)
        if fault.missing or answer.status_code == 404:
            return CloudMissing(words)
        if (answer.status_code >= 500 or answer.status_code == 408) and not fault.refused:
            return CloudAway(words, retry_after_s=pause_s)
        return CloudRefusal(words)


def parse_json_object(answer: httpx2.Response) -> dict[str, Any]:
    """Return a response's JSON object, or an empty dict if it has none, as with an error page from a proxy."""
    try:
        content = msgspec.json.decode(answer.content)
    except msgspec.DecodeError:
        return {}
    return content if isinstance(content, dict) else {}
