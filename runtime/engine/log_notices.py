"""Notices that Hivemind inserts into a container's log to mark where lines are missing."""

from runtime.container_access import LogLine


def make_missing_lines_notice(count: int, timestamp_s: float) -> LogLine:
    return _make_notice(f"{count} lines are missing here: they were written faster than they were read", timestamp_s)


def make_rotated_away_notice(duration_s: float, timestamp_s: float) -> LogLine:
    """Return a notice that an unknown number of lines, spanning `duration_s`, was lost to log rotation."""
    message = f"lines of {duration_s:.1f} s are missing here: they were rotated away before they were read"
    return _make_notice(message, timestamp_s)


def _make_notice(message: str, timestamp_s: float) -> LogLine:
    return LogLine("stderr", timestamp_s, f"[hivemind: {message}]".encode())
