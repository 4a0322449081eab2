"""Tests whether a spec allows other replicas to write to its volumes."""

from typing import Any

import pytest

from consensus.model.autoscale import Autoscale
from consensus.model.mounts import VolumeMount
from tests.consensus.making import spec


@pytest.mark.parametrize(
    ("mounts", "expected"),
    [
        ([("v", {})], {"v": None}),
        ([("v", {"read_only": True})], {}),
        ([("v", {"shared": True}), ("v", {})], {"v": None}),
        ([("v", {"shared": True}), ("v", {"shared": False}), ("w", {"shared": True})], {"v": False, "w": True}),
    ],
)
def test_the_strictest_mount_of_a_volume_applies(
    mounts: list[tuple[str, dict[str, bool]]], expected: dict[str, Any]
) -> None:
    volumes = [VolumeMount(name, f"/{i}", **options) for i, (name, options) in enumerate(mounts)]
    assert spec(volumes=volumes).sharing_by_writable_volume == expected


@pytest.mark.parametrize(
    ("replicas", "more", "problem"),
    [
        (1, {}, None),
        (3, {}, "up to 3 replicas write it"),
        (1, {"autoscale": Autoscale(min=1, max=5, cpu_target=50)}, "up to 5 replicas write it"),
    ],
)
def test_an_unshared_volume_allows_only_one_replica(replicas: int, more: dict[str, Any], problem: str | None) -> None:
    given = spec(replicas=replicas, volumes=[VolumeMount("v", "/v", shared=False)], **more)
    expected = [] if problem is None else [("volumes[0].shared", f"expected true or nothing: {problem}")]
    assert list(given.problems()) == expected
