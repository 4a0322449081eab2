"""One live three-node cluster for all tests of this folder, and a summary of conforming operations."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.conformance.cases import operations
from tests.conformance.charts import chart_repository
from tests.conformance.missing import MISSING
from tests.conformance.world import World
from tests.support.cluster import Cluster
from tests.support.recorded import recorded

_OPERATION = "operation: "


@pytest.fixture(scope="package")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    """All nodes have the label required by the deploy example of the API reference."""
    folder: Path = tmp_path_factory.mktemp("conformance")
    with (
        chart_repository(tmp_path_factory.mktemp("charts")) as charts,
        Cluster(data_dir=folder, nodes=3, options=["--label", "role=frontend"]) as cluster,
    ):
        world = World(cluster, charts)
        try:
            world.open()
            yield world
        finally:
            world.close()


@pytest.fixture
def results(record_property: Callable[[str, object], None]) -> Iterator[dict[str, str]]:
    """The result of each tested operation: "conforms", "missing" or "wrong"."""
    states: dict[str, str] = {}
    yield states
    for operation, state in states.items():
        record_property(f"{_OPERATION}{operation}", state)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    results: dict[str, str] = {}
    for name, state in recorded(terminalreporter):
        if name.startswith(_OPERATION) and results.get(name.removeprefix(_OPERATION)) != "wrong":
            results[name.removeprefix(_OPERATION)] = state
    if not results:
        return
    conform = sum(state == "conforms" for state in results.values())
    terminalreporter.section(f"{conform} of {len(operations())} operations of the reference conform", sep="-")
    for domain, names in MISSING.items():
        absent = [name for name in names if results.get(name) == "missing"]
        implemented = [name for name in names if results.get(name) == "conforms"]
        if absent:
            terminalreporter.line(f"missing, {domain}: {', '.join(absent)}")
        if implemented:
            terminalreporter.line(f"implemented; remove from missing.py, {domain}: {', '.join(implemented)}")
