"""Tests that event streams that are resumed at other nodes return every event exactly once."""

import itertools
from collections.abc import Callable
from contextlib import aclosing
from typing import Any

import pytest
import trio

from tests.support.apps import deploy
from tests.support.event_clients import Event, listed, sse, websocket
from tests.support.leaders import catch_up
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.loop import in_loop
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.slow

EVENTS = 120
PER_STAY = 7


async def change_things(cluster: SimulatedCluster, stop: trio.Event) -> None:
    """Scales an app up and down through different nodes."""
    for number, replicas in zip(itertools.cycle((1, 2, 3)), itertools.cycle((4, 1, 5, 2)), strict=False):
        if stop.is_set():
            return
        async with cluster.async_client(number, timeout_s=30) as client:
            answer = await client.post("/api/scale", json={"name": "moving", "replicas": replicas})
            assert answer.status_code == 200, answer.text
        await trio.sleep(0.2)


async def follow_around(cluster: SimulatedCluster, connect: Callable[..., Any], since: str, start: int) -> list[Event]:
    """Reads a few events at each node, then disconnects while the node is still sending."""
    got: list[Event] = []
    for number in itertools.islice(itertools.cycle((1, 2, 3)), start, None):
        async with connect(cluster, number, since=since) as events, aclosing(events) as stream:
            async for event in stream:
                got.append(event)
                since = event[0]
                if len(got) >= EVENTS:
                    return got
                if len(got) % PER_STAY == 0:
                    break
    raise AssertionError("cycle ends never")


async def follow_changes(cluster: SimulatedCluster, since: str) -> dict[str, list[Event]]:
    """Return what each kind of client has read while the app was scaled."""
    stop = trio.Event()
    results: dict[str, list[Event]] = {}

    async def follow(name: str, connect: Callable[..., Any], start: int) -> None:
        with trio.fail_after(120):
            results[name] = await follow_around(cluster, connect, since, start)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(change_things, cluster, stop)
        async with trio.open_nursery() as clients:
            clients.start_soon(follow, "websocket", websocket, 0)
            clients.start_soon(follow, "sse", sse, 1)
        stop.set()
    return results


def test_clients_that_switch_nodes_see_every_event_once(three: SimulatedCluster) -> None:
    deploy(three, 1, Sleeper(three, "moving").body(1))
    since = three.loop.run(listed, three, 1)[-1][0]
    results = three.loop.run(follow_changes, three, since)
    catch_up(three)
    remembered = [three.loop.run(listed, three, number, since)[:EVENTS] for number in (1, 2, 3)]
    assert remembered[0] == remembered[1] == remembered[2]
    assert results["websocket"] == remembered[0]
    assert results["sse"] == remembered[0]
    assert {kind for _, kind, _ in remembered[0]} >= {"container_created", "container_started", "container_deleted"}
    ids = [event_id for event_id, _, _ in remembered[0]]
    assert len(set(ids)) == EVENTS


@in_loop
async def test_a_node_that_is_behind_its_client_sends_no_event_twice(three: SimulatedCluster) -> None:
    epoch, index, _ = (await listed(three, 1))[-1][0].split(".")
    ahead = f"{epoch}.{int(index) + 1_000_000}.0"
    async with websocket(three, 2, since=ahead) as events, aclosing(events) as stream:
        with trio.move_on_after(1.0) as quiet:
            await anext(stream)
    assert quiet.cancelled_caught


@pytest.mark.parametrize("since", ["nonsense", "a.b.c", "a.1", "....", "x.-1.0"])
@in_loop
async def test_an_invalid_since_parameter_is_a_400(three: SimulatedCluster, since: str) -> None:
    async with three.async_client(3) as client:
        for path in ("/api/events", "/api/stream/events"):
            answer = await client.get(path, params={"since": since})
            assert answer.status_code == 400
            assert "since" in answer.json()["error"]["message"]
        handshake = {
            "Connection": "Upgrade",
            "Upgrade": "websocket",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
        }
        answer = await client.get("/api/ws", params={"since": since}, headers=handshake)
        assert answer.status_code == 400


@in_loop
async def test_the_event_list_is_filtered_and_paginated(three: SimulatedCluster) -> None:
    async with three.async_client(2, timeout_s=30) as client:

        async def get(**params: str) -> Any:
            answer = await client.get("/api/events", params=params)
            assert answer.status_code == 200, answer.text
            return answer.json()["data"]

        async def settled() -> tuple[Any, Any] | None:
            """All events and the newest ones, if there is no new one meanwhile: an earlier test's app still changes."""
            everything, newest = await get(limit="1000"), await get(limit="5")
            return (everything, newest) if (await get(limit="1000")) == everything else None

        everything, newest = await wait_until_async(settled, 60, "a moment without events")
        joined = await get(types="node_joined,node.left")
        assert {event["type"] for event in joined["events"]} == {"node_joined"}
        assert joined["total"] == 3
        assert newest["events"] == everything["events"][-5:]
        assert newest["pagination"]["prev_offset"] is not None
        assert newest["pagination"]["next_offset"] is None
        first = await get(limit="5", offset="0")
        assert first["events"] == everything["events"][:5]
        after = await get(limit="5", since=first["events"][-1]["id"])
        assert after["events"] == everything["events"][5:10]
        about = await get(resources="app/moving", limit="1000")
        assert 0 < about["total"] < everything["total"]
        assert (await client.get("/api/events", params={"types": "nonsense"})).status_code == 400
        assert (await client.get("/api/events", auth=None, headers={"Authorization": ""})).status_code == 401
