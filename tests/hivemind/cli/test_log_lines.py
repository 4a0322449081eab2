"""Tests merging the log lines of several containers."""

from hivemind.cli.output.log_lines import LinePrefixer, LogMerger


def test_lines_of_several_containers_are_not_interleaved() -> None:
    written: list[tuple[str, bytes]] = []
    logs = [LinePrefixer(name, lambda stream, data: written.append((stream, data))) for name in ("web-1", "")]
    logs[0].feed("stdout", b"one\ntw")
    logs[1].feed("stderr", b"db-1 | ready\n")
    logs[0].feed("stdout", b"o\nlast")
    for log in logs:
        log.flush()
    assert written == [
        ("stdout", b"web-1 | one\n"),
        ("stderr", b"db-1 | ready\n"),
        ("stdout", b"web-1 | two\n"),
        ("stdout", b"web-1 | last\n"),
    ]


def test_lines_are_sorted_by_time() -> None:
    remark = b"[hivemind: 3 older lines are left out]\n"
    first, second = b"2026-01-01T00:00:01.000Z ", b"2026-01-01T00:00:02.000Z "
    for timestamps in (False, True):
        lines = LogMerger(timestamps=timestamps)
        lines.add("stdout", b"web-1 | %ba | b\nweb-1 | %b\n" % (first, second))
        lines.add("stderr", b"%bdb-1 | %b2025-01-01 x\n" % (remark, first))
        first_shown, second_shown = (first, second) if timestamps else (b"", b"")
        assert lines.sorted() == [
            ("stderr", remark),
            ("stdout", b"web-1 | %ba | b\n" % first_shown),
            ("stderr", b"db-1 | %b2025-01-01 x\n" % first_shown),
            ("stdout", b"web-1 | %b\n" % second_shown),
        ]
