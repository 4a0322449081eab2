"""An HTTP request as the server received it."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import trio

from api.http.errors import InvalidRequest, PayloadTooLarge, RequestTimeout
from api.http.query import Query

BODY_TIMEOUT_S = 60.0
"""The timeout for receiving a body that is read as a whole."""


class Request:
    """An HTTP request.

    Attributes:
        path: the decoded path, without the query.
        headers: by lowercase name.
        scope: the ASGI scope.
        body: the body, which is read on demand.
    """

    def __init__(self, scope: Mapping[str, Any], receive: Callable[[], Awaitable[Any]]) -> None:
        path = scope["path"]
        self.scope = scope
        self.method: str = scope["method"]
        # Requests that are meant for a proxy have a full URL instead of a path.
        self.path: str = path if path.startswith("/") else urlsplit(path).path
        self.headers: Mapping[str, str] = {
            name.decode("latin1").lower(): value.decode("latin1") for name, value in scope["headers"]
        }
        self.body = IncomingBody(receive, self.headers.get("content-length"))
        self._query_string: bytes = scope["query_string"]

    def parse_query(self) -> Query:
        """Parse the query string. Raises InvalidRequest if a parameter is given twice."""
        return Query(parse_qsl(self._query_string.decode("latin1"), keep_blank_values=True))


class IncomingBody:
    """A request body that is read from the connection on demand, which applies backpressure to the client.

    Iterate over its chunks, or call `read_all`.
    """

    def __init__(self, receive: Callable[[], Awaitable[Any]], content_length: str | None) -> None:
        self._receive = receive
        self._content_length = content_length
        self._ended = False
        self._whole: bytes | None = None

    def __aiter__(self) -> IncomingBody:
        return self

    async def __anext__(self) -> bytes:
        while not self._ended:
            message = await self._receive()
            if message["type"] != "http.request":
                raise InvalidRequest("the request's body was interrupted")
            self._ended = not message.get("more_body", False)
            if piece := message.get("body"):
                return bytes(piece)
        raise StopAsyncIteration

    async def read_all(self, most_bytes: int) -> bytes:
        """Read the complete body, and cache it for later calls. Raises PayloadTooLarge and RequestTimeout."""
        if self._whole is None:
            too_large = PayloadTooLarge(f"the request's body is too large: expected at most {most_bytes} bytes")
            if self._content_length is not None and int(self._content_length) > most_bytes:
                raise too_large
            pieces = bytearray()
            with trio.move_on_after(BODY_TIMEOUT_S) as waiting:
                async for piece in self:
                    pieces += piece
                    if len(pieces) > most_bytes:
                        raise too_large
            if waiting.cancelled_caught:
                raise RequestTimeout("the request took too long to arrive")
            self._whole = bytes(pieces)
        return self._whole
