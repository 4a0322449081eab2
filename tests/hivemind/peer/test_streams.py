"""Tests local and remote peer streams: both directions, backpressure, half-close and errors."""

import hashlib
import os
from typing import Any

import pytest
import trio

from hivemind.peer import PeerConfig, PeerRefusal, PeerStream, PeerUnreachable
from runtime.bulk_transfer import Steps, run_transfer_in_threads
from tests.support.send_queues import wait_until_blocked


@pytest.fixture(params=["b", "a"], ids=["remote", "local"])
def target(request: pytest.FixtureRequest) -> str:
    return str(request.param)


async def start_two_channels(cluster: Any, *, config: PeerConfig | None = None, **handlers: Any) -> Any:
    channels = [cluster.channel("a", config=config), cluster.channel("b", config=config)]
    for channel in channels:
        for name, handler in handlers.items():
            channel.serve_stream(name, handler)
    await cluster.start(*channels)
    return channels[0]


async def test_half_close_works_in_both_directions(cluster: Any, target: str) -> None:
    async def digest(peer: str, request: Any, stream: PeerStream) -> None:
        total = hashlib.sha256()
        while data := await stream.receive():
            total.update(data)
        await stream.send(f"{peer} {request['name']} ".encode())
        await stream.send(total.digest())

    a = await start_two_channels(cluster, digest=digest)
    payload = bytes(range(256)) * 8192
    with trio.fail_after(10):
        async with a.open_stream(target, "digest", {"name": "x"}) as stream:
            await stream.send(payload)
            await stream.send_eof()
            await stream.send_eof()
            answer = b""
            while data := await stream.receive():
                answer += data
            assert await stream.receive() == b""
            with pytest.raises(trio.ClosedResourceError):
                await stream.send(b"late")
    assert answer == b"a x " + hashlib.sha256(payload).digest()


async def test_bulk_data_is_transferred_in_threads(cluster: Any, target: str) -> None:
    payload = os.urandom(3_000_000)

    async def echo(peer: str, request: Any, stream: PeerStream) -> None:
        assert await stream.receive() == b"first"
        received = await run_transfer_in_threads(_received(stream))
        await run_transfer_in_threads(stream.sending(received))
        await stream.send(b"last")

    async def refuse(peer: str, request: Any, stream: PeerStream) -> None:
        raise PeerRefusal("gone", "the blob is gone")

    a = await start_two_channels(cluster, echo=echo, refuse=refuse)
    with trio.fail_after(30):
        async with a.open_stream(target, "echo", None) as stream:
            await stream.send(b"first")
            await run_transfer_in_threads(stream.sending(payload))
            await stream.send_eof()
            assert await run_transfer_in_threads(_received(stream)) == payload + b"last"
            assert await run_transfer_in_threads(stream.receiving()) == b""
            with pytest.raises(trio.ClosedResourceError):
                await run_transfer_in_threads(stream.sending(b"late"))
        async with a.open_stream(target, "refuse", None) as stream:
            with pytest.raises(PeerRefusal, match="the blob is gone"):
                await run_transfer_in_threads(stream.receiving())


def _received(stream: PeerStream) -> Steps[bytes]:
    received = b""
    while data := (yield from stream.receiving()):
        received += data
    return received


@pytest.mark.slow
async def test_a_stalled_reader_blocks_the_sender(cluster: Any, target: str) -> None:
    sent = 0

    async def flood(peer: str, request: Any, stream: PeerStream) -> None:
        nonlocal sent
        for _ in range(640):
            await stream.send(bytes(65_536))
            sent += 65_536

    a = await start_two_channels(cluster, flood=flood)
    with trio.fail_after(20):
        async with a.open_stream(target, "flood", None) as stream:
            await trio.sleep(0.5)
            stalled_at = sent
            assert stalled_at < 16 * 1024 * 1024
            await trio.sleep(0.2)
            assert sent == stalled_at
            received = 0
            while data := await stream.receive():
                received += len(data)
    assert received == 640 * 65_536


async def test_a_handlers_rejection_reaches_the_reader(cluster: Any, target: str) -> None:
    async def refuse(peer: str, request: Any, stream: PeerStream) -> None:
        await stream.send(b"some")
        raise PeerRefusal("gone", "the container is gone")

    async def fail(peer: str, request: Any, stream: PeerStream) -> None:
        raise RuntimeError("bug")

    a = await start_two_channels(cluster, refuse=refuse, fail=fail)
    with trio.fail_after(5):
        async with a.open_stream(target, "refuse", None) as stream:
            assert await stream.receive() == b"some"
            with pytest.raises(PeerRefusal, match="the container is gone"):
                await stream.receive()
        async with a.open_stream(target, "fail", None) as stream:
            with pytest.raises(PeerRefusal, match="internal"):
                await stream.receive()
        with pytest.raises(PeerRefusal, match="service nothing"):
            async with a.open_stream(target, "nothing", None):
                pass


