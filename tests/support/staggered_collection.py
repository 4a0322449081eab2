"""Lets the xdist workers share the compilation of the test files, which takes most of a first run's collection.

Each worker imports every file, and caches its bytecode. If they all went in the same order, each would compile every
file at the same moment as the others.
"""

from collections.abc import Generator

import pytest


class StaggeredCollection:
    """A pytest plugin for worker `number` of `workers`, from 0. It begins at its own offset in each folder."""

    def __init__(self, number: int, workers: int) -> None:
        self._offset = number % workers / workers

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(
        self, collector: pytest.Collector
    ) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        if isinstance(collector, pytest.Directory):
            first = int(len(report.result) * self._offset)
            report.result = report.result[first:] + report.result[:first]
        return report

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None]:
        """xdist requires the same order from all workers."""
        items.sort(key=lambda item: item.path.parts)
        return (yield)
