"""Handles one HTTP request over ASGI: reads a Request and sends a Reply.

It replaces Quart's implementation for two reasons. Quart starts three more tasks for each request, which accounts for
half the time of a small response. It also sends a stream's headers before it opens the stream, so a missing container
would result in a truncated 200 response. Here, an error at that point still becomes an error response.
"""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any, Protocol

from hypercorn.typing import ASGIReceiveCallable, ASGISendCallable, HTTPScope

from api.http.request import Request
from api.http.responses import Reply

Send = Callable[[Any], Awaitable[None]]


class App(Protocol):
    async def handle_request(self, request: Request) -> Reply: ...

    def reply_with_error(self, error: Exception, request: Request) -> Reply: ...


class HttpConnection:
    """The ASGI handler for one HTTP request.

    The server cancels `__call__` when the client disconnects (hypercorn_fixes/app_task.py).
    """

    def __init__(self, app: App, scope: HTTPScope) -> None:
        self._app = app
        self._scope: Any = scope

    async def __call__(self, receive: ASGIReceiveCallable, send: ASGISendCallable) -> None:
        request = Request(self._scope, receive)
        await self._send(await self._app.handle_request(request), request, send)

    async def _send(self, reply: Reply, request: Request, send: Send) -> None:
        if isinstance(reply.body, bytes):
            await _send_head(reply, send)
            await send({"type": "http.response.body", "body": reply.body, "more_body": False})
            return
        async with AsyncExitStack() as stack:
            try:
                pieces = await stack.enter_async_context(reply.body)
            except Exception as error:
                await self._send(self._app.reply_with_error(error, request), request, send)
                return
            await _send_head(reply, send)
            async for piece in pieces:
                await send({"type": "http.response.body", "body": piece, "more_body": True})
            await send({"type": "http.response.body", "body": b"", "more_body": False})


async def _send_head(reply: Reply, send: Send) -> None:
    headers = [(name.lower().encode("latin1"), value.encode("latin1")) for name, value in reply.headers.items()]
    await send({"type": "http.response.start", "status": reply.status, "headers": headers})
