"""Tests that streams signal the loss of the leader, and that reads at a leaderless node are marked as stale."""

import json
from typing import Any

import pytest
import trio
import trio.testing
from quart.testing.connections import WebsocketResponseError

from api.catalog import all_routes, list_websocket_routes
from api.events.feed import EventFeed, EventFilter
from api.events.sse import EventStreamBody
from api.http.request import Request
from api.http.shutdown_signal import ShutdownSignal
from consensus.authorization.namespace_scope import EVERYWHERE
from consensus.log.errors import Unavailable
from tests.api.valid_requests import prepare_request
from tests.api.websocket_end import WebsocketDisconnectError

SIGNAL_WITHIN_S = 15
SOCKETS = ("/ws", "/graphql", "/requests")
NEED_NO_LEADER = ("/containers/{container_id}/exec", "/containers/{container_id}/port-forward")
STREAMS = [
    route
    for route in all_routes()
    if route.media_type == "text/event-stream" or any(each.name == "follow" for each in route.parameters)
]


def lose_leader(world: Any, for_s: float = 5.0) -> None:
    world.cluster.leader_id, world.cluster.last_leader_contact_s = None, for_s


def test_the_test_cases_cover_every_websocket_route() -> None:
    assert {route.path for route in list_websocket_routes()} == {*SOCKETS, *NEED_NO_LEADER}


@pytest.mark.parametrize("path", SOCKETS)
async def test_a_websocket_signals_the_loss_of_the_leader(world, admin, mock_clock, path) -> None:
    headers = {**admin.headers, "Sec-WebSocket-Protocol": "graphql-transport-ws"}
    async with world.app.test_client().websocket(f"/api{path}", headers=headers) as socket:
        if path == "/graphql":
            await socket.send(json.dumps({"type": "connection_init"}))
            payload = {"query": "subscription { events { id } }"}
            await socket.send(json.dumps({"type": "subscribe", "id": "s", "payload": payload}))
        if path != "/ws":
            await socket.receive()
        while not world.app.closing.waiting:
            await trio.testing.wait_all_tasks_blocked(0.01)
        lose_leader(world)
        mock_clock.autojump_threshold = 0
        with trio.fail_after(SIGNAL_WITHIN_S):
            if path == "/requests":
                assert (await socket.receive_json())["greeting"]["stale"]
            else:
                with pytest.raises(WebsocketDisconnectError, match="4503"):
                    await socket.receive()


@pytest.mark.slow
@pytest.mark.parametrize("route", STREAMS, ids=lambda route: route.path)
async def test_a_stream_signals_the_loss_of_the_leader(route, monkeypatch) -> None:
    monkeypatch.setattr("api.http.leader_contact.CUT_OFF_AFTER_S", 0.01)
    monkeypatch.setattr("api.http.leader_contact._MIN_PAUSE_S", 0.01)
    async with prepare_request(route) as request:
        world, query = request.world, b"follow=true" if route.path.endswith("/logs") else b""
        headers = [(b"authorization", (await world.login())["Authorization"].encode())]
        path = "/api" + request.path.removeprefix("/api").partition("?")[0]
        scope = {"type": "http", "method": "GET", "path": path, "query_string": query, "headers": headers}
        reply = await world.app.handle_request(Request({**scope, "client": ("127.0.0.1", 1)}, trio.sleep_forever))
        assert reply.status == 200, reply.body
        with trio.fail_after(SIGNAL_WITHIN_S):
            async with reply.body as pieces:
                lose_leader(world)
                while b"no leader" not in await anext(pieces):
                    continue


async def test_neither_filtered_events_nor_an_election_disturb_heartbeats(world, mock_clock) -> None:
    feed = EventFeed(world.fsm, since=None, wanted=EventFilter(EVERYWHERE, frozenset({"alert_created"})))
    body = EventStreamBody(feed, ShutdownSignal(), world.cluster, heartbeat_s=15, still_allowed=lambda: True)
    await anext(body)
    lose_leader(world, for_s=2)
    mock_clock.autojump_threshold = 0

    async def keep_busy() -> None:
        for number in range(4):
            await trio.sleep(10)
            await world.deploy(f"other{number}", replicas=0)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_busy)
        for due_s in (15, 30):
            assert (await anext(body)).startswith(b": heartbeat")
            assert trio.current_time() == pytest.approx(due_s)


async def test_without_a_leader_reads_are_marked_stale_and_new_streams_are_refused(world, admin, mock_clock) -> None:
    client = world.app.test_client()
    ready = await client.get("/api/health/ready")
    assert (ready.status_code, "X-Hivemind-Stale" in ready.headers) == (200, False)
    lose_leader(world)
    async with client.websocket("/api/ws", headers=admin.headers) as socket:
        with pytest.raises(WebsocketResponseError) as refused:
            await socket.receive()
    assert refused.value.response.status_code == 503
    mock_clock.autojump_threshold = 0
    statuses = {
        "health": 200,
        "health/ready": 503,
        "stream/events": 503,
        "apps?wait=999&timeout=600": 200,
        "apps/x": 404,
    }
    for path, status in statuses.items():
        with trio.fail_after(SIGNAL_WITHIN_S):
            answer = await client.get(f"/api/{path}", headers=admin.headers)
        assert (answer.status_code, answer.headers["X-Hivemind-Stale"]) == (status, "true"), path
    assert "unconfirmed" in (await answer.get_json())["error"]["message"]


async def test_a_node_that_cannot_catch_up_is_not_ready(world, monkeypatch) -> None:
    async def fail() -> None:
        raise Unavailable("the leader does not respond")

    world.cluster.lag(trio.lowlevel.checkpoint, has_received=True)
    with monkeypatch.context() as patch:
        patch.setattr(world.cluster, "catch_up", fail)
        assert (await world.app.test_client().get("/api/health/ready")).status_code == 503
    assert (await world.app.test_client().get("/api/health/ready")).status_code == 200


async def test_last_event_id_overrides_the_initial_position_on_reconnect(world, admin) -> None:
    await world.deploy(replicas=1)
    world.app.closing.close()
    newest = EventFeed(world.fsm, since=None, wanted=EventFilter(EVERYWHERE)).last_id
    headers = {**admin.headers, "Last-Event-ID": newest}
    answer = await world.app.test_client().get("/api/stream/events?since=e1.0.0", headers=headers)
    assert (answer.status_code, b"data:" in await answer.get_data()) == (200, False)
