"""Tests cancelling a request during its TLS handshake."""

from functools import partial

import trio

from hivemind.client import Client


async def test_a_cancelled_handshake_closes_its_connection(nursery):
    request, closed = trio.CancelScope(), trio.Event()

    async def stay_silent(stream):
        async for _ in stream:
            request.cancel()
        closed.set()

    (listener,) = await nursery.start(partial(trio.serve_tcp, stay_silent, 0, host="127.0.0.1"))
    async with Client(f"https://127.0.0.1:{listener.socket.getsockname()[1]}") as client:
        with request:
            await client.get("/health")
    with trio.fail_after(60):
        await closed.wait()
    assert request.cancelled_caught
