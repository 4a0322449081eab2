"""A pytest plugin that keeps one case of each test function. Its other cases use the same fixtures."""

import pytest

from tests.support.tiers import get_function


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Cases with other markers stay, since a marker can skip the first case."""
    kept: dict[tuple[str, frozenset[str]], pytest.Item] = {}
    for item in items:
        markers = frozenset(marker.name for marker in item.iter_markers())
        kept.setdefault((get_function(item.nodeid), markers), item)
    items[:] = kept.values()
