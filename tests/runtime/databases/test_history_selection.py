"""Tests which WAL history `latest` selects when a backup target holds several."""

import itertools

import pytest

from runtime.databases.history_selection import RestorableSpan, choose_history
from runtime.databases.wal_catalog import BaseFacts, History
from runtime.databases.wal_positions import Timeline

NOW_S, DAY = 1_800_000_000, 24.0
FORK, OTHER_FORK = (Timeline(2, 1, 50),), (Timeline(2, 1, 70),)


def make_history_span(line, first_h, last_h, *, created_h=1000, cluster="a", major=15, size=100, forks=(), **more):
    """Times are in hours before now."""
    facts = BaseFacts(
        major=major, image="", directory="", preloaded="", segment_bytes=0, cluster=cluster, size_bytes=size
    )
    history = History(cluster, line, str(int(NOW_S - created_h * 3600) << 32))
    times = {"first_s": int(NOW_S - first_h * 3600), "last_s": int(NOW_S - last_h * 3600)}
    fields = {"facts": facts, "first_forks": forks, "last_forks": forks, **times, **more}
    return RestorableSpan(schedule="nightly", history=history, **fields)


LOST = make_history_span("lost", 7 * DAY, 5)
EMPTY = make_history_span("empty", 4, 3.9, created_h=4, cluster="b", size=7)
NEW = make_history_span("new", 4, 0, created_h=4, cluster="b", size=7, is_present=True)
OLD = make_history_span("old", 900, 800)
CASES = {
    "only one": ([NEW], True, "new"),
    "a lost cluster, and nothing else yet": ([LOST], True, "lost"),
    "a new cluster": ([LOST, NEW], True, "lost"),
    "a new cluster with a larger database": (
        [LOST, make_history_span("new", 4, 0, created_h=4, size=999, is_present=True)],
        True,
        "lost",
    ),
    "a new cluster of a later version": (
        [LOST, make_history_span("new", 4, 0, created_h=4, cluster="b", major=18, is_present=True)],
        True,
        "lost",
    ),
    "a rehearsal beside the running cluster": ([make_history_span("lost", 7 * DAY, 0), NEW], True, "lost"),
    "a reset and a dump": (
        [LOST, EMPTY, make_history_span("dump", 3.8, 0, created_h=4, cluster="b", is_present=True)],
        True,
        "lost",
    ),
    "a passphrase that does not open the lost one": (
        [make_history_span("lost", 99, 5, is_locked=True, facts=None), NEW],
        True,
        "lost",
    ),
    "after the recovery": (
        [LOST, EMPTY, make_history_span("now", 3, 0, cluster="b", forks=FORK, is_present=True)],
        True,
        "now",
    ),
    "the recovered cluster is lost": (
        [LOST, EMPTY, make_history_span("next", 3, 1, cluster="b", forks=FORK)],
        False,
        "next",
    ),
    "the old server has returned": (
        [make_history_span("old", 99, 0), make_history_span("now", 3, 1, cluster="b", forks=FORK, is_present=True)],
        True,
        "now",
    ),
    "an upgrade": ([LOST, make_history_span("now", 4, 0, created_h=4, major=18, size=7, is_present=True)], True, "now"),
    "an upgrade before the loss": (
        [make_history_span("15", 99, 9), make_history_span("18", 8, 5, created_h=8, major=18), NEW],
        True,
        "18",
    ),
    "the undo of an upgrade": (
        [LOST, make_history_span("18", 4, 3, created_h=4, major=18), make_history_span("now", 2, 0, is_present=True)],
        True,
        "now",
    ),
    "a restore to a time": ([LOST, make_history_span("now", 4, 0, forks=FORK, is_present=True)], True, "now"),
    "two such restores": (
        [
            LOST,
            make_history_span("one", 4, 3, forks=FORK),
            make_history_span("two", 2, 0, forks=OTHER_FORK, is_present=True),
        ],
        True,
        "two",
    ),
    "its undo": (
        [LOST, make_history_span("one", 4, 3, forks=FORK), make_history_span("now", 2, 0, is_present=True)],
        True,
        "now",
    ),
    "a new database that has grown": (
        [OLD, make_history_span("now", 99, 0, created_h=700, size=101, is_present=True)],
        True,
        "now",
    ),
    "a base backup, long ago": (
        [make_history_span("old", 99, 50), make_history_span("now", 49, 0, is_present=True)],
        True,
        "now",
    ),
    "an abandoned first attempt": ([LOST, EMPTY], False, None),
    "an abandoned attempt and a new one": (
        [LOST, EMPTY, make_history_span("new", 1, 0, created_h=1, is_present=True)],
        True,
        None,
    ),
    "the stand-in is lost, too": ([LOST, NEW], False, None),
    "a stand-in that has run for days": (
        [OLD, make_history_span("now", 99, 0, created_h=99, size=7, is_present=True)],
        True,
        None,
    ),
    "a base backup": ([LOST, make_history_span("now", 4, 0, is_present=True)], True, None),
    "a base backup from before a failover": (
        [make_history_span("lost", 99, 5, last_forks=FORK), make_history_span("now", 4, 0, is_present=True)],
        True,
        None,
    ),
    "two lost servers with the same database": (
        [make_history_span("one", 99, 1), make_history_span("two", 9, 2, cluster="b", forks=FORK)],
        False,
        None,
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_the_selected_history_is_correct_or_marked_uncertain(case):
    spans, has_data, wanted = CASES[case]
    lines = {each.history.id: each.history.line for each in spans}
    for ordered in itertools.permutations(spans):
        choice = choose_history(ordered, has_data=has_data, now_s=NOW_S)
        assert (None if choice.doubt else lines[choice.history]) == wanted


def test_schedules_and_passphrases_share_the_id_of_a_history():
    assert History("aaaaaa", "1", "2").id == History("bbbbbb", "1", "2", "key").id != History("aaaaaa", "3", "2").id
