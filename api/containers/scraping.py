"""Fetches a page, such as Prometheus metrics, over HTTP from a container's port."""

from contextlib import AbstractAsyncContextManager

import h11
import trio

from api.http.errors import Unavailable
from api.http.responses import RawResponse
from runtime.container_access import ExecStream

MAX_RESPONSE_BYTES = 64 * 1024 * 1024
TIMEOUT_S = 30.0


async def fetch_page(connection: AbstractAsyncContextManager[ExecStream], path: str, accept: str) -> RawResponse:
    """Send a GET request for `path`, and return the response body if the status is 200.

    Raises Unavailable or a GatewayError.

    Args:
        accept: the media types that the client accepts.
    """
    http = h11.Connection(h11.CLIENT)
    headers = [("Host", "localhost"), ("Accept", accept), ("Connection", "close")]
    request = http.send(h11.Request(method="GET", target=path, headers=headers)) or b""
    body, content_type = bytearray(), "text/plain; charset=utf-8"
    with trio.move_on_after(TIMEOUT_S):
        async with connection as stream:
            await stream.send(request + (http.send(h11.EndOfMessage()) or b""))
            ended = False
            while True:
                try:
                    event = http.next_event()
                    if event is h11.NEED_DATA:
                        _, data = await stream.receive()
                        ended = not data
                        http.receive_data(data)
                        continue
                except h11.RemoteProtocolError as error:
                    if ended:
                        raise Unavailable(
                            "the container closed the connection before the end of its response"
                        ) from None
                    raise Unavailable(f"the container does not respond with HTTP: {error}") from None
                match event:
                    case h11.Response(status_code=200):
                        types = [value.decode("latin-1") for name, value in event.headers if name == b"content-type"]
                        content_type = types[0] if types else content_type
                    case h11.Response():
                        raise Unavailable(f"the container responded with {event.status_code} at {path}")
                    case h11.Data():
                        body += event.data
                        if len(body) > MAX_RESPONSE_BYTES:
                            raise Unavailable(f"the container responded with more than {MAX_RESPONSE_BYTES >> 20} MiB")
                    case h11.EndOfMessage():
                        return RawResponse(bytes(body), content_type)
    raise Unavailable(f"the container did not respond within {TIMEOUT_S:g} s")
