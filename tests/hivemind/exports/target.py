"""An HTTP server that takes logs as Elasticsearch does, and fails as told."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import trio

from runtime.registry.http import serve_connection
from runtime.registry.messages import RegistryRequest, RegistryResponse


class FakeElasticsearch:
    """
    Attributes:
        stored: the messages by the ids of their documents.
        requests: the number of accepted requests.
        answer: a status and a body for all requests, instead of storing them.
        pause_s: how long each request takes.
        doubled: ids that were sent again although they had been stored.
    """

    def __init__(self) -> None:
        self.stored: dict[str, str] = {}
        self.doubled: list[str] = []
        self.requests = 0
        self.authorization = ""
        self.tenant_id: str | None = None
        self.answer: tuple[int, bytes] | None = None
        self.pause_s = 0.0
        self.url = ""

    @property
    def messages(self) -> list[str]:
        return list(self.stored.values())

    async def _handle(self, request: RegistryRequest) -> RegistryResponse:
        body = b"".join([piece async for piece in request.body])
        await trio.sleep(self.pause_s)
        if self.answer is not None:
            return _make_response(*self.answer)
        assert (request.method, request.path) == ("POST", "/_bulk")
        self.requests += 1
        self.authorization = request.headers.get("authorization", "")
        self.tenant_id = request.headers.get("x-scope-orgid")
        rows = [json.loads(row) for row in body.splitlines()]
        items = []
        for action, document in zip(rows[::2], rows[1::2], strict=True):
            name = action["create"]["_id"]
            known = name in self.stored
            if known:
                self.doubled.append(name)
            else:
                self.stored[name] = document["message"]
            items.append({"create": {"status": 409 if known else 201}})
        failed = any(item["create"]["status"] == 409 for item in items)
        return _make_response(200, json.dumps({"errors": failed, "items": items}).encode())


def _make_response(status: int, body: bytes) -> RegistryResponse:
    return RegistryResponse(status=status, headers={"Content-Length": str(len(body))}, body=body)


@asynccontextmanager
async def elasticsearch() -> AsyncIterator[FakeElasticsearch]:
    target = FakeElasticsearch()
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    target.url = f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, partial(serve_connection, handler=target._handle), listeners)
        yield target
        nursery.cancel_scope.cancel()
