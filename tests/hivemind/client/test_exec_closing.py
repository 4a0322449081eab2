"""Tests closing `open_exec` while the server is still sending."""

import gc
from contextlib import suppress
from functools import partial

import pytest
import trio
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, CloseConnection, Request

from hivemind.client.errors import ServerUnreachable
from hivemind.client.exec import Ended, Output, open_exec

PING = b"\x89\x00"


async def ping_before_closing(stream):
    connection = WSConnection(ConnectionType.SERVER)
    async with stream:
        async for data in stream:
            connection.receive_data(data)
            for event in connection.events():
                if isinstance(event, Request):
                    await stream.send_all(connection.send(AcceptConnection()))
                elif isinstance(event, CloseConnection):
                    await stream.send_all(PING + connection.send(event.response()))
                    return


async def leave_early():
    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, ping_before_closing, 0, host="127.0.0.1"))
        url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        async with open_exec([url], None, "web-1", ["sh"]) as session:
            await session.send(b"exit\n")
        nursery.cancel_scope.cancel()
        return "left"


def test_a_ping_that_crosses_the_close_frame_is_not_an_error():
    """In a run of its own, because pytest-trio takes a stray `Cancelled` for a test that has passed."""
    assert trio.run(leave_early) == "left"


MAX_DURATION_S = 60
FRAMES = [b"\x82\x03\x01hi", b'\x81\x0f{"exit_code":0}', b"\x88\x02\x03\xe8"]
"""The output of a short command, its end, and the Close frame."""


async def run_short_command(frames, hangs_up):
    """The server sends all `frames` together with the end of its handshake."""

    async def serve(stream):
        connection = WSConnection(ConnectionType.SERVER)
        async with stream:
            while not list(connection.events()):
                connection.receive_data(await stream.receive_some())
            await stream.send_all(connection.send(AcceptConnection()) + b"".join(frames))
            with suppress(trio.BrokenResourceError):
                while not hangs_up and await stream.receive_some():
                    continue

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        with trio.fail_after(MAX_DURATION_S):
            async with open_exec([url], None, "web-1", ["echo", "hi"]) as session:
                await session.send_eof()
                received = [await session.receive(), await session.receive()]
        nursery.cancel_scope.cancel()
        return received


@pytest.mark.parametrize("hangs_up", [False, True])
@pytest.mark.parametrize("ping_at", range(len(FRAMES) + 1))
def test_a_ping_at_any_point_of_a_short_command_loses_nothing(ping_at, hangs_up):
    frames = [*FRAMES[:ping_at], PING, *FRAMES[ping_at:]]
    assert trio.run(run_short_command, frames, hangs_up) == [Output("stdout", b"hi"), Ended(0)]


async def ask_busy_server():
    """The server accepts the connection, and does not answer."""

    async def serve(stream):
        async with stream:
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        with trio.fail_after(MAX_DURATION_S), pytest.raises(ServerUnreachable, match="has not responded in time"):
            async with open_exec([url], None, "web-1", ["sh"]):
                await trio.sleep_forever()
        nursery.cancel_scope.cancel()
        return "ended"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # trio-websocket leaves its socket to the garbage collector.
def test_a_missing_response_raises_instead_of_hanging(monkeypatch):
    monkeypatch.setattr("hivemind.client.exec.CONNECT_TIMEOUT_S", 0.2)
    assert trio.run(ask_busy_server) == "ended"
    gc.collect()
