"""Tests that reading a log in chunks from any position returns each line once."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hivemind.exports.log_lines import START, ExportedLineFilter, LogChunk, LogOrigin
from runtime.container_access import LogLine

ORIGIN = LogOrigin(node="n", container="c", id="t")


def _log(steps: list[int]) -> list[LogLine]:
    """Lines whose times grow by `steps`, which are mostly 0."""
    time_s, lines = 1.0, []
    for number, step in enumerate(steps):
        time_s += step
        lines.append(LogLine("stdout", time_s, b"%d" % number))
    return lines


@pytest.mark.slow
@given(st.lists(st.sampled_from([0, 0, 0, 1]), min_size=1, max_size=30), st.data())
def test_a_log_resumes_after_any_position(steps: list[int], data: st.DataObject) -> None:
    lines = _log(steps)
    position, read, cut = START, 0, 0
    while cut < len(lines):
        cut = data.draw(st.integers(read + 1, len(lines)))
        resumed = ExportedLineFilter(position)
        # The engine sends everything from the position's time on, in batches of any size.
        left = [line for line in lines[:cut] if line.timestamp_s >= position.time_s]
        size = data.draw(st.integers(1, 5))
        batches = [resumed.skip_exported_lines(left[at : at + size]) for at in range(0, len(left), size)]
        new = [line for batch in batches for line in batch]
        assert new == lines[read:cut]
        numbers = [(time_ns, number) for time_ns, number, _ in LogChunk(ORIGIN, position, new).enumerate_lines()]
        assert numbers == [(time, n) for time, n, _ in LogChunk(ORIGIN, START, lines).enumerate_lines()][read:cut]
        for batch in batches:
            if batch:
                position = position.advance_past(batch)
        read = cut


def test_a_notice_replaces_lines_that_the_engine_has_deleted() -> None:
    position = START.advance_past(_log([0, 0]))
    lines = ExportedLineFilter(position).skip_exported_lines([LogLine("stdout", 61.0, b"later")])
    assert [line.text for line in lines] == [
        b"[hivemind: lines of 60.0 s are missing here: they were rotated away before they were read]",
        b"later",
    ]
