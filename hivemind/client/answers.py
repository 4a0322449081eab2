"""Decode the API's HTTP responses into results or errors. Does no I/O."""

from collections.abc import Mapping
from typing import Any, Protocol

import msgspec
from msgspec import Struct

from hivemind.client.errors import ApiError, UnexpectedAnswer, is_stale
lazy from hivemind.client.models import Page

RETRYABLE = frozenset({429, 502, 503, 504})
"""The HTTP statuses on which a request is retried.

A write that got a 504 may have taken effect. Its Idempotency-Key makes the API return the original outcome to the
retry.
"""
COME_AGAIN = RETRYABLE
"""An alias of `RETRYABLE`, kept for compatibility with version 0.2.0."""


class Answer(Protocol):
    """A fully read HTTP response: the subset of httpx's response interface that the client uses."""

    @property
    def status_code(self) -> int: ...

    @property
    def headers(self) -> Mapping[str, str]: ...

    @property
    def text(self) -> str: ...

    def json(self) -> Any: ...


class Response(Struct, frozen=True):
    """A successful API response: its `data`, its ETag, and the X-Hivemind-Index, -Leader and -Stale headers."""

    data: Any
    index: int | None
    leader: str | None
    etag: str | None = None
    stale: bool = False


def response_of(answer: Answer) -> Response:
    """Convert an HTTP response to a `Response`. Raises ApiError if the request failed."""
    content = checked(answer)
    index = answer.headers.get("X-Hivemind-Index")
    return Response(
        content.get("data"),
        None if index is None else int(index),
        answer.headers.get("X-Hivemind-Leader") or None,
        answer.headers.get("ETag"),
        is_stale(answer.headers),
    )


def checked(answer: Answer) -> dict[str, Any]:
    """Return the JSON body of a successful response. Raises ApiError for any other response."""
    try:
        content = answer.json()
    except ValueError as error:
        text = f"the server responded with {answer.status_code} without JSON"
        raise ApiError(answer.status_code, "not_json", text, retry_after_s(answer), answer.headers) from error
    if not isinstance(content, dict) or not content.get("success"):
        raise _make_api_error(answer, content)
    return content


def _make_api_error(answer: Answer, content: Any) -> ApiError:
    problem = content.get("error") if isinstance(content, dict) else None
    if not isinstance(problem, dict):
        problem = {}
    code, message = problem.get("code", "unknown"), problem.get("message", f"status {answer.status_code}")
    return ApiError(
        answer.status_code, code, message, retry_after_s(answer), answer.headers, problem.get("next_steps", ())
    )


def retry_after_s(answer: Answer) -> float:
    text = answer.headers.get("Retry-After", "")
    return float(text) if text.isdecimal() else 0.0


def typed[T](data: Any, kind: type[T]) -> T:
    """Convert `data` to the type `kind`.

    Raises UnexpectedAnswer if it does not fit, which can happen with a server of another version.
    """
    try:
        return msgspec.convert(data, kind)
    except msgspec.ValidationError as error:
        raise UnexpectedAnswer(f"unexpected response from the server: {error}") from error


def page_of[T](data: Any, key: str, kind: type[T]) -> Page[T]:
    """Convert a paginated response, whose items are under `key`, to a `Page`. Raises UnexpectedAnswer."""
    pages = data.get("pagination") or {}
    items = typed(data.get(key), list[kind])  # type: ignore[valid-type]
    total = data.get("total", len(items))
    return Page(items, total, pages.get("next_offset"), pages.get("prev_offset"))
