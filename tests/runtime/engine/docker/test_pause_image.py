"""Tests the pause image, whose containers hold a replica's network namespace."""

import platform
import subprocess
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from consensus.model.architecture import normalize_architecture
from runtime.engine.base import HOLDER_IMAGE
from runtime.engine.docker.images import EngineImages
from runtime.engine.docker.pause_image import build_sleep_executable
from runtime.engine.docker_api.errors import DockerError
from runtime.engine.errors import InvalidSpec


def test_the_program_waits_until_it_is_killed(tmp_path: Path) -> None:
    path = tmp_path / "hold"
    path.write_bytes(build_sleep_executable(normalize_architecture(platform.machine())))
    path.chmod(0o755)
    process = subprocess.Popen([path])
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.2)
    process.kill()
    assert process.wait() == -9


def test_an_unknown_architecture_is_reported() -> None:
    with pytest.raises(InvalidSpec, match="an engine on amd64 or arm64, got one on s390x"):
        build_sleep_executable("s390x")


async def test_replicas_that_start_together_load_the_image_once() -> None:
    loads, finished = [], trio.Event()

    async def inspect(name):
        await trio.lowlevel.checkpoint()
        if not finished.is_set():
            raise DockerError(404, f"No such image: {name}")
        return {"Id": "sha256:1", "Architecture": "amd64"}

    async def info():
        return {"ServerVersion": "28.5.2", "Architecture": "x86_64", "NCPU": 1, "MemTotal": 1}

    async def report_progress():
        await trio.testing.wait_all_tasks_blocked()
        finished.set()
        yield {}

    @asynccontextmanager
    async def import_image(archive):
        loads.append(archive)
        yield report_progress()

    store = SimpleNamespace(inspect=inspect, import_image=import_image)
    images = EngineImages(SimpleNamespace(images=store, system=SimpleNamespace(info=info), is_podman=False))
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(images.ensure, HOLDER_IMAGE, "missing", None, None)
    assert len(loads) == 1
