"""Fixtures: clusters of whole daemons in this process, under simulated time."""

from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.leaders import wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster


@pytest.fixture
def simulate(tmp_path: Path) -> Iterator[Callable[..., SimulatedCluster]]:
    """Starts the test's one cluster: `simulate(nodes=3, programs={…}, options=[…])`."""
    with ExitStack() as stack:

        def start(**settings: Any) -> SimulatedCluster:
            cluster = stack.enter_context(SimulatedCluster(data_dir=tmp_path / "cluster", **settings))
            # pytest shows this output only for a test that failed.
            stack.callback(lambda: print(cluster.log_tails()))
            return cluster

        yield start


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimulatedCluster]:
    """A cluster of three voting nodes, shared by a module that does not use `simulate`."""
    with SimulatedCluster(data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        wait_all_voting(cluster)
        yield cluster


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the daemons' logs to the report of a test that failed on a shared cluster."""
    report = yield
    for fixture in getattr(item, "funcargs", {}).values() if report.failed else ():
        if isinstance(fixture, SimulatedCluster):
            report.sections.append(("logs of the daemons", fixture.log_tails()))
    return report
