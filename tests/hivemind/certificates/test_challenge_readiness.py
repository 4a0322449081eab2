"""Tests that the leader waits until the nodes serve an ACME challenge before requesting its validation."""

from functools import partial

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import AddNode, StartNode
from hivemind.certificates.challenge_readiness import make_challenge_waiter
from runtime.registry.http import serve_connection
from runtime.registry.messages import RegistryRequest, RegistryResponse
from tests.consensus.making import Feed, facts


@pytest.mark.slow
async def test_a_node_whose_proxy_starts_late_is_waited_for() -> None:
    feed, seen = Feed(), list[str]()
    for number in (1, 2):
        about = replace(facts(number), address=f"127.0.0.{number}")
        feed.accepted(AddNode(f"n{number}", about), StartNode(f"n{number}", boot_id="1", facts=about))

    async def answer(request: RegistryRequest) -> RegistryResponse:
        host = request.headers["host"]
        # At first, the proxy does not know the domain.
        seen.append(host)
        text = "answer" if len(seen) > 3 else "unknown"
        return RegistryResponse(status=200, headers={"Content-Length": str(len(text))}, body=text.encode())

    async with trio.open_nursery() as nursery:
        (first,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        port = first.socket.getsockname()[1]
        nursery.start_soon(trio.serve_listeners, partial(serve_connection, handler=answer), [first])
        done = trio.Event()

        async def wait() -> None:
            await make_challenge_waiter(lambda: feed.state)("shop.example.com", {"token": "answer"}, port)
            done.set()

        nursery.start_soon(wait)
        with trio.move_on_after(0.5):
            await done.wait()
        assert not done.is_set(), "the second node does not listen yet"
        second = await trio.open_tcp_listeners(port, host="127.0.0.2")
        nursery.start_soon(trio.serve_listeners, partial(serve_connection, handler=answer), second)
        with trio.fail_after(9):
            await done.wait()
        assert set(seen) == {"shop.example.com"}
        nursery.cancel_scope.cancel()
