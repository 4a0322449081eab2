"""Tests the statistics of a real container when the engine reports no memory usage."""

import secrets

import pytest

from runtime.engine.base import ContainerSpec
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker.json_conversion import parse_container_stats
from runtime.engine.docker_api import Docker
from tests.support.images import BUSYBOX_IMAGE

pytestmark = pytest.mark.docker


async def test_without_the_memory_controller_process_memory_is_summed(docker_host, monkeypatch):
    def drop_memory(sample):
        return parse_container_stats({**sample, "memory_stats": {}})

    monkeypatch.setattr("runtime.engine.docker.engine.parse_container_stats", drop_memory)
    async with Docker(docker_host) as docker:
        engine = DockerEngine(docker)
        spec = ContainerSpec(name=f"t{secrets.token_hex(4)}", image=BUSYBOX_IMAGE, command=("sleep", "600"))
        container = await engine.create(spec)
        try:
            await engine.start(container)
            stats = await engine.stats(container)
        finally:
            await docker.containers.container(container).delete(force=True)
    assert stats.memory_bytes > 0
    assert stats.memory_limit_bytes is None
