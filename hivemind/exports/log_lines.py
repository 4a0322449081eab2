"""Data types for log export: batches of lines, their origin, and positions in a log. Does no I/O."""

from collections.abc import Iterator

from msgspec import Struct

from runtime.container_access import LogLine, LogLines
from runtime.engine.log_notices import make_rotated_away_notice


class LogPosition(Struct, frozen=True, array_like=True):
    """A position in a log: just after the `count`-th line that has the timestamp `time_s`."""

    time_s: float
    count: int

    def advance_past(self, lines: LogLines) -> LogPosition:
        """Return the position after `lines`, which must directly follow this position."""
        last_s = lines[-1].timestamp_s
        same = 0
        for line in reversed(lines):
            if line.timestamp_s != last_s:
                return LogPosition(last_s, same)
            same += 1
        return LogPosition(last_s, same + (self.count if last_s == self.time_s else 0))


START = LogPosition(0.0, 0)


class ExportedLineFilter:
    """Skips the already exported lines when a log is reread from a position's timestamp.

    If the lines at the position are no longer in the log, later lines may be missing too. A notice about the gap is
    then inserted.
    """

    def __init__(self, position: LogPosition) -> None:
        self._position = position
        self._left = position.count
        self._found = False

    def skip_exported_lines(self, lines: LogLines) -> LogLines:
        if self._found:
            return lines
        time_s = self._position.time_s
        for index, line in enumerate(lines):
            if line.timestamp_s > time_s or (line.timestamp_s == time_s and not self._left):
                self._found = True
                gone = self._left and self._left == self._position.count
                notice = [make_rotated_away_notice(line.timestamp_s - time_s, line.timestamp_s)] if gone else []
                return [*notice, *lines[index:]]
            if line.timestamp_s == time_s:
                self._left -= 1
        return []


class LogOrigin(Struct, frozen=True, kw_only=True):
    """Identifies the container that wrote some log lines.

    Attributes:
        container: the container's name, or `hivemind` for the daemon's own log.
        id: an ID that is unique among all containers of the cluster.
        level: the log level for the daemon's own lines, or "" for containers.
    """

    node: str
    container: str
    id: str
    namespace: str = ""
    app: str = ""
    level: str = ""


class LogChunk(Struct, frozen=True):
    """Consecutive log lines from one container. `start` is the position just before the first line."""

    origin: LogOrigin
    start: LogPosition
    lines: LogLines

    def split_in_half(self) -> tuple[LogChunk, LogChunk]:
        """Split into two halves. Requires at least two lines."""
        first, second = self.lines[: len(self.lines) // 2], self.lines[len(self.lines) // 2 :]
        return LogChunk(self.origin, self.start, first), LogChunk(self.origin, self.start.advance_past(first), second)

    def enumerate_lines(self) -> Iterator[tuple[int, int, LogLine]]:
        """Yield (timestamp in nanoseconds, number among lines with that timestamp, line) for each line.

        The two numbers are the same every time the log is read, so they identify the line within its stream.
        """
        time_s, count = self.start.time_s, self.start.count
        for line in self.lines:
            if line.timestamp_s != time_s:
                time_s, count = line.timestamp_s, 0
            count += 1
            yield to_nanoseconds(time_s), count, line


def to_nanoseconds(time_s: float) -> int:
    """Convert Unix seconds to nanoseconds, rounded to 100 ns.

    Distinct floats stay distinct, because they are at least 119 ns apart.
    """
    seconds, fraction = divmod(time_s, 1)
    return int(seconds) * 10**9 + round(fraction * 1e7) * 100


def estimate_memory_bytes(lines: LogLines) -> int:
    """Estimate the memory use of `lines`, in bytes."""
    return sum(len(line.text) for line in lines) + 200 * len(lines)
