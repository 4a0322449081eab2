"""The fixtures for tests that deploy from folders on a single node."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from hivemind.node.components import host
from tests.sim.cluster.edits.server import Server
from tests.support.simulated.cluster import SimulatedCluster


@pytest.fixture(scope="module")
def cores() -> Iterator[list[Any]]:
    """The cores of the nodes that start, which have their state."""
    found, start = [], host.HostComponents.__init__

    def remember(components: host.HostComponents, core: Any, *arguments: Any, **options: Any) -> None:
        found.append(core)
        start(components, core, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(host.HostComponents, "__init__", remember)
        yield found


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, cores: list[Any]) -> Iterator[SimulatedCluster]:
    with SimulatedCluster(nodes=1, data_dir=tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture
def server(cluster: SimulatedCluster, tmp_path: Path) -> Server:
    return Server(cluster, tmp_path)
