"""Tests the creation of container networks on several Docker versions."""

from typing import Any, cast

import pytest

from runtime.engine.docker.networks import DockerEngineNetworks, NetworkSpec
from runtime.engine.docker_api import Docker

SPEC = NetworkSpec(name="n", bridge="b0", subnet="10.9.0.0/24", gateway="10.9.0.1", mtu=1450, labels={})


class FakeDocker:
    """Reports an API version, and records the networks to create."""

    def __init__(self, version: str) -> None:
        self.version = version
        self.created: list[dict[str, Any]] = []
        self.system = self.networks = self

    async def ping(self) -> str:
        return self.version

    async def create(self, config: dict[str, Any]) -> None:
        self.created.append(config)


@pytest.mark.parametrize(
    ("version", "modes"),
    [
        ("1.41", set()),
        ("1.47", set()),
        ("1.48", {("gateway_mode_ipv4", "nat-unprotected"), ("gateway_mode_ipv6", "nat-unprotected")}),
        ("1.52", {("gateway_mode_ipv4", "nat-unprotected"), ("gateway_mode_ipv6", "nat-unprotected")}),
        ("", set()),
    ],
)
async def test_a_network_is_created_with_options_that_the_engine_supports(
    version: str, modes: set[tuple[str, str]]
) -> None:
    """Docker 27 (API 1.46 and 1.47) rejects what Docker 28 needs (moby, newGwMode in libnetwork/drivers/bridge)."""
    docker = FakeDocker(version)
    await DockerEngineNetworks(cast("Docker", docker)).create(SPEC)
    options = docker.created[0]["Options"]
    assert {(name.rpartition(".")[2], value) for name, value in options.items() if "gateway_mode" in name} == modes
