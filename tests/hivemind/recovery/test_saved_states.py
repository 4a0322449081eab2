"""Tests which saved states are kept, which cluster is restored, and which daemon settings are restored."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.model.recovery_point import RecoveryPoint
from consensus.store.tables import TABLES
from hivemind.config import load
from hivemind.recovery import portable_settings, user_changes
from hivemind.settings import SETTINGS
from runtime.backups.clusters.cluster_choice import ClusterChoice
from runtime.backups.clusters.incarnations import (
    choose_cluster,
    detect_duplicate_running_cluster,
    list_cluster_and_ancestors,
)
from runtime.backups.clusters.saved_states import (
    ClusterLineage,
    Incarnation,
    select_expired_state_times,
    select_state_time_s,
)
from runtime.backups.clusters.state_order import SavedStatePosition, sort_state_times_by_write_order
from tests.hivemind.test_config import _VALUES

DAY_S = 86400.0
TIMES = st.integers(0, 1000).map(lambda number: number * 600.0)


@pytest.mark.slow
@given(st.lists(TIMES, min_size=50, unique=True), st.lists(TIMES, max_size=5), st.booleans())
def test_retention_is_bounded_and_keeps_the_state_of_each_point(times_s, points_s, is_clock_right):
    before = sorted(times_s, reverse=True) if is_clock_right else times_s
    expired = set(select_expired_state_times(before, points_s))
    after = [at_s for at_s in before if at_s not in expired]
    for at_s in (*points_s, math.inf):
        assert select_state_time_s(after, at_s) == select_state_time_s(before, at_s)
    assert after[:10] == before[:10]
    assert len(after) <= 10 + 24 + len(points_s)


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        pytest.param([(5, 1, "a"), (90, 2, "ab"), (6, 3, "bc")], [6, 90, 5], id="ahead"),
        pytest.param([(5, 1, "a"), (6, 2, "b"), (1, 3, "cb")], [1, 6, 5], id="behind"),
        pytest.param([(5, 1, "a"), (6, 9, "a"), (7, 2, "ab")], [7, 6, 5], id="reverted-disk"),
        pytest.param([(90, 1, "a"), (6, 2, "ba"), (7, None, "")], [7, 6, 90], id="damaged"),
    ],
)
def test_states_without_a_recorded_order_are_sorted_by_their_contents(written, expected):
    """A state has its time, its index, and a letter for each session, of which the last has the highest time."""
    states = [
        SavedStatePosition(at_s, index, {name: rank for rank, name in enumerate(names)})
        for at_s, index, names in written
    ]
    assert sort_state_times_by_write_order(states) == sort_state_times_by_write_order(states[::-1]) == expected


def cluster(ids, first_day, last_day):
    """`ids` has a letter for each ancestor, and last the cluster's own."""
    return Incarnation(ClusterLineage(ids[-1], first_day * DAY_S, tuple(ids[:-1])), [last_day * DAY_S])


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        pytest.param([cluster("a", 0, 5), cluster("ab", 5.01, 5.02)], "b", id="restored"),
        pytest.param([cluster("a", 0, 7), cluster("ab", 6, 9)], "b", id="returned-for-a-while"),
        pytest.param([cluster("a", 0, 5), cluster("ab", 6, 7), cluster("ac", 8, 9)], "c", id="restored-twice"),
        pytest.param([cluster("a", 0, 9), cluster("ab", 6, 7)], None, id="restore-abandoned"),
        pytest.param([cluster("a", 0, 8.99), cluster("ab", 6, 9)], None, id="both-ran-to-the-end"),
        pytest.param([cluster("a", 3, 5), cluster("ab", 1, 9)], "b", id="restored-with-a-slow-clock"),
        pytest.param([cluster("a", 3, 5), cluster("ab", 1, 2)], None, id="slow-clock-to-the-end"),
        pytest.param([cluster("a", 0, 5), cluster("x", 6, 9)], None, id="unrelated"),
    ],
)
def test_a_cluster_is_chosen_only_if_that_is_unambiguous(found, expected):
    assert choose_cluster(found, "a") == found[0]
    if expected is None:
        with pytest.raises(ValueError, match="several clusters"):
            choose_cluster(found, None)
    else:
        assert choose_cluster(found, None).lineage.id == expected

    points = make_points(sorted(((each.lineage.id, each.times_s[0]) for each in found), key=lambda each: -each[1]))
    chosen = ClusterChoice(found).filter_points(points)[0]
    if expected is None:
        note = ClusterChoice(found).describe_diverging_clusters(chosen, points)
        assert all(f"{each.id} of cluster {each.incarnation}" in note for each in points)
    else:
        assert chosen.incarnation == expected


def make_points(written):
    return [RecoveryPoint(id=f"{name}-{at_s}", name="shop", incarnation=name, at_s=at_s) for name, at_s in written]


@pytest.mark.parametrize(
    ("written", "chosen", "named"),
    [
        ([("lost", 300), ("stranger", 250), ("own", 200), ("lost", 50)], [200, 50], [300, 250, 200]),
        ([("own", 200), ("lost", 50)], [200, 50], []),
        ([("stranger", 250), ("stranger", 20)], [250, 20], []),
    ],
)
def test_recovery_points_of_a_returned_server_or_another_cluster_are_ranked_last(written, chosen, named):
    choice, points = ClusterChoice(own=Incarnation(ClusterLineage("own", 100, ("lost",)), [400])), make_points(written)
    assert [each.at_s for each in choice.filter_points(points)] == chosen
    note = choice.describe_diverging_clusters(choice.filter_points(points)[0], points)
    assert [each.at_s for each in points if each.id in note] == named


def test_states_written_by_a_replaced_server_are_excluded_from_the_history():
    found = [cluster("a", 0, 9), cluster("ab", 3, 4), cluster("ax", 4, 5), cluster("abc", 6, 9)]
    ends = [(each.lineage.id, end_s / DAY_S) for each, end_s in list_cluster_and_ancestors(found, found[-1])]
    assert ends == [("c", float("inf")), ("b", 6), ("a", 3)]


def test_unrelated_clusters_may_share_a_repository():
    own = cluster("ab", 3, 9).lineage
    assert detect_duplicate_running_cluster(own, [cluster("x", 0, 9)], 9 * DAY_S) is None
    assert detect_duplicate_running_cluster(own, [cluster("ac", 4, 9)], 9 * DAY_S) is not None


def test_the_listed_exceptions_are_existing_tables():
    assert user_changes.OBSERVED_TABLES | user_changes.DECLARED_FIELDS.keys() <= TABLES.keys()


@pytest.mark.parametrize("name", portable_settings.PORTABLE)
def test_a_portable_setting_is_restored(name, tmp_path):
    (file := tmp_path / "config.yaml").write_text("advertise: 127.0.0.1")
    (field,) = (each.field for each in SETTINGS if each.name == name)
    lost = load({name: _VALUES[name][0]}, {}, file)
    saved = portable_settings.collect_portable_settings(lost)
    assert list(saved) == [name]
    assert portable_settings.add_missing(saved, file) == {}
    assert getattr(load({}, {}, file), field) == getattr(lost, field)


@pytest.mark.parametrize(("text", "left"), [("tls: auto\n", {}), ('{"runtime": "docker"}', {"tls": "required"})])
def test_a_config_file_is_never_overridden_or_broken(text, left, tmp_path):
    (file := tmp_path / "config.yaml").write_text(text)
    assert portable_settings.add_missing({"tls": "required", "reboot_command": "false"}, file) == left
    assert file.read_text() == text
