"""Tests file transfers to and from containers on another node."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from runtime.container_access import EngineTrouble, FileMissing, GatewayError, NodeUnreachable
from runtime.container_gateway.local_handlers import READ_FILES, WRITE_FILES, FileRequest
from tests.runtime.peer_net import PeerNet


class Local:
    def __init__(self) -> None:
        self.written = b""

    @asynccontextmanager
    async def read_files(self, request: FileRequest) -> AsyncIterator[AsyncIterator[bytes]]:
        if request.path == "/missing":
            raise FileMissing("/missing: no such file or directory")
        yield Chunks(100, breaks=request.path == "/broken")

    async def write_files(self, request: FileRequest, pieces: AsyncIterator[bytes]) -> None:
        if request.path == "/missing":
            raise FileMissing("/missing: no such file or directory")
        self.written = b"".join([piece async for piece in pieces])


class Chunks(AsyncIterator[bytes]):
    def __init__(self, number: int, *, breaks: bool = False) -> None:
        self._left = number
        self._breaks = breaks

    async def __anext__(self) -> bytes:
        if self._left:
            self._left -= 1
            return b"x" * 50_000
        if self._breaks:
            raise EngineTrouble("the engine went away")
        raise StopAsyncIteration


@asynccontextmanager
async def cluster() -> AsyncIterator[tuple[PeerNet, Local]]:
    async with trio.open_nursery() as nursery:
        net, local = PeerNet(nursery), Local()
        nodes = net.channel("n1").nodes
        nodes.serve_streaming(READ_FILES, local.read_files)
        nodes.serve_streaming(WRITE_FILES, local.write_files)
        yield net, local
        nursery.cancel_scope.cancel()


async def test_archives_of_any_length_arrive_intact() -> None:
    async with cluster() as (net, local):
        peers = net.channel("n2").nodes
        async with peers.call_streaming("n1", READ_FILES, FileRequest("t1", "/data")) as archive:
            assert sum([len(piece) async for piece in archive]) == 5_000_000
        await peers.call_streaming("n1", WRITE_FILES, FileRequest("t1", "/data"), Chunks(100))
        assert len(local.written) == 5_000_000


async def test_an_incomplete_archive_is_an_error() -> None:
    request = FileRequest("t1", "/broken")
    async with cluster() as (net, _), net.channel("n2").nodes.call_streaming("n1", READ_FILES, request) as archive:
        for _ in range(100):
            await anext(archive)
        with pytest.raises(GatewayError, match="went away"):
            await anext(archive)


@pytest.mark.parametrize(("node_id", "error"), [("n1", FileMissing), ("n3", NodeUnreachable)])
async def test_a_rejection_includes_its_reason(node_id: str, error: type[GatewayError]) -> None:
    async with cluster() as (net, _):
        peers, request = net.channel("n2").nodes, FileRequest("t1", "/missing")
        with pytest.raises(error):
            async with peers.call_streaming(node_id, READ_FILES, request):
                pass
        with pytest.raises(error):
            await peers.call_streaming(node_id, WRITE_FILES, request, Chunks(3))
