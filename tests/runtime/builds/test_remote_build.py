"""Tests the transfer of build contexts and events for local and remote builds."""

import pytest
import trio

from runtime.builds.remote_build import BUILD
from runtime.engine.image_build import BuildEvent, BuildRequest
from tests.runtime.peer_net import PeerNet

REQUEST = BuildRequest(namespace="shop", images=["web:1"])


class Context:
    def __init__(self, *pieces: bytes) -> None:
        self._pieces = list(pieces)

    def __aiter__(self):
        return self

    async def __anext__(self) -> bytes:
        if not self._pieces:
            raise StopAsyncIteration
        return self._pieces.pop(0)


async def echo_context(request, context, emit) -> None:
    async for piece in context:
        await emit(BuildEvent(log=piece.decode()))
    await emit(BuildEvent(digest=request.images[0]))


async def build_on_n1(caller: str, *, reachable: bool) -> list[BuildEvent]:
    events: list[BuildEvent] = []

    async def emit(event: BuildEvent) -> None:
        events.append(event)

    async with trio.open_nursery() as nursery:
        net = PeerNet(nursery)
        net.channel("n1").nodes.serve_streaming(BUILD, echo_context)
        if not reachable:
            net.unreachable.add("n1")
        await net.channel(caller).nodes.call_streaming("n1", BUILD, REQUEST, Context(b"one", b"two"), emit)
    return events


@pytest.mark.parametrize(("caller", "reachable"), [("n2", True), ("n1", False)], ids=["remote", "local, no channel"])
async def test_the_context_and_the_events_arrive(caller: str, reachable: bool) -> None:
    events = await build_on_n1(caller, reachable=reachable)
    assert events == [BuildEvent(log="one"), BuildEvent(log="two"), BuildEvent(digest="web:1")]


async def test_a_node_that_does_not_respond_ends_the_build_with_an_error() -> None:
    events = await build_on_n1("n2", reachable=False)
    assert events == [BuildEvent(error="the build on node n1 was interrupted: n1: connection refused")]
