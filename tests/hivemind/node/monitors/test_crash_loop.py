"""Tests the record of a daemon's crashes. `tests/sim/cluster/test_crash_loops.py` covers the consequences."""

from pathlib import Path

from hivemind.node.monitors.crash_loop import CRASH_RETENTION_S, FILE, record_clean_stop, record_start_and_list_crashes


def test_crashes_accumulate_until_they_expire_or_the_daemon_stops_cleanly(tmp_path: Path) -> None:
    assert [record_start_and_list_crashes(tmp_path, now_s) for now_s in (0, 10, 30)] == [[], [0], [20, 0]]
    assert record_start_and_list_crashes(tmp_path, CRASH_RETENTION_S + 20) == [CRASH_RETENTION_S - 10, 0]
    record_clean_stop(tmp_path)
    assert record_start_and_list_crashes(tmp_path, CRASH_RETENTION_S + 30) == []


def test_a_record_that_cannot_be_read_or_written_stops_no_daemon(tmp_path: Path) -> None:
    (tmp_path / FILE).write_text("[1, ")
    assert record_start_and_list_crashes(tmp_path, 5) == [0]
    assert record_start_and_list_crashes(tmp_path / "missing", 5) == []
