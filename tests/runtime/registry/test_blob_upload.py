"""Tests that a blob upload is written to two nodes as it arrives."""

import os
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.registry import blob_upload
from runtime.registry.blob_store import BlobStore
from runtime.registry.blob_upload import CHUNK_BYTES, WRITE_SERVICE, IncomingBlob, receive_forwarded_blob
from runtime.registry.digests import WrongDigest, compute_digest
from tests.runtime.peer_net import PeerNet
from tests.runtime.registry.frozen import frozen_stream
from tests.support.waiting import wait_until_async

DATA = os.urandom(3 * CHUNK_BYTES + 100)


class Nodes:
    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.here, self.there = (BlobStore(folder / name, lambda: 0.0) for name in ("here", "there"))
        self.net = PeerNet(nursery)
        self.net.channel("there").serve_stream(WRITE_SERVICE, self._write)

    async def _write(self, peer: str, body: Any, stream: Any) -> None:
        await receive_forwarded_blob(self.there, stream)

    async def _is_quiet(self) -> bool:
        return self.net.streams_open == 0

    def begin(self) -> IncomingBlob:
        second = partial(self.net.channel("here").open_stream, "there", WRITE_SERVICE, None)
        return IncomingBlob(self.here.begin(), second)

    async def list_remote_files(self) -> list[Path]:
        await wait_until_async(self._is_quiet, 60, "the end of all streams")
        return [path for path in (self.there.path(compute_digest(b"")).parents[1]).rglob("*") if path.is_file()]


async def _chunks(data: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(data), 70_001):
        yield data[start : start + 70_001]


async def test_an_upload_is_stored_on_both_nodes(tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        nodes = Nodes(tmp_path, nursery)
        blob = nodes.begin()
        await blob.write(_chunks(DATA[:CHUNK_BYTES]))
        await blob.write(_chunks(DATA[CHUNK_BYTES:]))
        assert blob.size == len(DATA)
        await blob.commit(compute_digest(DATA))
        assert nodes.here.read(compute_digest(DATA)) == nodes.there.read(compute_digest(DATA)) == DATA


async def test_a_wrong_digest_is_refused_and_an_unfinished_upload_leaves_nothing(tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        nodes = Nodes(tmp_path, nursery)
        blob = nodes.begin()
        await blob.write(_chunks(DATA))
        with pytest.raises(WrongDigest):
            await blob.commit(compute_digest(b"other"))
        await blob.discard()
        unfinished = nodes.begin()
        await unfinished.write(_chunks(DATA))
        await unfinished.discard()
        assert await nodes.list_remote_files() == []


async def test_without_a_second_node_the_blob_is_stored_locally(tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        nodes = Nodes(tmp_path, nursery)
        nodes.net.unreachable.add("there")
        blob = nodes.begin()
        await blob.write(_chunks(DATA))
        await blob.commit(compute_digest(DATA))
        assert nodes.here.read(compute_digest(DATA)) == DATA
        assert await nodes.list_remote_files() == []


async def test_a_failing_second_node_is_dropped(tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        nodes = Nodes(tmp_path, nursery)

        async def fail(peer: str, body: Any, stream: Any) -> None:
            await stream.receive()

        nodes.net.channel("there").serve_stream(WRITE_SERVICE, fail)
        blob = nodes.begin()
        await blob.write(_chunks(DATA))
        await blob.commit(compute_digest(DATA))
        assert nodes.here.read(compute_digest(DATA)) == DATA


async def test_an_upload_continues_without_a_second_node_that_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blob_upload, "PEER_IDLE_S", 0.01)
    blobs = BlobStore(tmp_path, lambda: 0.0)
    blob = IncomingBlob(blobs.begin(), frozen_stream)
    with trio.fail_after(60):
        await blob.write(_chunks(DATA))
        await blob.commit(compute_digest(DATA))
    assert blobs.read(compute_digest(DATA)) == DATA


async def test_an_upload_finishes_without_the_response_of_a_hanging_second_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blob_upload, "PEER_IDLE_S", 0.01)
    async with trio.open_nursery() as nursery:
        nodes = Nodes(tmp_path, nursery)

        async def freeze(peer: str, body: Any, stream: Any) -> None:
            while await stream.receive():
                continue
            await trio.sleep_forever()

        nodes.net.channel("there").serve_stream(WRITE_SERVICE, freeze)
        blob = nodes.begin()
        with trio.fail_after(60):
            await blob.write(_chunks(DATA))
            await blob.commit(compute_digest(DATA))
        assert nodes.here.read(compute_digest(DATA)) == DATA
        nursery.cancel_scope.cancel()
