"""Tests typed calls over a real peer channel: local and remote calls, errors, and a lagging replica."""

from typing import Any

import msgspec
import pytest
from msgspec import Struct

from hivemind.peer.messages import Request
from runtime.container_access import ContainerGone, GatewayError, NodeUnreachable
from runtime.peers.rpc import NodeRpc, Service


class Query(Struct, frozen=True):
    name: str


class Found(Struct, frozen=True):
    data: bytes


FIND = Service("test.find", Query, Found)
BARE = Service("test.bare", Query, Found, envelope="")


@pytest.fixture
async def two_nodes(cluster: Any) -> tuple[Any, Any, list[object]]:
    """The channels and `NodeRpc` of n0, which has applied index 7, and of n1; and what n1 has waited for and
    handled.
    """
    channels, seen = [cluster.channel(name) for name in ("n0", "n1")], []

    async def find(query: Query) -> Found:
        seen.append(query.name)
        if query.name == "gone":
            raise ContainerGone("it is gone")
        return Found(b"\x00\xff")

    async def wait_for_index(index: int) -> None:
        seen.append(index)

    async def close(peer: str, body: Any, stream: Any) -> None:
        seen.append(body)

    nodes = [NodeRpc(channel.node_id, channel, lambda: 7) for channel in channels]
    channels[1].set_caller_index_barrier(wait_for_index)
    nodes[1].serve(FIND, find)
    nodes[1].serve(BARE, find)
    nodes[1].serve_stream("test.stream", close)
    await cluster.start(*channels)
    return channels, nodes, seen


@pytest.mark.parametrize("caller", [0, 1])
async def test_this_node_and_another_get_the_same_values_and_errors(two_nodes: Any, caller: int) -> None:
    nodes = two_nodes[1][caller]
    for service in (FIND, BARE):
        assert await nodes.call("n1", service, Query("a")) == Found(b"\x00\xff")
    with pytest.raises(ContainerGone, match="it is gone"):
        await nodes.call("n1", FIND, Query("gone"))
    with pytest.raises(NodeUnreachable, match="node n9 does not respond"):
        await nodes.call("n9", FIND, Query("a"))


async def test_a_node_waits_for_the_index_of_its_caller_before_it_handles_a_call_or_stream(two_nodes: Any) -> None:
    channels, nodes, seen = two_nodes
    await nodes[0].call("n1", FIND, Query("call"))
    async with nodes[0].open_stream("n1", "test.stream", "stream") as stream:
        assert await stream.receive() == b""
    await channels[0].call("n1", FIND.name, {"name": "without an index"}, timeout_s=5)
    assert seen == [7, "call", 7, "stream", "without an index"]


async def test_undeclared_types_raise_a_peer_error(two_nodes: Any) -> None:
    nodes = two_nodes[1][0]
    with pytest.raises(GatewayError, match="invalid request"):
        await nodes.call("n1", Service(FIND.name, int, Found), 1)
    with pytest.raises(GatewayError, match="invalid response from node n1"):
        await nodes.call("n1", Service(FIND.name, Query, int), Query("a"))


def test_released_versions_and_this_one_read_each_others_requests() -> None:
    class Released(Struct, array_like=True, tag=3):
        id: int
        service: str
        body: Any

    assert msgspec.msgpack.decode(msgspec.msgpack.encode(Request(1, "s", 2, 7)), type=Released) == Released(1, "s", 2)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(Released(1, "s", 2)), type=Request) == Request(1, "s", 2, 0)
