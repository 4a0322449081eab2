"""Cancels an ASGI app's task when its client disconnects, and closes its message queue when it ends.

hypercorn only sends the app a disconnect message, so the app would need a second task per request to receive it.
hypercorn also leaves the message queue open after the app has ended, so the connection hangs forever once the queue is
full.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio
from hypercorn.config import Config
from hypercorn.trio.task_group import TaskGroup, _handle
from hypercorn.typing import AppWrapper, ASGIReceiveEvent, ASGISendEvent, Scope

Send = Callable[[ASGISendEvent | None], Awaitable[None]]


class AppTasks(TaskGroup):
    """The task group that runs the ASGI app for one connection's requests."""

    async def spawn_app(
        self, app: AppWrapper, config: Config, scope: Scope, send: Send
    ) -> Callable[[ASGIReceiveEvent], Awaitable[None]]:
        """Start the app, and return the function that passes the client's messages to it."""
        messages, taken = trio.open_memory_channel[ASGIReceiveEvent](config.max_app_queue_size)
        running = trio.CancelScope()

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

        async def run() -> None:
            with running, taken:
                await _handle(app, config, scope, taken.receive, send, trio.to_thread.run_sync, trio.from_thread.run)

        if self._nursery is None:
            raise RuntimeError("enter the task group before starting an app in it")
        self._nursery.start_soon(run)
        return put
