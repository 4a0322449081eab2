"""Fixtures: clusters of daemons with the process engine."""

from collections.abc import Iterator

import pytest

from tests.support.cluster import Cluster
from tests.support.leaders import wait_all_voting


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster of three voting nodes, shared by a module. All nodes must be ready after each test."""
    with Cluster(data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        wait_all_voting(cluster)
        yield cluster
