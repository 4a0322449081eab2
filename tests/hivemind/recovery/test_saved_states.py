"""Which states are kept, which cluster is restored, and which daemon settings come back."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.store.tables import TABLES
from hivemind.config import load
from hivemind.recovery import declared, portable_settings
from hivemind.recovery.incarnations import choose_cluster, describe_duplicate, list_history
from hivemind.recovery.saved_states import Incarnation, Lineage, select_expired, select_time_s
from hivemind.settings import SETTINGS
from tests.hivemind.test_config import _VALUES

DAY_S = 86400.0
TIMES = st.integers(0, 1000).map(lambda number: number * 600.0)


@pytest.mark.slow
@given(st.sets(TIMES, min_size=50), st.lists(TIMES, max_size=5), TIMES)
def test_retention_is_bounded_and_keeps_the_state_of_each_point(times_s, points_s, now_s):
    before = sorted(times_s, reverse=True)
    after = sorted(times_s - set(select_expired(before, points_s, now_s)), reverse=True)
    for at_s in (*points_s, now_s):
        assert select_time_s(after, at_s) == select_time_s(before, at_s)
    assert sum(at_s <= now_s for at_s in after) <= 10 + 24 + len(points_s)


def cluster(ids, first_day, last_day):
    """`ids` has a letter for each ancestor, and last the cluster's own."""
    return Incarnation(Lineage(ids[-1], first_day * DAY_S, tuple(ids[:-1])), [last_day * DAY_S])


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        pytest.param([cluster("a", 0, 5), cluster("ab", 5.01, 5.02)], "b", id="restored"),
        pytest.param([cluster("a", 0, 7), cluster("ab", 6, 9)], "b", id="returned-for-a-while"),
        pytest.param([cluster("a", 0, 5), cluster("ab", 6, 7), cluster("ac", 8, 9)], "c", id="restored-twice"),
        pytest.param([cluster("a", 0, 9), cluster("ab", 6, 7)], None, id="restore-abandoned"),
        pytest.param([cluster("a", 0, 8.99), cluster("ab", 6, 9)], None, id="both-ran-to-the-end"),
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


def test_what_an_old_server_wrote_after_its_replacement_is_not_history():
    found = [cluster("a", 0, 9), cluster("ab", 3, 4), cluster("ax", 4, 5), cluster("abc", 6, 9)]
    ends = [(each.lineage.id, end_s / DAY_S) for each, end_s in list_history(found, found[-1])]
    assert ends == [("c", float("inf")), ("b", 6), ("a", 3)]


def test_unrelated_clusters_may_share_a_repository():
    own = cluster("ab", 3, 9).lineage
    assert describe_duplicate(own, [cluster("x", 0, 9)], 9 * DAY_S) is None
    assert describe_duplicate(own, [cluster("ac", 4, 9)], 9 * DAY_S) is not None


def test_the_exceptions_name_tables():
    assert declared.OBSERVED | declared.DECLARED_FIELDS.keys() <= TABLES.keys()


@pytest.mark.parametrize("name", portable_settings.PORTABLE)
def test_a_portable_setting_comes_back(name, tmp_path):
    (file := tmp_path / "config.yaml").write_text("advertise: 127.0.0.1")
    (field,) = (each.field for each in SETTINGS if each.name == name)
    lost = load({name: _VALUES[name][0]}, {}, file)
    saved = portable_settings.collect(lost)
    assert list(saved) == [name]
    assert portable_settings.add_missing(saved, file) == {}
    assert getattr(load({}, {}, file), field) == getattr(lost, field)


@pytest.mark.parametrize(("text", "left"), [("tls: auto\n", {}), ('{"runtime": "docker"}', {"tls": "required"})])
def test_a_config_file_is_never_overridden_or_broken(text, left, tmp_path):
    (file := tmp_path / "config.yaml").write_text(text)
    assert portable_settings.add_missing({"tls": "required", "reboot_command": "false"}, file) == left
    assert file.read_text() == text
