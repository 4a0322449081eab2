"""Tests the event streams over WebSocket and SSE."""

import json
from typing import Any

import pytest
import trio
import trio.testing
from quart.testing.connections import WebsocketResponseError

from api.events.feed import EventFeed, EventFilter
from api.events.sse import EventStreamBody
from api.events.websocket import TOO_SLOW
from api.events.websocket import stream_events as run_socket
from api.http.errors import InvalidRequest
from api.http.shutdown_signal import ShutdownSignal
from consensus.authorization.namespace_scope import EVERYWHERE
from consensus.model.event import EventType
from consensus.replica.event_history import EventLog

ALL = EventFilter(EVERYWHERE)


class Sink:
    """A WebSocket that records the messages sent to it."""

    def __init__(self) -> None:
        self.sent: list[dict[str, Any]] = []
        self.closed: tuple[int, str] | None = None
        self.may_send = trio.Event()
        self.may_send.set()

    async def send(self, data: str) -> None:
        await self.may_send.wait()
        await trio.lowlevel.checkpoint()
        self.sent.append(json.loads(data))

    async def receive(self) -> str:
        await trio.sleep_forever()
        return ""

    async def close(self, code: int, reason: str = "") -> None:
        self.closed = (code, reason)


def sse_events(text: str) -> list[dict[str, Any]]:
    """The events that a browser would dispatch: blocks with data (WHATWG HTML 9.2.6)."""
    events = []
    for block in text.split("\n\n"):
        fields = dict(line.split(": ", 1) for line in block.split("\n") if line and not line.startswith(":"))
        if "data" in fields:
            events.append({"type": fields["event"], "data": json.loads(fields["data"]), "id": fields["id"]})
    return events


async def collect_events(feed: EventFeed) -> list[dict[str, Any]]:
    events: list[dict[str, Any]] = []
    while ready := feed.take_client_events():
        events += [{"type": event.type, "data": event.data, "id": event.id} for event in ready]
    return events


async def test_messages_have_the_format_of_the_api_reference(world: Any, admin: Any) -> None:
    client = world.app.test_client()
    token = admin.headers["Authorization"].split()[1]
    with trio.fail_after(5):
        async with client.websocket(f"/api/ws?token={token}&types=container_created,container.started") as socket:
            await trio.testing.wait_all_tasks_blocked()
            await world.deploy(replicas=1)
            created, started = json.loads(await socket.receive()), json.loads(await socket.receive())
    (task,) = world.fsm.state.tasks.values()
    assert created["type"] == "container_created"
    assert created["data"] == {
        "id": task.id,
        "container_id": task.id,
        "name": "web-1",
        "app": "web",
        "node_id": "node-1",
        "status": "created",
        "timestamp": "2025-06-15T15:06:40Z",
    }
    assert created["id"].startswith("e1.")
    assert (started["type"], started["data"]["status"]) == ("container_started", "running")


@pytest.mark.parametrize(
    ("query", "status"),
    [("", 401), ("?token=nonsense", 401), ("?token=%s&types=colour", 400), ("?token=%s&since=x", 400), ("?x=%s", 400)],
)
async def test_a_refused_websocket_gets_an_ordinary_http_error(world: Any, admin: Any, query: str, status: int) -> None:
    token = admin.headers["Authorization"].split()[1]
    async with world.app.test_client().websocket("/api/ws" + query.replace("%s", token)) as socket:
        with pytest.raises(WebsocketResponseError) as refused:
            await socket.receive()
    assert refused.value.response.status_code == status
    assert json.loads(await refused.value.response.get_data())["success"] is False


async def test_the_token_never_reaches_a_log(world: Any, capfd: Any, caplog: Any) -> None:
    async with world.app.test_client().websocket("/api/ws?token=very-secret") as socket:
        with pytest.raises(WebsocketResponseError):
            await socket.receive()
    captured = capfd.readouterr()
    assert "very-secret" not in captured.out + captured.err + caplog.text


async def test_resuming_after_any_event_neither_skips_nor_repeats_events(world: Any, make_world: Any) -> None:
    """A client may also resume on another node with the same state."""
    await world.deploy("web", replicas=3)
    await world.deploy("db", replicas=1)
    other = make_world()
    other.fsm.restore(world.fsm.freeze()())
    history = await collect_events(EventFeed(world.fsm, since="e1.0.0", wanted=ALL))
    assert len(history) > 10
    for position, event in enumerate(history):
        resumed = await collect_events(EventFeed(other.fsm, since=event["id"], wanted=ALL))
        assert resumed == history[position + 1 :]


async def test_sse_and_websocket_send_the_same_events(world: Any, admin: Any) -> None:
    await world.deploy(replicas=2)
    expected = await collect_events(EventFeed(world.fsm, since="e1.0.0", wanted=ALL))
    sink, closing = Sink(), ShutdownSignal()
    with trio.move_on_after(0.2):
        await run_socket(
            sink,
            EventFeed(world.fsm, since="e1.0.0", wanted=ALL),
            closing,
            world.cluster,
            heartbeat_s=15,
            still_allowed=lambda: True,
        )
    assert sink.sent == expected
    text = b""
    client = world.app.test_client()
    headers = {**admin.headers, "Last-Event-ID": "e1.0.0"}
    with trio.fail_after(5):
        async with client.request("/api/stream/events", headers=headers) as connection:
            await connection.send_complete()
            while text.count(b"data: ") < len(expected):
                text += await connection.receive()
            world.app.closing.close()
    streamed = sse_events(text.decode())
    assert [(e["data"], e["id"]) for e in streamed] == [(e["data"], e["id"]) for e in expected]
    assert [e["type"] for e in streamed] == [e["type"].replace("_", ".", 1) for e in expected]
    assert "container.health_changed" in {e["type"] for e in streamed}


