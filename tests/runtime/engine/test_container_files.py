"""Tests copying files into and out of containers."""

import io
import tarfile
from collections.abc import AsyncIterator
from typing import Any

import pytest

from runtime.engine.base import Mount
from runtime.engine.errors import InvalidSpec, NoSuchFile


class Archive(AsyncIterator[bytes]):
    """A tar with one file, in pieces."""

    def __init__(self, name: str, data: bytes) -> None:
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            member = tarfile.TarInfo(name)
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
        packed.seek(0)
        self._packed = packed

    async def __anext__(self) -> bytes:
        if piece := self._packed.read(60_000):
            return piece
        raise StopAsyncIteration


async def test_files_round_trip_through_a_volume(bench: Any) -> None:
    engine, data = bench.engine, b"x" * 1_000_000
    name = f"{bench.labels['hivemind.test']}-data"
    await engine.create_volume(name, labels=bench.labels)
    mount = Mount(kind="volume", source=name, target="/data")
    engine_id = await engine.create(bench.spec(mounts=(mount,)))
    await engine.start(engine_id)
    await engine.write_files(engine_id, "/data", Archive("big", data))
    for path, members in (("/data", {"data", "data/big"}), ("/data/big", {"big"})):
        async with engine.read_files(engine_id, path) as pieces:
            packed = io.BytesIO(b"".join([piece async for piece in pieces]))
        with tarfile.open(fileobj=packed) as tar:
            assert {each.name.rstrip("/") for each in tar} == members
            file = tar.extractfile(sorted(members)[-1])
            assert file is not None
            assert file.read() == data
    with pytest.raises(NoSuchFile):
        async with engine.read_files(engine_id, "/data/none"):
            pass
    with pytest.raises(NoSuchFile):
        await engine.write_files(engine_id, "/data/none", Archive("a", b"a"))
    with pytest.raises((InvalidSpec, NoSuchFile)):
        await engine.write_files(engine_id, "/data/big", Archive("a", b"a"))
