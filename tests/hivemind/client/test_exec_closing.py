"""Leaving `open_exec` while the server still sends."""

from functools import partial

import trio
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, CloseConnection, Request

from hivemind.client.exec import open_exec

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


def test_a_ping_that_crosses_the_close_frame_is_no_error():
    """In a run of its own, because pytest-trio takes a stray `Cancelled` for a test that has passed."""
    assert trio.run(leave_early) == "left"
