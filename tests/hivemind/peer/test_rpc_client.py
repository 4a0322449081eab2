"""Tests RPC calls between peer channels over mutual TLS."""

import time
from contextlib import nullcontext
from typing import Any

import msgspec
import pytest
import trio

from consensus.clock import CLOCK
from hivemind.peer import (
    FrameTooLarge,
    PeerConfig,
    PeerRefusal,
    PeerTimeout,
    PeerUnreachable,
    PeerUntrusted,
)
from hivemind.peer.ca import ClusterCA
from hivemind.peer.connection import Connection
from hivemind.peer.hello_handshake import LocalHandshakeInfo
from runtime.peers.errors import PeerIncompatible

DAY_S = 86_400


async def echo(peer: str, body: Any) -> Any:
    return {"peer": peer, "body": body}


async def test_every_node_calls_every_node_and_itself(cluster: Any) -> None:
    channels = [cluster.channel(f"n{i}") for i in range(3)]
    for channel in channels:
        channel.serve("echo", echo)
    await cluster.start(*channels)
    body = {"text": "ä", "raw": b"\x00\xff", "list": [1, -2, 1.5, None, True], "map": {1: "x"}}
    for channel in channels:
        for other in channels:
            answer = await channel.call(other.node_id, "echo", body, timeout_s=5)
            assert answer == {"peer": channel.node_id, "body": body}
    metrics = channels[0].metrics()
    assert (metrics.calls, metrics.calls_served) == (3, 2)
    assert (metrics.open_inbound, metrics.open_outbound, metrics.refused) == (2, 2, 0)
    assert metrics.bytes_in > 0
    assert metrics.frames_out > 0


async def test_a_local_call_copies_its_body_like_a_remote_one(cluster: Any) -> None:
    channel = cluster.channel("n1")
    channel.serve("echo", echo)
    await cluster.start(channel)
    body = {"tuple": (1, 2)}
    assert (await channel.call("n1", "echo", body, timeout_s=1))["body"] == {"tuple": [1, 2]}
    with pytest.raises(PeerRefusal, match="no service nothing"):
        await channel.call("n1", "nothing", None, timeout_s=1)


async def test_rejections_reach_the_caller_and_bugs_have_the_code_internal(
    cluster: Any, logs: Any, eventually: Any
) -> None:
    async def refuse(peer: str, body: Any) -> Any:
        raise PeerRefusal("quota_exceeded", "no more")

    async def fail(peer: str, body: Any) -> Any:
        raise KeyError("secret detail")

    async def odd(peer: str, body: Any) -> Any:
        return object()

    async def huge(peer: str, body: Any) -> Any:
        return bytes(2_000_000)

    config = PeerConfig(max_frame_bytes=1_000_000)
    a, b = cluster.channel("a", config=config), cluster.channel("b", config=config)
    for name, handler in (("refuse", refuse), ("fail", fail), ("odd", odd), ("huge", huge), ("echo", echo)):
        b.serve(name, handler)
    await cluster.start(a, b)
    for service, code in (
        ("refuse", "quota_exceeded"),
        ("fail", "internal"),
        ("odd", "internal"),
        ("huge", "too_large"),
        ("none", "unknown_service"),
    ):
        with pytest.raises(PeerRefusal) as caught:
            await a.call("b", service, None, timeout_s=5)
        assert caught.value.code == code
        assert "secret detail" not in str(caught.value)
    assert [entry["event"] for entry in logs if entry["log_level"] == "error"] == [
        "peer_handler_failed",
        "peer_answer_not_plain",
    ]
    with pytest.raises(FrameTooLarge):
        await a.call("b", "echo", bytes(2_000_000), timeout_s=5)
    assert await a.call("b", "echo", 1, timeout_s=5) == {"peer": "a", "body": 1}
    assert b.metrics().open_inbound == 1


async def test_500_calls_at_once_share_one_connection(cluster: Any) -> None:
    running = peak = 0

    async def slow(peer: str, body: Any) -> Any:
        nonlocal running, peak
        running += 1
        peak = max(peak, running)
        await trio.sleep(0.01)
        running -= 1
        return body

    a, b = cluster.channel("a"), cluster.channel("b")
    b.serve("slow", slow)
    await cluster.start(a, b)
    answers: dict[int, int] = {}

    async def one(number: int) -> None:
        answers[number] = await a.call("b", "slow", number, timeout_s=10)

    async with trio.open_nursery() as nursery:
        for number in range(500):
            nursery.start_soon(one, number)
    assert answers == {number: number for number in range(500)}
    assert b.metrics().accepted == 1
    assert 1 < peak <= PeerConfig().max_handlers_per_connection


