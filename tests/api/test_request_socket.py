"""Tests API requests that are multiplexed over one WebSocket."""

import json
from typing import Any

import pytest
import trio

from api.dispatch.request_socket import MAX_REQUESTS
from tests.api.websocket_end import WebsocketDisconnectError


async def open_socket(world: Any, name: str = "olga") -> Any:
    headers = await world.login(name)
    return world.app.test_client().websocket("/api/requests", headers=headers)


async def send_message(socket: Any, **message: Any) -> None:
    await socket.send(json.dumps(message))


async def test_reads_writes_and_errors_match_those_of_http_requests(world: Any) -> None:
    await world.deploy("web", replicas=1)
    async with await open_socket(world) as socket:
        greeting = (await socket.receive_json())["greeting"]
        assert (greeting["username"], greeting["operations"]["POST /scale"]) == ("olga", None)
        assert "POST /users" not in greeting["operations"]
        await send_message(socket, id=1, path="/apps?fields=name")
        answer = await socket.receive_json()
        assert (answer["id"], answer["status"], answer["body"]["data"]["apps"]) == (1, 200, [{"name": "web"}])
        await send_message(socket, id=2, path="/apps?fields=name", headers={"if-none-match": answer["tag"]})
        assert (await socket.receive_json())["status"] == 304
        await send_message(socket, id=3, method="POST", path="/scale", body={"name": "web", "replicas": 2})
        assert (await socket.receive_json())["body"]["data"]["new_replicas"] == 2
        for path, status in {"/apps/none": 404, "/nothing": 404, "/users": 403, "/apps?limit=x": 400}.items():
            await send_message(socket, id=4, path=path)
            answer = await socket.receive_json()
            assert (answer["status"], answer["body"]["success"]) == (status, False), path


async def test_a_blocking_read_does_not_delay_other_requests(world: Any) -> None:
    await world.deploy("web", replicas=1)
    async with await open_socket(world) as socket:
        await socket.receive_json()
        await send_message(socket, id=1, path="/apps")
        now = await socket.receive_json()
        waiting = {"path": f"/apps?wait={now['index']}", "headers": {"if-none-match": now["tag"]}}
        await send_message(socket, id=2, **waiting)
        await send_message(socket, id=3, **waiting)
        await send_message(socket, id=3, cancel=True)
        assert await socket.receive_json() == {"id": 3, "status": 0}
        await send_message(socket, id=9, cancel=True)
        assert await socket.receive_json() == {"id": 9, "status": 0}
        await send_message(socket, id=4, method="POST", path="/scale", body={"name": "web", "replicas": 3})
        with trio.fail_after(5):
            answers = {answer["id"]: answer for answer in [await socket.receive_json(), await socket.receive_json()]}
        assert answers[2]["body"]["data"]["apps"][0]["replicas"] == 3


async def test_streams_are_sent_in_chunks(world: Any) -> None:
    (task_id,) = await world.deploy("web", replicas=1)
    async with await open_socket(world) as socket:
        await socket.receive_json()
        await send_message(socket, id=1, path=f"/containers/{task_id}/logs?follow=true")
        assert isinstance((await socket.receive_json())["piece"], str)


async def test_the_greeting_lists_the_permitted_operations_of_a_namespaced_user(world: Any, make_client: Any) -> None:
    admin = make_client(world, await world.login())
    granted = [{"verb": "read", "resource": "apps", "scope": "namespace/shop"}]
    await admin.send("POST", "/roles", {"name": "reader", "permissions": granted})
    await admin.send("POST", "/users", {"username": "nina", "password": "nina-password", "role": "reader"})
    async with await open_socket(world, "nina") as socket:
        operations = (await socket.receive_json())["greeting"]["operations"]
    assert operations["GET /apps"] == ["shop"]
    assert "GET /nodes" not in operations


async def test_only_writes_count_against_the_rate_limit(make_world: Any) -> None:
    world = make_world(requests_per_ip_per_minute=4)
    await world.found()
    async with await open_socket(world) as socket:
        await socket.receive_json()
        for _ in range(10):
            await send_message(socket, id=1, path="/apps")
            assert (await socket.receive_json())["status"] == 200
        statuses = []
        for _ in range(4):
            await send_message(socket, id=1, method="POST", path="/restart", body={"name": "none"})
            statuses.append((await socket.receive_json())["status"])
        assert statuses == [404, 404, 404, 429]


async def test_too_many_concurrent_requests_are_refused(world: Any) -> None:
    async with await open_socket(world) as socket:
        await socket.receive_json()
        for number in range(MAX_REQUESTS + 1):
            await send_message(socket, id=number, path="/apps?wait=999999")
        answer = await socket.receive_json()
        assert (answer["id"], answer["status"]) == (MAX_REQUESTS, 429)


@pytest.mark.parametrize("message", ["{", '{"id": "x"}', "[]"])
async def test_unreadable_messages_end_the_connection(world: Any, message: str) -> None:
    async with await open_socket(world) as socket:
        await socket.receive_json()
        await socket.send(message)
        with pytest.raises(WebsocketDisconnectError):
            await socket.receive()
