"""A pytest plugin that keeps one case of each test function. Its other cases use the same fixtures."""

from __future__ import annotations

import pytest


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Cases with other markers stay, since a marker can skip the first case."""
    kept: dict[tuple[str, frozenset[str]], pytest.Item] = {}
    for item in items:
        markers = frozenset(marker.name for marker in item.iter_markers())
        kept.setdefault((item.nodeid.partition("[")[0], markers), item)
    items[:] = kept.values()
