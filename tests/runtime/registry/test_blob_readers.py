"""Tests reading blobs from other nodes that may fail mid-transfer."""

import os
import socket
from functools import partial
from typing import Any

import pytest
import trio

from runtime.bulk_transfer import Bytes, SocketWait, Steps
from runtime.registry import blob_readers
from runtime.registry.blob_readers import READ_SERVICE, SIZE_BYTES, BlobUnavailable, RemoteBlob
from tests.runtime.peer_net import PeerNet
from tests.runtime.registry.frozen import frozen_stream

DATA = os.urandom(300_000)


def _make_remote_blob(net: PeerNet, *nodes: str) -> RemoteBlob:
    return RemoteBlob("sha256:1", nodes, net.channel("here"))


async def _send(peer: str, body: Any, stream: Any, *, until: int) -> None:
    await stream.send(len(DATA).to_bytes(SIZE_BYTES, "big") + DATA[body["offset"] : until])


@pytest.fixture
async def net(nursery: trio.Nursery) -> PeerNet:
    """Node `breaks` has the blob, and leaves in the middle."""
    net = PeerNet(nursery)
    for name, until in (("breaks", 100_000), ("whole", len(DATA))):
        net.channel(name).serve_stream(READ_SERVICE, partial(_send, until=until))
    return net


async def test_a_read_resumes_from_another_node(net: PeerNet) -> None:
    received = bytearray()

    def take(data: Bytes) -> Steps[None]:
        yield from ()
        received.extend(data)

    async with _make_remote_blob(net, "gone", "breaks", "whole") as blob:
        assert await blob.begin(7) == len(DATA)
        await blob.drain_into(take)
    assert received == DATA[7:]
    async with _make_remote_blob(net, "breaks", "whole") as blob:
        await blob.begin(0)
        assert b"".join([piece async for piece in blob]) == DATA


class _Peers:
    """Those of `net`, and node `frozen`, which has sent some of the blob."""

    def __init__(self, net: PeerNet) -> None:
        self._others = net.channel("here")

    def open_stream(self, node_id: str, service: str, request: Any) -> Any:
        if node_id == "frozen":
            return frozen_stream(len(DATA).to_bytes(SIZE_BYTES, "big") + DATA[:100_000])
        return self._others.open_stream(node_id, service, request)

    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float) -> Any:
        return await self._others.call(node_id, service, body, timeout_s=timeout_s)


async def test_a_read_resumes_from_another_node_after_one_hangs(net: PeerNet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blob_readers, "PEER_IDLE_S", 0.01)
    received = bytearray()

    def take(data: Bytes) -> Steps[None]:
        yield from ()
        received.extend(data)

    with trio.fail_after(60):
        async with RemoteBlob("sha256:1", ["frozen", "whole"], _Peers(net)) as blob:
            await blob.begin(0)
            await blob.drain_into(take)
        async with RemoteBlob("sha256:1", ["frozen", "whole"], _Peers(net)) as blob:
            await blob.begin(0)
            assert b"".join([piece async for piece in blob]) == received == DATA


async def test_a_client_that_reads_nothing_ends_the_transfer(net: PeerNet) -> None:
    """It is not the node's fault, and another node would send the same again."""
    taken = []
    ours, theirs = socket.socketpair()

    def take(data: Bytes) -> Steps[None]:
        taken.append(len(data))
        yield SocketWait(client, idle_s=0.01)

    with trio.socket.from_stdlib_socket(ours) as client, theirs:
        async with _make_remote_blob(net, "whole", "whole") as blob:
            await blob.begin(0)
            with pytest.raises(trio.TooSlowError):
                await blob.drain_into(take)
    assert len(taken) == 1


async def test_a_read_fails_without_another_node(net: PeerNet) -> None:
    def take(data: Bytes) -> Steps[None]:
        yield from ()

    async with _make_remote_blob(net, "breaks") as blob:
        await blob.begin(0)
        with pytest.raises(BlobUnavailable):
            await blob.drain_into(take)


async def test_a_failing_receiver_gets_no_duplicate_data(net: PeerNet) -> None:
    taken = []

    def take(data: Bytes) -> Steps[None]:
        yield from ()
        taken.append(len(data))
        raise OSError("the disk is full")

    async with _make_remote_blob(net, "whole", "whole") as blob:
        await blob.begin(0)
        with pytest.raises(OSError, match="the disk is full"):
            await blob.drain_into(take)
    assert len(taken) == 1
