"""Serves the world of a valid request on a loopback port, and checks what a client exchanges with it."""

import gzip
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from datetime import datetime
from typing import Any

import trio
import zstandard

from api.catalog import all_routes
from api.serve import serve
from tests.api.valid_requests import ValidRequest, prepare_request

ROUTES = {route.name: route for route in all_routes()}
FIRST_EVENT = "e1.1.0"


class Recorder:
    """The API as an ASGI application that records requests, and the bodies in both directions."""

    def __init__(self, request: ValidRequest) -> None:
        self.request, self.url = request, ""
        self.targets: list[tuple[str, str]] = []
        self.received = self.sent = b""

    def __getattr__(self, name: str) -> Any:
        return getattr(self.request.world.app, name)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        async def record_request() -> Any:
            message = await receive()
            self.received += message.get("body", b"")
            return message

        async def record_response(message: Any) -> None:
            self.sent += message.get("body", b"")
            await send(message)

        self.targets.append((scope["method"], scope["path"]))
        await self.request.world.app(scope, record_request, record_response)

    def check_exchange(self, result: Any) -> None:
        """Check that the whole body arrived, and that `result` has all values of the response, or of its items."""
        text = gzip.decompress(self.sent) if self.sent.startswith(b"\x1f\x8b") else self.sent
        # The HTTP library also accepts zstd if the standard library has it.
        text = zstandard.decompress(text) if text.startswith(zstandard.FRAME_HEADER) else text
        listing, data = self.request.route.listing, json.loads(text)["data"]
        assert list(find_losses(self.request.body, json.loads(self.received or "null"))) == []
        assert list(find_losses(data[listing.key] if listing else data, result)) == []
        assert result


@asynccontextmanager
async def serve_request(operation: str) -> AsyncIterator[Recorder]:
    """The block must send `operation`, such as ``GET /apps``."""
    async with prepare_request(ROUTES[operation]) as request, trio.open_nursery() as nursery:
        server, shutdown = Recorder(request), trio.Event()
        [(host, port)] = await nursery.start(
            lambda task_status: serve(server, bind=[("127.0.0.1", 0)], shutdown=shutdown, task_status=task_status)
        )
        server.url = f"http://{host}:{port}"
        yield server
        shutdown.set()
    assert (request.route.method, f"/api{request.path}") in server.targets


def find_losses(original: Any, copy: Any, path: str = "") -> Iterator[str]:
    """Yield the paths at which `copy` lacks a value of `original`. Clients may leave out empty values."""
    if isinstance(original, dict) and isinstance(copy, dict):
        for key, value in original.items():
            yield from find_losses(value, copy.get(key), f"{path}.{key}")
    elif isinstance(original, list) and isinstance(copy, list | tuple) and len(original) == len(copy):
        for one, other in zip(original, copy, strict=True):
            yield from find_losses(one, other, f"{path}[]")
    elif original and original != copy and _normalise(original) != _normalise(copy):
        yield f"{path}: {original!r} became {copy!r}"


def _normalise(value: Any) -> Any:
    """Times have several spellings, and Go has quantities as strings."""
    try:
        return datetime.fromisoformat(str(value))
    except ValueError:
        return str(value)
