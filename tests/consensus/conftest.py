"""Fixtures: the package `consensus` of the last release."""

from pathlib import Path

import pytest

from tests.support.released import LAST_RELEASE, unpack_release


@pytest.fixture(scope="session")
def released_consensus(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder that has the package."""
    return unpack_release(tmp_path_factory.mktemp("release"), LAST_RELEASE, "consensus")