async def test_events_are_filtered_by_type_and_resource(world: Any) -> None:
    (task_id,) = await world.deploy("web", replicas=1)
    await world.deploy("db", replicas=1)

    async def matching(types: tuple[str, ...] = (), resources: tuple[str, ...] = ()) -> list[dict[str, Any]]:
        return await collect_events(
            EventFeed(
                world.fsm,
                since="e1.0.0",
                wanted=EventFilter.from_query_parameters(world.fsm.state, EVERYWHERE, types, resources),
            )
        )

    assert {e["type"] for e in await matching(("node.joined", "container_started"))} == {
        "node_joined",
        "container_started",
    }
    for resource in ("app/web", "app:web", "apps/web", "web", f"container/{task_id}", task_id):
        apps = {e["data"]["app"] for e in await matching(("container_started",), (resource,))}
        assert apps == {"web"}, resource
    assert {e["type"] for e in await matching((), ("services",))} == {"service_updated"}
    assert await matching((), ("app/none",)) == []
    for kind in EventType:
        assert EventFilter.from_query_parameters(
            world.fsm.state, EVERYWHERE, [kind.value.replace("_", ".", 1)], []
        ).types == {kind.value}
    with pytest.raises(InvalidRequest, match="types"):
        EventFilter.from_query_parameters(world.fsm.state, EVERYWHERE, ["nothing"], [])


async def test_a_client_too_far_behind_gets_a_gap_event_and_then_the_retained_events(world: Any) -> None:
    world.fsm.events = EventLog(world.fsm.events.freeze(), remembered=5)
    await world.deploy(replicas=6)
    received = await collect_events(EventFeed(world.fsm, since="e1.0.0", wanted=ALL))
    assert received[0]["type"] == "gap"
    assert received[0]["data"]["after"] == "e1.0.0"
    assert received[0]["data"]["until"] == received[0]["id"]
    assert "gap" not in {event["type"] for event in received[1:]}
    resumed = await collect_events(EventFeed(world.fsm, since=received[0]["id"], wanted=ALL))
    assert resumed == received[1:]
    other_epoch = await collect_events(EventFeed(world.fsm, since="e0.999.0", wanted=ALL))
    assert other_epoch[0]["type"] == "gap"
    assert other_epoch[1:] == received[1:]


async def test_an_event_id_from_another_epoch_gets_a_gap_event(world: Any) -> None:
    await world.deploy(replicas=1)
    gap, *events = await collect_events(EventFeed(world.fsm, since="e0.999.0", wanted=ALL))
    interrupted = EventFeed(world.fsm, since="e0.999.0", wanted=ALL).last_id
    assert (await collect_events(EventFeed(world.fsm, since=interrupted, wanted=ALL)))[0]["type"] == "gap"
    assert (gap["type"], gap["data"]["after"], gap["id"]) == ("gap", "e0.999.0", "e1.0.0")
    assert events == await collect_events(EventFeed(world.fsm, since="e0.0.0", wanted=ALL))


async def test_a_slow_client_is_disconnected_with_a_dedicated_close_code(world: Any) -> None:
    """While the client takes one message, more events occur than the event log keeps."""
    world.fsm.events = EventLog(world.fsm.events.freeze(), remembered=5)
    sink = Sink()
    feed = EventFeed(world.fsm, since=None, wanted=ALL)
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:

            async def run() -> None:
                await run_socket(
                    sink, feed, ShutdownSignal(), world.cluster, heartbeat_s=15, still_allowed=lambda: True
                )

            nursery.start_soon(run)
            await trio.testing.wait_all_tasks_blocked()
            sink.may_send = trio.Event()
            await world.deploy("a", replicas=1)
            await trio.testing.wait_all_tasks_blocked()
            await world.deploy("b", replicas=10)
            sink.may_send.set()
    assert sink.closed == (TOO_SLOW.code, TOO_SLOW.reason)


async def test_expired_credentials_close_the_socket(world: Any) -> None:
    sink = Sink()
    feed = EventFeed(world.fsm, since=None, wanted=ALL)
    with trio.fail_after(5):
        await run_socket(sink, feed, ShutdownSignal(), world.cluster, heartbeat_s=0.05, still_allowed=lambda: False)
    assert sink.closed is not None
    assert sink.closed[0] == 4401


async def test_sse_heartbeats_carry_the_position(world: Any) -> None:
    """A client whose filter matches no event must still be able to resume."""
    wanted = EventFilter.from_query_parameters(world.fsm.state, EVERYWHERE, ("alert_created",), ())
    feed = EventFeed(world.fsm, since=None, wanted=wanted)
    body = EventStreamBody(feed, ShutdownSignal(), world.cluster, heartbeat_s=0.05, still_allowed=lambda: True)
    with trio.fail_after(5):
        start = await body.__anext__()
        await world.deploy(replicas=1)
        beat = await body.__anext__()
    newest = world.fsm.events.newest
    assert start.startswith(b"id: e1.")
    assert beat == f": heartbeat\nid: e1.{newest.index}.{newest.number}\n\n".encode()
    assert sse_events((start + beat).decode()) == []


async def test_an_idle_feed_does_no_work_and_wakes_on_shutdown(world: Any) -> None:
    sink, closing = Sink(), ShutdownSignal()
    feed = EventFeed(world.fsm, since=None, wanted=ALL)
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:

            async def run() -> None:
                await run_socket(sink, feed, closing, world.cluster, heartbeat_s=60, still_allowed=lambda: True)

            nursery.start_soon(run)
            await trio.testing.wait_all_tasks_blocked()
            closing.close()
    assert sink.closed is not None
    assert sink.closed[0] == 1001
