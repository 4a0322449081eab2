"""Tests the timestamp format of events, on which nodes of all versions must agree."""

from datetime import UTC, datetime

from hypothesis import example, given
from hypothesis import strategies as st

from consensus.encoding.timestamp import format_utc


@given(st.floats(-1e6, 2.0**33))
@example(1_800_000_000.9996)
@example(1_800_000_000.0005)
def test_timestamps_are_formatted_like_datetime(time_s):
    moment = datetime.fromtimestamp(round(time_s, 3), UTC)
    expected = moment.isoformat(timespec="milliseconds" if moment.microsecond else "seconds")
    assert format_utc(time_s) == expected.replace("+00:00", "Z")
