"""Tests outgoing peer links: alternating `up` and `down` events, bounded queues, and peers that disappear or stall."""

import random
import time
from itertools import pairwise
from typing import Any, cast

import pytest
import trio
import trio.testing

from hivemind.peer import PeerConfig
from hivemind.peer.client import Dialler
from hivemind.peer.handler_registry import HandlerRegistry
from hivemind.peer.messages import Message, Ping, Pong
from hivemind.peer.metrics import Counters
from hivemind.peer.outgoing_links import OutgoingLink


async def test_messages_travel_in_order_and_one_way(cluster: Any, recorder: Any) -> None:
    a, b = cluster.channel("a"), cluster.channel("b")
    at_a, at_b = recorder(), recorder()
    a.listen(at_a)
    b.listen(at_b)
    assert a.send("b", 0) is False
    await cluster.start(a, b)
    a.connect("b")
    a.connect("b")
    await at_a.until(lambda r: r.changes == [("up", "b")])
    assert at_b.changes == []
    assert b.send("a", 1) is False
    for number in range(2000):
        assert a.send("b", {"n": number})
    await at_b.until(lambda r: len(r.messages) == 2000)
    assert at_b.messages == [("a", {"n": number}) for number in range(2000)]
    a.disconnect("b")
    assert a.send("b", 0) is False
    a.connect("b")
    await at_a.until(lambda r: len(r.changes) == 3)
    assert at_a.changes == [("up", "b"), ("down", "b"), ("up", "b")]
    with pytest.raises(ValueError, match="itself"):
        a.connect("a")


@pytest.mark.slow
async def test_up_and_down_alternate_while_the_other_side_is_killed_and_restarted(cluster: Any, recorder: Any) -> None:
    a = cluster.channel("a")
    at_a = recorder()
    a.listen(at_a)
    a.connect("b")
    await cluster.start(a)
    for round_number in range(3):
        b = cluster.channel("b")
        at_b = recorder()
        b.listen(at_b)
        await cluster.start(b)
        await at_a.until(lambda r, n=round_number: len(r.changes) == 2 * n + 1)
        assert a.send("b", round_number)
        await at_b.until(lambda r, n=round_number: r.messages == [("a", n)])
        await b.aclose()
        await at_a.until(lambda r, n=round_number: len(r.changes) == 2 * n + 2)
        assert not a.send("b", 0)
        await at_a.until(lambda r, n=round_number: r.refusals == ["b"] * (n + 1))
    assert at_a.changes == [("up", "b"), ("down", "b")] * 3


async def test_both_sides_report_the_contact(cluster: Any, recorder: Any) -> None:
    met, meetings = trio.open_memory_channel[tuple[str, str]](9)
    a, b = cluster.channel("a"), cluster.channel("b")
    for channel, name in ((a, "a"), (b, "b")):
        channel.listen(recorder())
        channel.register_contact_listener(lambda peer, name=name: met.send_nowait((name, peer)))
    await cluster.start(a, b)
    a.connect("b")
    with trio.fail_after(5):
        assert {await meetings.receive(), await meetings.receive()} == {("a", "b"), ("b", "a")}


