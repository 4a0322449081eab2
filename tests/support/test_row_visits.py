"""The count of visited rows finds each way to scan a table, and nothing else."""

from collections.abc import Callable

import pytest

from consensus.model.app import App
from consensus.store.persistent_map import Map
from consensus.store.state import State
from tests.consensus.making import Feed
from tests.support.row_visits import count_visits, find_growth, grow

States = tuple[State, State]
Work = Callable[[Map[str, App]], object]


@pytest.fixture(scope="module")
def states() -> States:
    feed = Feed()
    grow(feed.fsm, range(4))
    small = feed.state
    grow(feed.fsm, range(4, 40))
    return small, feed.state


def measure_growth(states: States, work: Work) -> dict[str, tuple[int, int]]:
    counts = []
    for state in states:
        with count_visits() as visits:
            work(state.apps)
        counts.append(visits)
    return find_growth(*counts)


@pytest.mark.parametrize(
    "scan",
    [
        lambda rows: list(rows),
        lambda rows: sorted(rows.keys()),
        lambda rows: [row.name for row in rows.values()],
        lambda rows: dict(rows),
        lambda rows: {**rows},
        lambda rows: dict(rows.items()),
        lambda rows: rows.keys() - {"a"},
        lambda rows: Map(rows),
        lambda rows: hash(Map(dict.fromkeys(rows))),
    ],
)
def test_a_scan_is_found_with_its_function(states: States, scan: Work) -> None:
    (caller,) = measure_growth(states, scan)
    assert caller == "tests/support/test_row_visits.py:<lambda>"


def test_lookups_and_writes_do_not_grow(states: States) -> None:
    def work(rows: Map[str, App]) -> None:
        assert "app-0" in rows
        assert rows.set("new", rows["app-0"]).delete("app-0").get("new")

    assert measure_growth(states, work) == {}


def test_all_big_tables_grow(states: States) -> None:
    small, large = states
    tables = "apps jobs tasks services volumes secrets config_files nodes apps_by_domain app_by_host_port"
    assert all(len(getattr(large, name)) >= 4 * len(getattr(small, name)) > 0 for name in tables.split())
    assert all(task.serving for task in large.tasks.values())


def test_maps_are_as_before_afterwards() -> None:
    before = dict(vars(Map))
    with count_visits():
        assert vars(Map)["get"] is not before["get"]
    assert dict(vars(Map)) == before
