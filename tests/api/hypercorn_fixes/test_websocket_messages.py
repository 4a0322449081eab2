"""Tests how the app receives a client's WebSocket messages."""

from typing import Any

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

SENT = 5000


async def exec_scope(world: Any) -> dict[str, Any]:
    """The ASGI scope of a client that opens a shell."""
    (task_id,) = await world.deploy("web", replicas=1)
    token = (await world.login("olga"))["Authorization"].removeprefix("Bearer ")
    return {
        "type": "websocket",
        "asgi": {"spec_version": "2.3"},
        "http_version": "1.1",
        "scheme": "ws",
        "path": f"/api/containers/{task_id}/exec",
        "query_string": f"token={token}".encode(),
        "root_path": "",
        "headers": [],
        "client": ("127.0.0.1", 1),
        "subprotocols": [],
        "extensions": {"websocket.http.response": {}},
    }


async def test_unread_websocket_messages_cause_backpressure(world: Any) -> None:
    """The client does not read the command's output, so the command takes no more input.

    The remaining messages must not fill the node's memory."""
    scope = await exec_scope(world)
    events = iter([{"type": "websocket.connect"}])
    taken = 0
    accepted = trio.Event()

    async def receive() -> Any:
        nonlocal taken
        if (event := next(events, None)) is not None:
            return event
        if taken == SENT:
            await trio.sleep_forever()
        taken += 1
        return {"type": "websocket.receive", "bytes": b"\x00x", "text": None}

    async def send(event: Any) -> None:
        if event["type"] == "websocket.accept":
            accepted.set()
            return
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.app, scope, receive, send)
        with trio.fail_after(10):
            await accepted.wait()
            await trio.testing.wait_all_tasks_blocked()
        assert 0 < taken < SENT / 10
        nursery.cancel_scope.cancel()


async def test_a_client_disconnect_is_not_an_error(world: Any) -> None:
    scope = await exec_scope(world)
    to_app, from_client = trio.open_memory_channel[Any](1)
    to_client, from_app = trio.open_memory_channel[Any](10)
    with capture_logs() as logs, trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.app, scope, from_client.receive, to_client.send)
            await to_app.send({"type": "websocket.connect"})
            assert (await from_app.receive())["type"] == "websocket.accept"
            await trio.testing.wait_all_tasks_blocked()
            await to_app.send({"type": "websocket.disconnect", "code": 1006})
    assert logs == []
    with pytest.raises(trio.WouldBlock):
        from_app.receive_nowait()
