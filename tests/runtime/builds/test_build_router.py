"""Tests forwarding a build to another node: the context upload and the events that the client receives."""

import io
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from consensus.log.feature_levels import LEVEL, SUBMITTED_BUILDS
from runtime.builds import build_router
from runtime.builds.build_router import BuildGateway
from runtime.container_access import EngineRefusal
from runtime.engine.image_build import BuildEvent, BuildRequest
from runtime.registry.blob_store import BlobStore
from tests.runtime.peer_net import PeerNet

REQUEST = BuildRequest(namespace="shop", images=["web:1"], confined=True)
LEVELS = [SUBMITTED_BUILDS - 1, LEVEL]


class Builder:
    is_busy = False

    def __init__(self) -> None:
        self.finish, self.ended = trio.Event(), trio.Event()

    async def build(self, request: BuildRequest, context: AsyncIterator[bytes], emit: Any) -> None:
        try:
            size = sum([len(piece) async for piece in context])
            await emit(BuildEvent(log=f"{size} bytes on {request.bases}"))
            await self.finish.wait()
            await emit(BuildEvent(digest="sha256:1"))
        finally:
            self.ended.set()


class Upload(AsyncIterator[bytes]):
    """An archive of 4 MiB. Its end waits for `may_end`."""

    def __init__(self, dockerfile: bytes = b"FROM base") -> None:
        self._archive, self.may_end = io.BytesIO(), trio.Event()
        with tarfile.open(fileobj=self._archive, mode="w") as tar:
            for name, data in (("data", bytes(4 << 20)), ("Dockerfile", dockerfile)):
                entry = tarfile.TarInfo(name)
                entry.size = len(data)
                tar.addfile(entry, io.BytesIO(data))
        self.size = self._archive.tell()
        self._archive.seek(0)

    async def __anext__(self) -> bytes:
        if piece := self._archive.read(256 << 10):
            return piece
        await self.may_end.wait()
        raise StopAsyncIteration


@pytest.fixture
def connect(nursery: trio.Nursery, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(build_router, "choose_build_node", lambda *arguments, **options: "far")

    def connect(level: int) -> tuple[BuildGateway, Any]:
        net, builder, state = PeerNet(nursery), Builder(), SimpleNamespace(feature_level=level)
        for name in ("entry", "far"):
            (tmp_path / name).mkdir()
        entry, _ = (
            BuildGateway(
                local=builder,
                blobs=BlobStore(tmp_path / name, lambda: 0.0),
                state=lambda: state,
                nodes=net.channel(name).nodes,
            )
            for name in ("entry", "far")
        )
        return entry, builder

    return connect


@pytest.mark.parametrize("level", LEVELS)
async def test_the_builder_gets_the_context_and_the_base_images(connect: Any, level: int) -> None:
    (entry, builder), upload = connect(level), Upload()
    upload.may_end.set()
    builder.finish.set()
    async with entry.build(REQUEST, upload) as events:
        expected = [BuildEvent(log=f"{upload.size} bytes on ['base']"), BuildEvent(digest="sha256:1")]
        assert [event async for event in events] == expected


@pytest.mark.parametrize("level", LEVELS)
async def test_a_forbidden_dockerfile_is_refused_before_the_build(connect: Any, level: int) -> None:
    (entry, builder), upload = connect(level), Upload(b"FROM base\nADD http://127.0.0.1:9/a /")
    upload.may_end.set()
    with pytest.raises(EngineRefusal, match="Dockerfile: ADD http"):
        async with entry.build(REQUEST, upload):
            pass
    assert not builder.ended.is_set()


@pytest.mark.parametrize("level", LEVELS)
async def test_a_client_that_disconnects_cancels_the_build(connect: Any, level: int) -> None:
    (entry, builder), upload = connect(level), Upload()
    upload.may_end.set()
    async with entry.build(REQUEST, upload) as events:
        await anext(events)
    with trio.fail_after(20):
        await builder.ended.wait()


async def test_the_context_is_forwarded_while_it_arrives(connect: Any, tmp_path: Path) -> None:
    """Stored first and sent on afterwards, it would take twice as long."""
    (entry, _), upload = connect(LEVEL), Upload()

    def count_bytes(node: str) -> int:
        return sum(path.stat().st_size for path in (tmp_path / node).rglob("*") if path.is_file())

    async def end_upload() -> None:
        while count_bytes("far") < 3 << 20:  # noqa: ASYNC110 (files have no event)
            await trio.sleep(0.01)
        assert count_bytes("entry") == 0
        upload.may_end.set()

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(end_upload)
            async with entry.build(REQUEST, upload) as events:
                assert (await anext(events)).log.startswith(str(upload.size))
