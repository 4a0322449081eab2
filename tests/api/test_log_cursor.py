"""Tests that a cursor resumes a log stream without gaps or duplicates."""

import itertools

import msgspec
import pytest

from api.containers.log_cursor import InsertedLogNotice, LogCursor
from api.http.errors import InvalidRequest
from runtime.container_access import LogLine

WRITTEN = [(1, b"a"), (2, b"b"), (2, b"c"), (2, b"c"), (2, b"d"), (3, b"d")]
LINES = [LogLine("stdout", time_s, text, source) for time_s, text in WRITTEN for source in ("web-1", "web-2")]


def test_a_cursor_resumes_without_loss_or_duplicates_after_any_two_interruptions() -> None:
    for cuts in itertools.combinations_with_replacement(range(len(LINES) + 1), 2):
        positions, received = {}, []
        for cut in (*cuts, None):
            cursor = LogCursor(msgspec.json.encode(positions).decode(), 0.0)
            received += cursor.take_new_lines(LINES[:cut])
            assert cursor.take_new_lines([InsertedLogNotice("stderr", 9.0, b"cannot read", "web-1")])
            positions |= cursor.take_changed_positions()
        assert received == LINES, cuts


@pytest.mark.parametrize("tail", [0, 2])
def test_lines_before_the_tail_are_excluded(tail: int) -> None:
    first = LogCursor("{}", 2.5)
    first.take_new_lines(LINES[10 - tail : 10])
    assert (
        LogCursor(msgspec.json.encode(first.take_changed_positions()).decode(), 9.0).take_new_lines(LINES) == LINES[10:]
    )


@pytest.mark.parametrize("header", ["", "[]", '{"a": 1}', '{"a": [-1]}', '{"a": [1e99]}'])
def test_a_malformed_cursor_is_refused(header: str) -> None:
    with pytest.raises(InvalidRequest, match="X-Hivemind-Log-Cursor"):
        LogCursor(header, 0.0)
