"""Tests joining a container's log messages into lines."""

import pytest

from runtime.container_access import LogLine
from runtime.engine.base import LINE_LIMIT_BYTES
from runtime.engine.docker.logs import LineJoiner
from runtime.engine.docker_api.multiplexed import Message

_STAMP = b"2026-01-02T03:04:05.500000000Z "
_TIME_S = 1_767_323_045.5
_CHUNK_BYTES = 16 * 1024


def test_lines_have_a_timestamp_and_no_trailing_newline() -> None:
    messages = [
        Message(1, _STAMP + b"one\n"),
        Message(2, b"2026-01-02T03:04:06.000000001Z two \r\n"),
        Message(1, b"2026-01-02T04:04:05.5+01:00 three\n"),
        Message(1, _STAMP + b"\n"),
    ]
    assert LineJoiner().join_messages(messages) == [
        LogLine("stdout", _TIME_S, b"one"),
        LogLine("stderr", pytest.approx(_TIME_S + 0.5), b"two "),
        LogLine("stdout", _TIME_S, b"three"),
        LogLine("stdout", _TIME_S, b""),
    ]


def test_chunks_of_a_long_line_are_joined_across_lines_of_the_other_stream() -> None:
    joiner, piece = LineJoiner(), b"x" * _CHUNK_BYTES
    assert joiner.join_messages([Message(1, _STAMP + piece)]) == []
    found = joiner.join_messages(
        [Message(2, _STAMP + b"between\n"), Message(1, _STAMP + piece), Message(1, _STAMP + b"end\n")]
    )
    assert found == [LogLine("stderr", _TIME_S, b"between"), LogLine("stdout", _TIME_S, 2 * piece + b"end")]
    assert joiner.join_messages([Message(1, _STAMP + b"next\n")]) == [LogLine("stdout", _TIME_S, b"next")]


def test_a_line_over_the_limit_is_split_and_an_unfinished_one_comes_last() -> None:
    joiner, piece = LineJoiner(), b"x" * _CHUNK_BYTES
    count = LINE_LIMIT_BYTES // _CHUNK_BYTES + 1
    found = joiner.join_messages([Message(1, _STAMP + piece)] * count)
    assert [len(line.text) for line in found] == [LINE_LIMIT_BYTES]
    assert [line.text for line in joiner.close()] == [piece]
    assert joiner.close() == []
