"""Tests which index or manifest changes count as a new image for an architecture, against a local registry."""

import json

import pytest
import trio

from hivemind.api_server.image_comparer import ImageComparer
from runtime.engine.registry_login import NoLogins
from tests.runtime.fake_engine import FakeEngine
from tests.support.registry import Registry


class Repository:
    def __init__(self, registry, held):
        self.registry, self._held = registry, held
        self.comparer = ImageComparer(FakeEngine(), NoLogins(), self._read_held)

    async def _read_held(self, namespace, digest):
        return None if self._held is None else self._held.get(digest)

    def _put(self, document):
        content = json.dumps({"schemaVersion": 2, **document}).encode()
        descriptor = self.registry._put("application/json", content)
        if self._held is not None:
            self._held[descriptor["digest"]] = content
        return descriptor

    def put(self, images):
        """Store an index of platforms and images, or one image. A `+` in an image begins its manifest's annotation."""
        if isinstance(images, str):
            config, _, note = images.partition("+")
            return self._put({"config": {"digest": f"sha256:{config * 64}", "size": 1}, "annotations": {"note": note}})
        keys = ("os", "architecture", "variant")
        platforms = [dict(zip(keys, platform.split("/"), strict=False)) for platform in images]
        entries = zip(platforms, images.values(), strict=True)
        return self._put({"manifests": [self.put(image) | {"platform": platform} for platform, image in entries]})

    async def compare(self, old, new, *architectures):
        digests = (self.put(each)["digest"] for each in (old, new))
        return await self.comparer(f"{self.registry.host}/db:1", "default", *digests, frozenset(architectures))


@pytest.fixture(scope="module")
def registry():
    with Registry() as running:
        yield running


AMD, ARM, ATTESTATION = "linux/amd64", "linux/arm64", "unknown/unknown"
BOTH = {AMD: "a", ARM: "b"}


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize(
    ("old", "new", "unchanged"),
    [
        (BOTH, {AMD: "a", ARM: "c"}, {"amd64"}),
        (BOTH, {AMD: "c", ARM: "b"}, {"arm64"}),
        (BOTH, {AMD: "b", ARM: "a"}, set()),
        (BOTH, {ARM: "b", AMD: "a"}, {"amd64", "arm64"}),
        (BOTH, {AMD: "a+today", ARM: "b+today"}, {"amd64", "arm64"}),
        (BOTH | {ATTESTATION: "d"}, BOTH | {ATTESTATION: "e"}, {"amd64", "arm64"}),
        (BOTH, BOTH | {"windows/amd64": "d", "linux/s390x": "e"}, {"amd64", "arm64"}),
        (BOTH, BOTH | {f"{AMD}/v3": "d"}, {"arm64"}),
        (BOTH, {AMD: "a"}, {"amd64"}),
        ({AMD: "a"}, BOTH, {"amd64"}),
        ({AMD: "a"}, {AMD: "c"}, set()),
        ({"windows/amd64": "a"}, {"windows/amd64": "c"}, set()),
        ("a", BOTH, {"amd64"}),
        ("a", "a+today", {"amd64", "arm64"}),
        ("a", "c", set()),
    ],
)
async def test_only_a_new_image_for_the_same_architecture_counts_as_a_change(registry, is_held, old, new, unchanged):
    repository = Repository(registry, {} if is_held else None)
    registry.asked.clear()
    assert {each for each in ("amd64", "arm64") if await repository.compare(old, new, each)} == unchanged
    assert await repository.compare(old, new, "amd64", "arm64") == (len(unchanged) == 2)
    assert bool(registry.asked) != is_held


async def test_each_manifest_is_read_once(registry):
    repository = Repository(registry, None)
    registry.asked.clear()
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(repository.compare, BOTH, {AMD: "a", ARM: "c"}, "amd64")
    assert len(registry.asked) == 2


async def test_a_digest_that_the_registry_has_dropped_is_not_kept(registry):
    repository = Repository(registry, None)
    old, new = (repository.put(BOTH | {ARM: image})["digest"] for image in "bc")
    registry.drop(old)
    assert not await repository.comparer(f"{registry.host}/db:1", "default", old, new, frozenset({"amd64"}))
