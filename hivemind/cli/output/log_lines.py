"""Interleave the lines of several logs for display. Does no I/O."""

import re
from collections.abc import Callable

WriteLines = Callable[[str, bytes], None]
"""An output callback. It receives the stream name (stdout or stderr) and complete lines."""
_TIME = re.compile(rb"(?P<name>(?:\S+ \| )?)(?P<time>\d{4}-\d\d-\d\dT[\d:.]+Z) ")


class LinePrefixer:
    """Splits one log's output into lines, and prefixes each with `name`, if any, as docker compose does."""

    def __init__(self, name: str, write: WriteLines) -> None:
        self._prefix = f"{name} | ".encode() if name else b""
        self._write = write
        self._rest = {"stdout": b"", "stderr": b""}

    def feed(self, stream: str, data: bytes) -> None:
        *lines, self._rest[stream] = (self._rest[stream] + data).split(b"\n")
        if lines:
            self._write(stream, b"".join(b"%b%b\n" % (self._prefix, line) for line in lines))

    def flush(self) -> None:
        """Flush any final line that has no trailing newline."""
        for stream, rest in self._rest.items():
            if rest:
                self.feed(stream, b"\n")


class LogMerger:
    """Collects timestamped lines from several logs, to merge them in time order.

    The timestamps are stripped from the output unless `timestamps` is set.
    """

    def __init__(self, *, timestamps: bool) -> None:
        self._timestamps = timestamps
        self._lines: list[tuple[bytes, str, bytes]] = []

    def add(self, stream: str, data: bytes) -> None:
        time = b""
        for line in data.splitlines(keepends=True):
            # Messages added by the API have no timestamp, so they stay after the preceding line.
            if (found := _TIME.match(line)) is not None:
                time = found["time"]
                line = line if self._timestamps else found["name"] + line[found.end() :]
            self._lines.append((time, stream, line))

    def sorted(self) -> list[tuple[str, bytes]]:
        """Return (stream, line) pairs in time order. Lines with equal timestamps keep their order."""
        return [(stream, line) for _, stream, line in sorted(self._lines, key=lambda each: each[0])]
