"""Tests following logs on engines whose log driver is not json-file."""

import pytest
import trio

from runtime.engine.base import ContainerSpec
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from tests.lab.lab import Lab

pytestmark = [pytest.mark.lab, pytest.mark.soak]


@pytest.mark.parametrize(
    ("driver", "options", "used"),
    [("local", (), "local"), ("gelf", ("--log-opt=gelf-address=udp://127.0.0.1:12201",), "json-file")],
)
async def test_a_log_is_followed(driver: str, options: tuple[str, ...], used: str) -> None:
    with Lab(1, dockerd_args=[f"--log-driver={driver}", *options]) as lab:
        host = lab.host(1)
        engine = DockerEngine(Docker(host.docker_host))
        engine_id = await engine.create(
            ContainerSpec(name="talker", image="busybox:local", args=("sh", "-c", "echo one; sleep 1; echo two"))
        )
        await engine.start(engine_id)
        with trio.fail_after(30):
            async with engine.logs(engine_id, follow=True) as lines:
                found = [line.text for several in [each async for each in lines] for line in several]
        assert found == [b"one", b"two"]
        assert host.docker("inspect", "-f", "{{.HostConfig.LogConfig.Type}}", engine_id) == used
        await engine.aclose()