async def test_a_cancelled_or_timed_out_call_cancels_its_handler(cluster: Any) -> None:
    entered, left = trio.Event(), trio.Event()

    async def wait(peer: str, body: Any) -> Any:
        entered.set()
        try:
            await trio.sleep_forever()
        finally:
            left.set()

    a, b = cluster.channel("a"), cluster.channel("b")
    b.serve("wait", wait)
    b.serve("echo", echo)
    await cluster.start(a, b)
    with trio.fail_after(10):
        while not entered.is_set():
            # On a busy machine, connecting alone can take longer than this timeout.
            with pytest.raises(PeerTimeout) as caught:
                await a.call("b", "wait", None, timeout_s=0.3)
    assert caught.value.ambiguous
    with trio.fail_after(2):
        await left.wait()
    entered, left = trio.Event(), trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: a.call("b", "wait", None, timeout_s=30))
        await entered.wait()
        nursery.cancel_scope.cancel()
    with trio.fail_after(2):
        await left.wait()
    assert (await a.call("b", "echo", 1, timeout_s=5))["body"] == 1


async def test_an_unreachable_error_says_if_the_call_may_have_been_handled(cluster: Any) -> None:
    entered = trio.Event()

    async def wait(peer: str, body: Any) -> Any:
        entered.set()
        await trio.sleep_forever()

    a, b = cluster.channel("a"), cluster.channel("b")
    b.serve("wait", wait)
    await cluster.start(a, b)
    with pytest.raises(PeerUnreachable, match="address is not known") as caught:
        await a.call("ghost", "echo", None, timeout_s=1)
    assert not caught.value.ambiguous

    async with trio.open_nursery() as nursery:

        async def call() -> None:
            with pytest.raises(PeerUnreachable) as lost:
                await a.call("b", "wait", None, timeout_s=10)
            assert lost.value.ambiguous

        nursery.start_soon(call)
        await entered.wait()
        await b.aclose()
    with pytest.raises(PeerUnreachable, match="cannot connect to 127") as caught:
        await a.call("b", "echo", None, timeout_s=1)
    assert not caught.value.ambiguous
    b = cluster.channel("b")
    b.serve("echo", echo)
    await cluster.start(b)
    assert (await a.call("b", "echo", 2, timeout_s=5))["body"] == 2


