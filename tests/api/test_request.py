"""Tests the ASGI request wrapper, which receives the body only as the app reads it."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from api.http.errors import ApiError, InvalidRequest, PayloadTooLarge
from api.http.request import Request

END = {"type": "http.request", "body": b"", "more_body": False}


def make_body_chunk(body: bytes) -> dict[str, Any]:
    return {"type": "http.request", "body": body, "more_body": True}


def make_receive(*messages: dict[str, Any]) -> tuple[Callable[[], Awaitable[Any]], list[dict[str, Any]]]:
    """An ASGI `receive` that returns `messages` in turn, and the list of those not yet received."""
    left = list(messages)

    async def receive() -> Any:
        return left.pop(0)

    return receive, left


def make_request(
    receive: Callable[[], Awaitable[Any]], *, path: str = "/api/apps", query: bytes = b"", **headers: str
) -> Request:
    raw = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    scope = {"method": "GET", "path": path, "query_string": query, "headers": raw, "client": ("10.0.0.1", 5)}
    return Request(scope, receive)


async def test_a_body_is_received_only_when_it_is_read() -> None:
    receive, left = make_receive(make_body_chunk(b"one"), make_body_chunk(b""), make_body_chunk(b"two"), END)
    body = make_request(receive).body
    assert len(left) == 4
    assert [part async for part in body] == [b"one", b"two"]
    assert not left


async def test_a_whole_body_can_be_read_twice() -> None:
    receive, _ = make_receive(make_body_chunk(b"one"), make_body_chunk(b"two"), END)
    body = make_request(receive).body
    assert await body.read_all(6) == await body.read_all(6) == b"onetwo"


@pytest.mark.parametrize(
    ("messages", "headers", "error"),
    [
        ([], {"content_length": "7"}, PayloadTooLarge),
        ([make_body_chunk(b"1234"), make_body_chunk(b"567")], {}, PayloadTooLarge),
        ([make_body_chunk(b"1"), {"type": "http.disconnect"}], {"content_length": "2"}, InvalidRequest),
    ],
)
async def test_bodies_that_are_too_large_or_incomplete_are_refused(
    messages: list[dict[str, Any]], headers: dict[str, str], error: type[ApiError]
) -> None:
    receive, left = make_receive(*messages)
    with pytest.raises(error):
        await make_request(receive, **headers).body.read_all(6)
    assert not left


def test_method_path_headers_and_query_come_from_the_scope() -> None:
    receive, _ = make_receive()
    parsed = make_request(receive, path="http://elsewhere:80/api/apps", query=b"a=%C3%BC+1&b=", Accept="x")
    assert (parsed.method, parsed.path) == ("GET", "/api/apps")
    assert parsed.headers == {"accept": "x"}
    assert parsed.parse_query().values == {"a": "ü 1", "b": ""}
    with pytest.raises(InvalidRequest, match="'a' is given twice"):
        make_request(receive, query=b"a=1&a=2").parse_query()
