"""The dashboards for Grafana, read and written by Grafana's own library."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard

from hivemind.manual.site import site


@pytest.mark.slow
@pytest.mark.parametrize("name", ["app", "cluster"])
def test_the_grafana_dashboards_use_only_valid_settings(name: str) -> None:
    register_default_plugins()
    given = json.loads(site()[f"/docs/grafana-{name}.json"].body)
    assert given["panels"]
    written = json.loads(JSONEncoder().encode(Dashboard.from_json(given)))
    assert list(_list_dropped_settings(given, written)) == []


def _list_dropped_settings(given: Any, written: Any, path: str = "") -> Iterator[str]:
    """The settings that the library dropped, because Grafana has none of this name there. It adds all defaults."""
    if isinstance(given, dict) and isinstance(written, dict):
        for name, value in given.items():
            yield from _list_dropped_settings(value, written.get(name), f"{path}/{name}")
    elif isinstance(given, list) and isinstance(written, list) and len(given) == len(written):
        for number, (one, other) in enumerate(zip(given, written, strict=True)):
            yield from _list_dropped_settings(one, other, f"{path}/{number}")
    elif given != written:
        yield path
