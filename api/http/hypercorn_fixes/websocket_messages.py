"""Delivers empty WebSocket messages, and limits the number of messages that the app has not read.

quart-trio 0.12 and 0.13 read ``event.get("bytes") or event["text"]``, which turns an empty binary message into None.
Version 0.13 also has an unlimited queue of unread messages.
"""

from typing import Any, cast

import trio
from hypercorn.typing import ASGIReceiveCallable, ASGIReceiveEvent, ASGISendCallable
from quart_trio.asgi import TrioASGIWebsocketConnection
from quart_trio.wrappers import TrioWebsocket

MAX_UNREAD = 10
"""The maximum number of unread messages in quart-trio's queue.

Further messages wait in hypercorn's queue, and then in the socket buffers.
"""
_CAPACITY_KEY = "hivemind.room"


class Websocket(TrioWebsocket):
    async def receive(self) -> str | bytes:
        message = await super().receive()
        _get_unread_queue_semaphore(self.scope).release()
        return message


class WebsocketConnection(TrioASGIWebsocketConnection):
    async def __call__(self, receive: ASGIReceiveCallable, send: ASGISendCallable) -> None:
        cast("dict[str, Any]", self.scope)[_CAPACITY_KEY] = trio.Semaphore(MAX_UNREAD)

        async def receive_next() -> ASGIReceiveEvent:
            event = await receive()
            if event["type"] == "websocket.disconnect":
                # Cancel here, because quart-trio 0.13 would first raise an error in the app and log it.
                connected.cancel()
                await trio.sleep_forever()
            elif event["type"] == "websocket.receive":
                await _get_unread_queue_semaphore(self.scope).acquire()
                if event.get("bytes") == b"":
                    # The library passes on the value of "text" without checking its type.
                    return {"type": "websocket.receive", "bytes": None, "text": b""}  # type: ignore[typeddict-item]
            return event

        with trio.CancelScope() as connected:
            await super().__call__(receive_next, send)


def _get_unread_queue_semaphore(scope: Any) -> trio.Semaphore:
    return cast("trio.Semaphore", scope[_CAPACITY_KEY])