async def test_a_client_that_leaves_ends_the_handler(cluster: Any, target: str, logs: Any) -> None:
    ended = trio.Event()

    async def endless(peer: str, request: Any, stream: PeerStream) -> None:
        try:
            while True:
                await stream.send(bytes(65_536))
        finally:
            ended.set()

    a = await start_two_channels(cluster, endless=endless)
    with trio.fail_after(5):

        async def leave() -> None:
            async with a.open_stream(target, "endless", None) as stream:
                await stream.receive()
                raise KeyError

        with pytest.raises(KeyError):
            await leave()
        await ended.wait()
    assert not [entry for entry in logs if entry["log_level"] == "error"]


async def test_a_handler_that_does_not_read_notices_that_its_client_has_left(
    cluster: Any, target: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("connection", "stream"):
        monkeypatch.setattr(f"hivemind.peer.{module}.HANGUP_POLL_S", 0.01)
    noticed = trio.Event()

    async def busy(peer: str, request: Any, stream: PeerStream) -> None:
        await stream.left()
        noticed.set()

    a = await start_two_channels(cluster, busy=busy)
    with trio.fail_after(20):
        async with a.open_stream(target, "busy", None) as stream:
            with trio.move_on_after(0.1):
                while True:
                    await stream.send(bytes(1 << 20))
            assert not noticed.is_set(), "the client is still there"
            stream.discard_unsent_on_close()
        await noticed.wait()


async def test_a_peer_that_dies_is_an_error_and_not_the_end_of_the_stream(cluster: Any) -> None:
    async def wait(peer: str, request: Any, stream: PeerStream) -> None:
        await stream.send(b"x")
        await trio.sleep_forever()

    a, b = cluster.channel("a"), cluster.channel("b")
    b.serve_stream("wait", wait)
    await cluster.start(a, b)
    with trio.fail_after(5):
        async with a.open_stream("b", "wait", None) as stream:
            assert await stream.receive() == b"x"
            await b.aclose()
            with pytest.raises(PeerUnreachable):
                await stream.receive()


@pytest.mark.slow
async def test_many_streams_run_concurrently(cluster: Any) -> None:
    async def echo(peer: str, request: Any, stream: PeerStream) -> None:
        while data := await stream.receive():
            await stream.send(data)

    # On a busy machine, the handshakes of 16 streams at once can take longer than the default timeouts.
    a = await start_two_channels(cluster, echo=echo, config=PeerConfig(connect_timeout_s=20, handshake_timeout_s=20))
    done = []

    async def one(number: int) -> None:
        async with a.open_stream("b", "echo", None) as stream:
            await stream.send(b"%d" % number)
            await stream.send_eof()
            done.append(int(await stream.receive()))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for number in range(150):
                nursery.start_soon(one, number)
    assert sorted(done) == list(range(150))


async def test_closing_is_quick_with_a_stalled_reader(cluster: Any) -> None:
    async def flood(peer: str, request: Any, stream: PeerStream) -> None:
        while True:
            await stream.send(bytes(65_536))

    a, b = cluster.channel("a"), cluster.channel("b")
    b.serve_stream("flood", flood)
    await cluster.start(a, b)
    async with a.open_stream("b", "flood", None):
        await trio.sleep(0.3)
        start_s = trio.current_time()
        await b.aclose()
        assert trio.current_time() - start_s < 1


@pytest.mark.parametrize("sender", [0, 1], ids=["caller", "handler"])
async def test_the_send_buffer_is_large_enough_while_the_loop_is_busy(cluster: Any, sender: int) -> None:
    """At 100 Mbit/s, 128 KiB last for 10 ms."""
    send, served = trio.open_memory_channel[PeerStream](1)

    async def hold(peer: str, request: Any, stream: PeerStream) -> None:
        await send.send(stream)
        await trio.sleep_forever()

    a = await start_two_channels(cluster, hold=hold)
    async with a.open_stream("b", "hold", None) as called, trio.open_nursery() as nursery:
        stream: Any = (called, await served.receive())[sender]

        async def flood() -> None:
            while True:
                await stream.send(bytes(32 << 10))

        nursery.start_soon(flood)
        assert 128 << 10 <= await wait_until_blocked(stream._duplex.stream.transport_stream.socket) < 1 << 20
        nursery.cancel_scope.cancel()
