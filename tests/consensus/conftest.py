"""Fixtures: the package `consensus` of the releases that today's code is compared with."""

from pathlib import Path

import pytest

from tests.support.released import RELEASES, unpack_release


@pytest.fixture(scope="session", params=[level for level in RELEASES if level >= 4], ids=RELEASES.get)
def released_level(request: pytest.FixtureRequest) -> int:
    """An upgrade may skip a version. Releases before level 4 are compared only by their data in tests/stored."""
    return request.param


@pytest.fixture(scope="session")
def released_consensus(tmp_path_factory: pytest.TempPathFactory, released_level: int) -> Path:
    """The folder that has the package."""
    return unpack_release(tmp_path_factory.mktemp("release"), RELEASES[released_level], "consensus")