async def test_a_peer_that_never_answers_is_never_up(cluster: Any, recorder: Any) -> None:
    """The kernel accepts the connection, but no handshake follows. Each attempt has a deadline."""
    a = cluster.channel("a", config=PeerConfig(connect_timeout_s=0.2, redial_max_s=0.1))
    at_a = recorder()
    a.listen(at_a)
    (hole,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with hole:
        cluster.addresses["hole"] = hole.socket.getsockname()
        a.connect("hole")
        await cluster.start(a)
        with trio.fail_after(5):
            for _ in range(3):
                await trio.aclose_forcefully(await hole.accept())
        assert at_a.changes == []
        assert not a.send("hole", 1)


@pytest.mark.slow
async def test_a_peer_that_stops_reading_is_down_within_3_s_and_its_queue_is_bounded(
    cluster: Any, recorder: Any, stalled_peer: Any
) -> None:
    """As after SIGSTOP or a pulled cable: the kernel still accepts some bytes, but no answer arrives."""
    config = PeerConfig(link_queue_frames=1000, link_queue_bytes=2_000_000, max_frame_bytes=1_000_000, redial_max_s=0.2)
    a = cluster.channel("a", config=config)
    at_a = recorder()
    a.listen(at_a)
    await cluster.start(a)
    async with trio.open_nursery() as nursery:
        cluster.addresses["stalled"] = await nursery.start(stalled_peer, cluster.identity("stalled"))
        a.connect("stalled")
        await at_a.until(lambda r: r.changes == [("up", "stalled")])
        since_s = trio.current_time()
        sent = 0
        while a.send("stalled", bytes(1000)):
            sent += 1
        # What the kernel takes at once is not in the queue.
        assert 1000 <= sent < 30_000
        await trio.sleep(0.2)
        while a.send("stalled", bytes(10_000)):
            sent += 1
        assert a.metrics().link_messages_dropped >= 2
        await at_a.until(lambda r: r.changes[:2] == [("up", "stalled"), ("down", "stalled")])
        assert trio.current_time() - since_s < 3
        start_s = trio.current_time()
        await a.aclose()
        assert trio.current_time() - start_s < 1
        expected = [("up", "stalled"), ("down", "stalled")] * (len(at_a.changes) // 2)
        assert at_a.changes == expected
        nursery.cancel_scope.cancel()


async def test_a_peer_that_connects_is_dialled_at_once(cluster: Any, recorder: Any) -> None:
    """Otherwise a node that joins or returns would have to wait for a pause that has grown while it was away."""
    a = cluster.channel("a", config=PeerConfig(redial_min_s=30, redial_max_s=60))
    b = cluster.channel("b")
    at_a, at_b = recorder(), recorder()
    a.listen(at_a)
    b.listen(at_b)
    await cluster.start(a)
    a.connect("b")
    await trio.sleep(0.1)
    await cluster.start(b)
    b.connect("a")
    await at_a.until(lambda r: r.changes == [("up", "b")])


@pytest.mark.slow
async def test_an_idle_link_stays_up(cluster: Any, recorder: Any) -> None:
    config = PeerConfig(ping_interval_s=0.1, link_silence_s=0.4)
    a, b = cluster.channel("a", config=config), cluster.channel("b", config=config)
    at_a = recorder()
    a.listen(at_a)
    b.listen(recorder())
    await cluster.start(a, b)
    a.connect("b")
    await at_a.until(lambda r: r.changes == [("up", "b")])
    await trio.sleep(2.5)
    assert at_a.changes == [("up", "b")]


async def test_a_removed_node_is_rejected_once_its_link_is_closed(cluster: Any, recorder: Any) -> None:
    a, b, at_a = cluster.channel("a"), cluster.channel("b"), recorder()
    a.listen(at_a)
    b.listen(recorder())
    await cluster.start(a, b)
    a.connect("b")
    await at_a.until(lambda r: r.changes == [("up", "b")])
    b.register_removed_node_check(lambda node_id: "it was removed")
    b.close_incoming_link("a")
    with trio.fail_after(30):
        while not a.removal_notices.reason:  # noqa: ASYNC110
            await trio.sleep(0.01)
    assert ("it was removed" in a.removal_notices.reason, b.list_incoming_links()) == (True, set())


class FakeConnection:
    """A dialler and its connection in one. Records when pings are sent."""

    has_unsent = False

    def __init__(self) -> None:
        self.pings_s: list[float] = []
        self.answers = True
        self.dials = 0
        self._pongs = trio.Semaphore(0)

    async def dial(self, node_id: str, purpose: str) -> FakeConnection:
        self.dials += 1
        return self

    def encode(self, message: Message) -> bytes:
        return b"ping" if isinstance(message, Ping) else b"message"

    def send_now(self, frame: bytes) -> bool:
        if frame == b"ping":
            self.pings_s.append(trio.current_time())
        if self.answers:
            self._pongs.release()
        return True

    async def send_bytes(self, frames: bytes) -> None:
        raise AssertionError("the kernel's buffer is never full, so nothing is queued")

    async def receive(self) -> Message:
        await self._pongs.acquire()
        return Pong()

    async def aclose(self) -> None: ...


@pytest.fixture
async def connected_link(nursery):
    """A link that is up, and its FakeConnection."""
    wire = FakeConnection()
    link = OutgoingLink("b", cast(Dialler, wire), HandlerRegistry(), PeerConfig(), Counters(), random.Random(1))
    nursery.start_soon(link.run)
    await trio.testing.wait_all_tasks_blocked()
    return link, wire


async def test_a_link_is_only_pinged_after_an_interval_without_messages_and_then_more_slowly(
    connected_link, autojump_clock
):
    (link, wire), config = connected_link, PeerConfig()
    for _ in range(2):
        wire.pings_s.clear()
        for _ in range(40):
            assert link.send({})
            quiet_s = trio.current_time()
            await trio.sleep(0.9 * config.ping_interval_s / 2)
        assert wire.pings_s == []
        await trio.sleep(3 * config.ping_interval_s + 5 * config.unused_ping_interval_s)
        pauses_s = [at - before for before, at in pairwise([quiet_s, *wire.pings_s])]
        assert pauses_s == pytest.approx([config.ping_interval_s] * 3 + [config.unused_ping_interval_s] * 5)
    assert wire.dials == 1
    assert config.unused_ping_interval_s + config.link_silence_s < 4 * config.link_silence_s, "the peer's limit"


async def test_a_peer_that_closes_each_connection_is_dialled_at_a_steady_rate(connected_link, autojump_clock):
    link, wire = connected_link
    wire.receive = trio.lowlevel.checkpoint
    assert link.send({})
    await trio.sleep(20.5 * PeerConfig().redial_min_s)
    assert wire.dials == 21


@pytest.mark.parametrize("idle_s", [0.1, 1, 2.5, 3, 7, 30])
@pytest.mark.parametrize("is_used", [True, False])
async def test_a_message_restores_the_short_timeout_of_an_unused_link(connected_link, autojump_clock, idle_s, is_used):
    (link, wire), config = connected_link, PeerConfig()
    await trio.sleep(idle_s)
    wire.answers = False
    if is_used:
        assert link.send({})
    with trio.fail_after(config.link_silence_s + (0.02 if is_used else config.unused_ping_interval_s)):
        while wire.dials == 1:  # noqa: ASYNC110
            await trio.sleep(0.01)


async def test_a_link_carries_thousands_of_messages_without_losing_one(
    cluster: Any, recorder: Any, record_property: Any
) -> None:
    """The messages have 300 bytes, and are sent as fast as the link accepts them."""
    a, b = cluster.channel("a"), cluster.channel("b")
    at_a, at_b = recorder(), recorder()
    a.listen(at_a)
    b.listen(at_b)
    await cluster.start(a, b)
    a.connect("b")
    await at_a.until(lambda r: r.changes == [("up", "b")])
    count = 10_000
    start_s = time.perf_counter()
    for number in range(count):
        while not a.send("b", {"number": number, "entry": bytes(280)}):  # noqa: ASYNC110
            await trio.sleep(0.001)
    await at_b.until(lambda r: len(r.messages) == count, timeout_s=60)
    rate = count / (time.perf_counter() - start_s)
    record_property("messages_per_s", rate)
    print(f"{rate:.0f} messages/s")
    assert [body["number"] for _, body in at_b.messages] == list(range(count))
