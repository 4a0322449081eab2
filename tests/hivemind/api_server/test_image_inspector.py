"""Tests reading image metadata from a local registry."""

from typing import Any

import pytest

from hivemind.api_server.image_inspector import ImageInspector
from runtime.engine.errors import ImageNotFound
from runtime.engine.image_metadata import ImageFacts, build_image_facts
from runtime.engine.registry_login import NoLogins
from tests.runtime.fake_engine import FakeEngine
from tests.support.registry import Registry


class EmptyEngine(FakeEngine):
    async def ensure_image(self, image: str, *, policy: str) -> Any:
        assert policy == "never"
        raise ImageNotFound(image)


@pytest.mark.slow
async def test_an_image_is_read_once_from_its_registry() -> None:
    inspect = ImageInspector(EmptyEngine(), NoLogins(), lambda image, _: image)
    with Registry() as registry:
        image = f"{registry.host}/db:1"
        digest = registry.push("db:1", PGDATA="/pg", PASSWORD="secret")
        for _ in range(2):
            assert await inspect(f"{image}@{digest}", "shop") == ImageFacts(env={"PGDATA": "/pg"}, command=("/bin/sh",))
        assert await inspect(image, "shop") is None
        assert len(registry.asked) == 2
        registry.drop(digest)
        assert await inspect(f"{image}@{digest}", "other") is None


def test_only_valid_tcp_ports_count() -> None:
    facts = build_image_facts(["data/"], ["8080/tcp", "53/udp", "443", "0/tcp", "70000", "a"], None)
    assert facts == ImageFacts(volumes=("/data",), ports=(443, 8080))