async def test_a_peer_that_never_answers_the_handshake_is_an_error_in_time(cluster: Any) -> None:
    a = cluster.channel("a", config=PeerConfig(connect_timeout_s=0.3))
    await cluster.start(a)
    (hole,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with hole:
        cluster.addresses["hole"] = hole.socket.getsockname()
        start_s = trio.current_time()
        with pytest.raises(PeerUnreachable, match=r"within 0\.3 s"):
            await a.call("hole", "echo", None, timeout_s=5)
        assert trio.current_time() - start_s < 1


@pytest.mark.slow
async def test_all_calls_to_a_peer_that_stops_reading_end(cluster: Any, stalled_peer: Any) -> None:
    """Some calls are sent, some wait in the queue, and some wait for room in it. None may hang."""
    a = cluster.channel("a", config=PeerConfig(rpc_silence_s=0.5, ping_interval_s=0.2))
    await cluster.start(a)
    outcomes: list[bool] = []

    async def one() -> None:
        with pytest.raises(PeerUnreachable, match="silent") as caught:
            await a.call("stalled", "echo", bytes(1_000_000), timeout_s=20)
        outcomes.append(caught.value.ambiguous)

    async with trio.open_nursery() as peers:
        cluster.addresses["stalled"] = await peers.start(stalled_peer, cluster.identity("stalled"))
        with trio.fail_after(5):
            async with trio.open_nursery() as callers:
                for _ in range(30):
                    callers.start_soon(one)
        peers.cancel_scope.cancel()
    assert outcomes.count(True) >= 1
    assert outcomes.count(False) >= 1


@pytest.mark.slow
async def test_a_silent_connection_is_closed_after_a_call_times_out(
    cluster: Any, stalled_peer: Any, eventually: Any
) -> None:
    """In a partition, short calls time out before the silence is noticed. If the connection were kept, the first calls
    after the partition would wait for the kernel's next retransmission, whose intervals grow."""
    a = cluster.channel("a", config=PeerConfig(rpc_silence_s=0.5, ping_interval_s=0.1))
    await cluster.start(a)
    async with trio.open_nursery() as peers:
        cluster.addresses["b"] = await peers.start(stalled_peer, cluster.identity("b"))
        was_sent = False
        with trio.fail_after(10):
            while not was_sent:
                # On a busy machine, connecting alone can take longer than this timeout. A connection whose call was
                # given up before it was sent is kept, because nothing suggests that the peer is silent.
                with pytest.raises(PeerTimeout) as caught:
                    await a.call("b", "echo", 1, timeout_s=0.2)
                was_sent = caught.value.ambiguous
        await eventually(lambda: a.metrics().open_outbound == 0)
        peers.cancel_scope.cancel()
    b = cluster.channel("b")
    b.serve("echo", echo)
    await cluster.start(b)
    await a.call("b", "echo", 1, timeout_s=5)


async def test_idle_connections_are_closed_and_dialled_again(cluster: Any, eventually: Any) -> None:
    config = PeerConfig(rpc_idle_s=0.3, ping_interval_s=0.1, link_silence_s=1)
    a, b = cluster.channel("a", config=config), cluster.channel("b")
    b.serve("echo", echo)
    await cluster.start(a, b)
    await a.call("b", "echo", 1, timeout_s=5)
    await eventually(lambda: b.metrics().open_inbound == 0)
    assert a.metrics().open_outbound == 0
    await a.call("b", "echo", 1, timeout_s=5)
    assert b.metrics().accepted == 2


class TaskStepCounter(trio.abc.Instrument):
    """Counts the steps of the tasks that carry calls."""

    def __init__(self) -> None:
        self.count = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.count += any(
            frame.f_globals["__name__"] == "hivemind.peer.rpc_client" for frame, _ in task.iter_await_frames()
        )


async def test_a_connection_without_calls_wakes_no_task(cluster: Any) -> None:
    a, b = cluster.channel("a", config=PeerConfig(ping_interval_s=0.02)), cluster.channel("b")
    b.serve("echo", echo)
    await cluster.start(a, b)
    steps = TaskStepCounter()
    trio.lowlevel.add_instrument(steps)
    await a.call("b", "echo", 1, timeout_s=5)
    await trio.sleep(0.1)
    of_the_call = steps.count
    await trio.sleep(0.2)
    assert steps.count == of_the_call > 0
    assert a.metrics().open_outbound == 1


@pytest.mark.slow
async def test_after_idling_a_slow_call_is_kept_alive_by_pings(cluster: Any) -> None:
    """Both the rest and the call last longer than a peer may be silent."""

    async def slow(peer: str, body: Any) -> Any:
        await trio.sleep(0.6)
        return body

    a, b = cluster.channel("a", config=PeerConfig(rpc_silence_s=0.3, ping_interval_s=0.05)), cluster.channel("b")
    b.serve("echo", echo)
    b.serve("slow", slow)
    await cluster.start(a, b)
    await a.call("b", "echo", 1, timeout_s=5)
    await trio.sleep(0.6)
    assert await a.call("b", "slow", 2, timeout_s=5) == 2
    assert b.metrics().accepted == 1


@pytest.mark.slow
async def test_after_idling_a_silent_peer_is_noticed(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async def hang(peer: str, body: Any) -> None:
        await trio.sleep_forever()

    a, b = cluster.channel("a", config=PeerConfig(rpc_silence_s=0.3, ping_interval_s=0.05)), cluster.channel("b")
    b.serve("echo", echo)
    b.serve("hang", hang)
    await cluster.start(a, b)
    await a.call("b", "echo", 1, timeout_s=5)
    await trio.sleep(0.2)

    async def lose(self: Connection, data: bytes) -> None:
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(Connection, "send_bytes", lose)
    with pytest.raises(PeerUnreachable, match="silent"):
        await a.call("b", "hang", 2, timeout_s=5)


async def test_a_certificate_of_another_ca_is_refused_with_a_reason_on_both_sides(
    cluster: Any, logs: Any, eventually: Any
) -> None:
    """Both sides have the same cluster id, but different CAs."""
    twin = ClusterCA.generate("alpha", now_s=time.time())
    a = cluster.channel("a", identity=cluster.identity("a", ca=twin))
    b = cluster.channel("b")
    b.serve("echo", echo)
    await cluster.start(a, b)
    with pytest.raises(PeerUntrusted, match="its certificate") as caught:
        await a.call("b", "echo", None, timeout_s=5)
    assert not caught.value.ambiguous
    await eventually(lambda: b.metrics().refused == 1)
    assert "it does not know our certificate's CA" in join_logged_reasons(
        logs
    ) or "could not verify" in join_logged_reasons(logs)
    logs.clear()
    # A client that takes anybody's certificate still cannot make the server take its own.
    both = cluster.identity("a", ca=twin)
    gullible = msgspec.structs.replace(both, ca_pems=(*both.ca_pems, cluster.ca.certificate_pem))
    await a.aclose()
    c = cluster.channel("a", identity=gullible)
    await cluster.start(c)
    with pytest.raises(PeerUntrusted, match="our certificate"):
        await c.call("b", "echo", None, timeout_s=5)
    await eventually(lambda: b.metrics().refused == 2)
    assert "another cluster" in join_logged_reasons(logs)
    assert b.metrics().calls_served == 0
    assert b.metrics().handshakes_failed == 2


async def test_expired_certificates_are_refused_on_both_sides(cluster: Any, logs: Any, eventually: Any) -> None:
    expired = cluster.identity("a", age_s=10 * DAY_S, lifetime_s=5 * DAY_S)
    a, b = cluster.channel("a", identity=expired), cluster.channel("b")
    a.serve("echo", echo)
    b.serve("echo", echo)
    await cluster.start(a, b)
    reason = "the certificate of a has expired: it must join again with a token"
    with pytest.raises(PeerUntrusted, match=f"it refused us: {reason}"):
        await a.call("b", "echo", None, timeout_s=5)
    await eventually(lambda: b.metrics().refused == 1)
    assert reason in join_logged_reasons(logs)
    with pytest.raises(PeerUntrusted, match=reason):
        await b.call("a", "echo", None, timeout_s=5)
    assert a.metrics().calls_served == b.metrics().calls_served == 0


@pytest.mark.parametrize(
    ("days", "reason"),
    [(-11, "certificate of a is not yet valid"), (-9, "CA of a"), (-7, None), (-4, "certificate of a has expired")],
)
async def test_certificate_validity_is_checked_against_the_agreed_time(
    cluster: Any, monkeypatch: Any, days: int, reason: Any
) -> None:
    """By the machine's clock, both certificates have expired."""
    ca = ClusterCA.generate("alpha", now_s=time.time() - 8 * DAY_S)
    identities = {name: cluster.identity(name, ca=ca, age_s=10 * DAY_S, lifetime_s=5 * DAY_S) for name in "ab"}
    a, b = (cluster.channel(name, identity=identity) for name, identity in identities.items())
    b.serve("echo", echo)
    monkeypatch.setattr(CLOCK, "now_s", lambda: time.time() + days * DAY_S)
    await cluster.start(a, b)
    with pytest.raises(PeerUntrusted, match=reason) if reason else nullcontext():
        await a.call("b", "echo", None, timeout_s=5)
    assert b.metrics().calls_served == (0 if reason else 1)


async def test_another_cluster_under_a_shared_ca_is_refused(cluster: Any, logs: Any, eventually: Any) -> None:
    """Both sides trust both CAs. The names in the certificate must match too."""
    beta = ClusterCA.generate("beta", now_s=time.time())
    identity = cluster.identity("a", ca=beta)
    trusting = msgspec.structs.replace(identity, ca_pems=(*identity.ca_pems, cluster.ca.certificate_pem))
    us = cluster.identity("b")
    a = cluster.channel("a", identity=trusting)
    b = cluster.channel("b", identity=msgspec.structs.replace(us, ca_pems=trusting.ca_pems))
    b.serve("echo", echo)
    await cluster.start(a, b)
    with pytest.raises(PeerUntrusted, match="the certificate is of cluster beta, not of alpha"):
        await a.call("b", "echo", None, timeout_s=5)
    await eventually(lambda: b.metrics().refused == 1)
    assert "the certificate is of cluster beta, not of alpha" in join_logged_reasons(logs)


async def test_a_node_under_a_wrong_name_is_refused(cluster: Any, logs: Any, eventually: Any) -> None:
    a, b = cluster.channel("a"), cluster.channel("b")
    b.serve("echo", echo)
    await cluster.start(a, b)
    cluster.addresses["c"] = b.address
    with pytest.raises(PeerUntrusted, match="the node at its address is b"):
        await a.call("c", "echo", None, timeout_s=5)
    await eventually(lambda: "it refused us: the node at its address is b" in join_logged_reasons(logs))
    a._trust.us = LocalHandshakeInfo(node_id="z", cluster_id="alpha")
    with pytest.raises(PeerUntrusted, match="the certificate is for a, the hello says z"):
        await a.call("b", "echo", None, timeout_s=5)
    await eventually(lambda: b.metrics().refused == 1)
    assert "the certificate is for a, the hello says z" in join_logged_reasons(logs)


async def test_peers_without_a_common_version_get_a_clear_error(cluster: Any, logs: Any, eventually: Any) -> None:
    a, b = cluster.channel("a"), cluster.channel("b")
    await cluster.start(a, b)
    a._trust.us = LocalHandshakeInfo(node_id="a", cluster_id="alpha", min_version=7, max_version=9)
    with pytest.raises(PeerIncompatible, match="you speak protocol versions 7 to 9, b speaks 1 to 1"):
        await a.call("b", "echo", None, timeout_s=5)
    await eventually(lambda: b.metrics().refused == 1)
    assert "protocol versions 7 to 9" in join_logged_reasons(logs)


async def test_a_renewed_identity_is_used_without_dropping_connections(cluster: Any) -> None:
    a, b = cluster.channel("a"), cluster.channel("b")
    a.serve("echo", echo)
    b.serve("echo", echo)
    await cluster.start(a, b)
    await a.call("b", "echo", 1, timeout_s=5)
    new_ca = ClusterCA.generate("alpha", now_s=time.time())
    for channel in (a, b):
        renewed = cluster.identity(channel.node_id, ca=new_ca)
        both = (cluster.ca.certificate_pem, new_ca.certificate_pem)
        channel.use(msgspec.structs.replace(renewed, ca_pems=both))
    await a.call("b", "echo", 1, timeout_s=5)
    assert b.metrics().accepted == 1
    await b.call("a", "echo", 1, timeout_s=5)
    with pytest.raises(PeerUntrusted):
        a.use(cluster.identity("b"))


def join_logged_reasons(logs: Any) -> str:
    return "\n".join(str(entry.get("reason")) for entry in logs)


async def test_a_removed_node_is_refused_also_on_a_connection_from_before(cluster: Any) -> None:
    member, removed = cluster.channel("n1"), cluster.channel("n2")
    reasons: dict[str, str] = {}
    for channel in (member, removed):
        channel.serve("echo", echo)
        channel.register_removed_node_check(reasons.get)
    await cluster.start(member, removed)
    await removed.call("n1", "echo", None, timeout_s=5)
    reasons["n2"] = "n2 was removed"
    with pytest.raises(PeerRefusal, match="n2 was removed"):
        await removed.call("n1", "echo", None, timeout_s=5)
    assert removed.metrics().dialled == 1
    assert (await removed.call("n2", "echo", None, timeout_s=5))["peer"] == "n2", "it may still call itself"


@pytest.mark.parametrize("is_connected", [False, True])
async def test_the_errors_of_a_removed_node_omit_the_advice_for_its_exit(cluster: Any, is_connected: bool) -> None:
    """They reach the API clients of a node that is leaving. The message is that of version 0.8.0."""
    fact = "node n2 was removed from the cluster"
    message = f"{fact}; move its data-dir aside and join it again with a token"
    member, removed = cluster.channel("n1"), cluster.channel("n2")
    reasons: dict[str, str] = {}
    member.serve("echo", echo)
    member.register_removed_node_check(reasons.get)
    await cluster.start(member, removed)
    if is_connected:
        await removed.call("n1", "echo", None, timeout_s=5)
    reasons["n2"] = message
    with pytest.raises(PeerRefusal if is_connected else PeerUnreachable, match=fact) as refusal:
        await removed.call("n1", "echo", None, timeout_s=5)
    assert "data-dir" not in str(refusal.value)
    assert is_connected or removed.removal_notices.reason == message
