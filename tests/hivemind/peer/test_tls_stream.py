"""Tests that the TLS stream sends data promptly and in order, also with a full kernel buffer, and closes correctly."""

import ssl
from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio
import trio.testing

from hivemind.peer.tls_stream import TlsStream


@pytest.fixture
async def stream_pair(cluster: Any) -> AsyncIterator[tuple[TlsStream, TlsStream]]:
    """A client and a server after their handshake."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        tcp = await trio.open_tcp_stream(*listener.socket.getsockname())
        client = TlsStream(tcp, cluster.identity("a").client_context())
        server = TlsStream(await listener.accept(), cluster.identity("b").server_context(), server_side=True)
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.do_handshake)
            nursery.start_soon(server.do_handshake)
    yield client, server
    await client.aclose()
    await server.aclose()


async def read_bytes(stream: TlsStream, count: int) -> bytes:
    data = bytearray()
    with trio.fail_after(20):
        while len(data) < count:
            data += await stream.receive_some()
    return bytes(data)


async def test_a_message_is_sent_without_yielding_to_the_event_loop(stream_pair: tuple[TlsStream, TlsStream]) -> None:
    client, server = stream_pair
    assert client.try_send_without_waiting(b"one")
    assert client.try_send_without_waiting(b"two")
    assert not client.has_unsent
    assert await read_bytes(server, 6) == b"onetwo"
    await server.send_all(b"back")
    assert await read_bytes(client, 4) == b"back"


async def test_data_that_does_not_fit_the_send_buffer_is_sent_later_in_order(
    stream_pair: tuple[TlsStream, TlsStream],
) -> None:
    client, server = stream_pair
    sent = b""
    for number in range(100_000):
        piece = b"%08d" % number * 1000
        assert client.try_send_without_waiting(piece)
        sent += piece
        if client.has_unsent:
            break
    assert not client.try_send_without_waiting(b"refused")
    with trio.move_on_after(0.05) as scope:
        await client.send_all(b"cancelled, and still sent.")
    assert scope.cancelled_caught
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.send_all, b"last")
        whole = sent + b"cancelled, and still sent." + b"last"
        assert await read_bytes(server, len(whole)) == whole


@pytest.mark.slow
async def test_a_long_message_that_is_cancelled_half_sent_is_sent_whole(
    stream_pair: tuple[TlsStream, TlsStream],
) -> None:
    client, server = stream_pair
    long = b"%07d\n" * 2_000_000 % tuple(range(2_000_000))
    with trio.move_on_after(0.2) as scope:
        await client.send_all(long)
    assert scope.cancelled_caught
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.send_all, b"last")
        assert await read_bytes(server, len(long) + 4) == long + b"last"


async def test_the_rest_of_a_long_message_is_read_at_once(stream_pair: tuple[TlsStream, TlsStream]) -> None:
    client, server = stream_pair
    sent = b"%07d\n" * 100_000 % tuple(range(100_000))
    received = b""
    reads = 0

    async def send_in_packets() -> None:
        for start in range(0, len(sent), 10_000):
            await client.send_all(sent[start : start + 10_000])
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send_in_packets)
        while len(received) < len(sent):
            received += await server.receive_some(len(sent) - len(received))
            reads += 1
    assert received == sent
    assert reads < 40
    # Small messages still arrive at once, also after a cancelled receive.
    with trio.move_on_after(0.02):
        await server.receive_some(100_000)
    client.try_send_without_waiting(b"small")
    assert await read_bytes(server, 5) == b"small"


async def test_the_end_of_the_connection_is_the_end_of_the_data(stream_pair: tuple[TlsStream, TlsStream]) -> None:
    client, server = stream_pair
    client.try_send_without_waiting(b"bye")
    await client.aclose()
    assert await read_bytes(server, 3) == b"bye"
    assert await server.receive_some() == b""
    with pytest.raises(trio.ClosedResourceError):
        client.try_send_without_waiting(b"x")


async def test_invalid_data_breaks_the_stream(stream_pair: tuple[TlsStream, TlsStream]) -> None:
    client, server = stream_pair
    await client.transport_stream.send_all(b"\x17\x03\x03\x00\x20" + bytes(32))
    with pytest.raises(trio.BrokenResourceError) as caught:
        await server.receive_some()
    assert isinstance(caught.value.__cause__, ssl.SSLError)


async def test_closing_ends_a_pending_read(stream_pair: tuple[TlsStream, TlsStream]) -> None:
    client, _ = stream_pair
    async with trio.open_nursery() as nursery:

        async def wait() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await client.receive_some()

        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        await client.aclose()
