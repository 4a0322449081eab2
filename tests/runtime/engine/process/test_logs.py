"""Tests reading the process shim's rotated log files."""

from pathlib import Path

import pytest

from runtime.container_access import LogLine
from runtime.engine.process.logs import LogReader, parse_log_record


def make_log_record(number: int) -> bytes:
    return b"%d.000000 o line %d\n" % (number, number)


def list_line_numbers(lines: list[LogLine]) -> list[int]:
    return [int(line.timestamp_s) for line in lines]


@pytest.mark.parametrize("junk", [b"", b"x", b"1.0", b"1.0 z text", b"one o text"])
def test_partial_records_are_skipped(junk: bytes) -> None:
    assert parse_log_record(junk) is None


def test_a_log_record_is_parsed() -> None:
    assert parse_log_record(b"1.5 e a b  c ") == LogLine("stderr", 1.5, b"a b  c ")
    assert parse_log_record(b"1.5 o ") == LogLine("stdout", 1.5, b"")


def test_reading_continues_over_rotations(tmp_path: Path) -> None:
    """Files are begun, extended, rotated and deleted while they are read."""
    reader = LogReader(tmp_path)
    assert reader.read() == []
    first, second, fourth = (tmp_path / f"{number:08}.log" for number in (1, 2, 4))
    first.write_bytes(make_log_record(1) + make_log_record(2)[:8])
    assert list_line_numbers(reader.read()) == [1]
    assert reader.read() == []
    first.write_bytes(make_log_record(1) + make_log_record(2))
    assert list_line_numbers(reader.read()) == [2]
    second.write_bytes(make_log_record(3))
    assert list_line_numbers(reader.read()) == [3]
    first.unlink()
    second.unlink()
    fourth.write_bytes(make_log_record(9))
    notice, *lines = reader.read()
    assert notice.text.startswith(b"[hivemind: lines of 6.0 s are missing here")
    assert list_line_numbers(lines) == [9]
    assert reader.read() == []


def test_a_line_longer_than_the_read_buffer_is_returned_whole(tmp_path: Path) -> None:
    text = b"x" * 1_000_000
    (tmp_path / "00000001.log").write_bytes(b"1.0 o %s\n2.0 o end\n" % text)
    assert [line.text for line in LogReader(tmp_path).read()] == [text, b"end"]
