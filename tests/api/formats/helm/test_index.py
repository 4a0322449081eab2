"""Tests searching large Helm repository indexes without parsing them completely."""

import json
import time
from typing import Any

import pytest

from api.formats.helm.charts.model import ChartError, ChartSearchCriteria
from api.formats.helm.charts.repository_index import (
    choose_newest_matching_version,
    convert_json_index_to_lines,
    find_chart_entries,
    parse_entry,
    search,
)

INDEX = b"""apiVersion: v1
entries:
  # comment
  "quoted": [{version: 1.0.0, description: flow}]
  web:
  - version: 2.0.0-rc.1
    description: a web server
  - dependencies:
    - name: db
      version: 9.0.0
    description: "a web server"
    keywords: [http]
    appVersion: 1.10
    version: "1.2.0"
  - {version: 1.0.0, description: old}
  web-extra:
    - apiVersion: v2
      version: 3.0.0
      deprecated: true
generated: now
"""


@pytest.mark.parametrize(
    ("wanted", "found"),
    [
        ({}, ["quoted 1.0.0", "web 1.2.0", "web-extra 3.0.0"]),
        ({"keyword": "WEB"}, ["web 1.2.0", "web-extra 3.0.0"]),
        ({"keyword": "http"}, ["web 1.2.0"]),
        ({"keyword": "db"}, []),
        ({"keyword": "web", "devel": True}, ["web 2.0.0-rc.1", "web-extra 3.0.0"]),
        ({"keyword": "web", "all_versions": True}, ["web 1.2.0", "web 1.0.0", "web-extra 3.0.0"]),
        ({"version": "<1.1"}, ["quoted 1.0.0", "web 1.0.0"]),
    ],
)
def test_search_returns_the_matching_charts(wanted: dict[str, Any], found: list[str]) -> None:
    assert [f"{each.name} {each.version}" for each in search(INDEX, ChartSearchCriteria(**wanted))] == found


def test_a_json_index_is_parsed() -> None:
    """As `helm repo index --json` writes it, in one line."""
    items: list[dict[str, Any]] = [{"name": "web", "version": "1.2.0", "urls": ["a"]}, {"version": "1.1.0"}]
    index = convert_json_index_to_lines(
        json.dumps({"apiVersion": "v1", "entries": {"web": items, "other": []}}).encode()
    )
    assert [each.version for each in search(index, ChartSearchCriteria(all_versions=True))] == ["1.2.0", "1.1.0"]
    assert choose_newest_matching_version(index, "web", "") == ("1.2.0", items[0])
    assert convert_json_index_to_lines(INDEX) == INDEX
    with pytest.raises(ChartError, match=r"index.yaml: Expected `object`, got `array` - at `\$.entries`"):
        convert_json_index_to_lines(b'{"entries": []}')


def test_the_newest_matching_version_is_chosen() -> None:
    version, item = choose_newest_matching_version(INDEX, "web", "") or ("", {})
    assert (version, item["dependencies"], item["appVersion"]) == ("1.2.0", [{"name": "db", "version": "9.0.0"}], 1.1)
    assert parse_entry(find_chart_entries(INDEX, "web-extra")["3.0.0"])["deprecated"] is True
    assert choose_newest_matching_version(INDEX, "none", "") is None
    with pytest.raises(ChartError, match=r"chart 'web' has no version 9; there are: 2.0.0-rc.1, 1.2.0, 1.0.0"):
        choose_newest_matching_version(INDEX, "web", "9")
    assert list(search(b"entries: {}\n", ChartSearchCriteria())) == []


def large_index(charts: int, versions: int) -> bytes:
    item = """  - apiVersion: v2
    annotations:
      images: |
        - name: web
          image: docker.io/example/web:1
    created: "2026-01-01T00:00:00Z"
    description: {text}
    keywords:
    - http
    urls:
    - https://charts.test/{name}-{version}.tgz
    version: {version}
"""
    blocks = ["apiVersion: v1\nentries:\n"]
    for chart in range(charts):
        blocks.append(f"  chart{chart:03}:\n")
        blocks += [
            item.format(name=f"chart{chart:03}", version=f"{version}.0.0", text=f"number {chart} " + "x" * 300)
            for version in range(versions, 0, -1)
        ]
    return "".join([*blocks, "generated: now\n"]).encode()


@pytest.mark.slow
def test_search_time_in_a_large_index_depends_on_the_query() -> None:
    """Parsing this index takes more than ten times as long."""
    small, large = large_index(10, 200), large_index(120, 200)
    assert len(large) > 13_000_000

    def seconds(work: Any) -> float:
        """The CPU time of the fastest of three runs: a run can contain a garbage collection of the whole process."""
        times = []
        for _ in range(3):
            started = time.process_time()
            work()
            times.append(time.process_time() - started)
        return min(times)

    wanted = ChartSearchCriteria(keyword="number 7 ")
    assert [each.name for each in search(large, wanted)] == ["chart007"]
    whole = seconds(lambda: list(search(large, ChartSearchCriteria(all_versions=True, keyword="number 11"))))
    assert seconds(lambda: choose_newest_matching_version(large, "chart119", "^3")) < whole
    assert seconds(lambda: list(search(large, wanted))) < whole
    assert [each.version for each in search(small, ChartSearchCriteria(keyword="chart003"))] == ["200.0.0"]
