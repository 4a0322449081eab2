"""Cancels an ASGI app's task when its client disconnects, and closes its message queue when it ends.

hypercorn only sends the app a disconnect message, so the app would need a second task per request to receive it.
hypercorn also leaves the message queue open after the app has ended, so the connection hangs forever once the queue is
full. It answers a request that the server's exit has cancelled with an empty 500, which clients do not retry.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Any

import trio
from hypercorn.config import Config
from hypercorn.trio.task_group import TaskGroup, _handle
from hypercorn.typing import AppWrapper, ASGIReceiveEvent, ASGISendEvent, Scope

from api.http.errors import Unavailable
from api.http.responses import JSON, encode_error

Send = Callable[[ASGISendEvent | None], Awaitable[None]]
_REFUSAL_TIMEOUT_S = 1.0


class AppTasks(TaskGroup):
    """The task group that runs the ASGI app for one connection's requests."""

    async def spawn_app(
        self, app: AppWrapper, config: Config, scope: Scope, send: Send
    ) -> Callable[[ASGIReceiveEvent], Awaitable[None]]:
        """Start the app, and return the function that passes the client's messages to it."""
        messages, taken = trio.open_memory_channel[ASGIReceiveEvent](config.max_app_queue_size)
        running, has_responded = trio.CancelScope(), False

        async def put(message: ASGIReceiveEvent) -> None:
            if message["type"] == "http.disconnect":
                running.cancel()
                return
            try:
                messages.send_nowait(message)
            except trio.BrokenResourceError:
                return
            except trio.WouldBlock:
                await _put_when_there_is_room(message)

        async def _put_when_there_is_room(message: ASGIReceiveEvent) -> None:
            if message["type"] == "websocket.disconnect":
                running.cancel()
                return
            try:
                await messages.send(message)
            except trio.BrokenResourceError:
                return

        async def reply(message: ASGISendEvent | None) -> None:
            nonlocal has_responded
            # None means that the app has ended. `running` is cancelled only if the client is gone.
            if message is None and not has_responded and not running.cancel_called and _is_cancelled():
                await _send_shutdown_error(scope, send)
            has_responded = True
            await send(message)

        async def run() -> None:
            with running, taken:
                await _handle(app, config, scope, taken.receive, reply, trio.to_thread.run_sync, trio.from_thread.run)

        if self._nursery is None:
            raise RuntimeError("enter the task group before starting an app in it")
        self._nursery.start_soon(run)
        return put


def _is_cancelled() -> bool:
    return trio.current_effective_deadline() == -math.inf


async def _send_shutdown_error(scope: Scope, send: Callable[[Any], Awaitable[None]]) -> None:
    """Respond with 503 to an HTTP request or a WebSocket handshake, although the task is cancelled."""
    error = Unavailable("this node is shutting down; if the request was a write, it may have taken effect")
    body, kind = encode_error(error), "http.response" if scope["type"] == "http" else "websocket.http.response"
    fields = {**error.headers, "Content-Type": JSON, "Content-Length": str(len(body)), "Connection": "close"}
    headers = [(name.lower().encode(), value.encode()) for name, value in fields.items()]
    with trio.move_on_after(_REFUSAL_TIMEOUT_S, shield=True):
        await send({"type": f"{kind}.start", "status": error.status, "headers": headers})
        await send({"type": f"{kind}.body", "body": body})
