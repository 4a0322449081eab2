"""The lines of several logs beside each other. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable

Write = Callable[[str, bytes], None]
"""Takes the name of a stream, and whole lines."""
_TIME = re.compile(rb"(?P<name>(?:\S+ \| )?)(?P<time>\d{4}-\d\d-\d\dT[\d:.]+Z) ")


class NamedLines:
    """Cuts the output of one log into lines, and begins each with `name` if there is one, as docker compose does."""

    def __init__(self, name: str, write: Write) -> None:
        self._prefix = f"{name} | ".encode() if name else b""
        self._write = write
        self._rest = {"stdout": b"", "stderr": b""}

    def feed(self, stream: str, data: bytes) -> None:
        *lines, self._rest[stream] = (self._rest[stream] + data).split(b"\n")
        if lines:
            self._write(stream, b"".join(b"%b%b\n" % (self._prefix, line) for line in lines))

    def end(self) -> None:
        """Write the last lines that lack a newline."""
        for stream, rest in self._rest.items():
            if rest:
                self.feed(stream, b"\n")


class LinesByTime:
    """Lines of several logs, which all have their times. Those are removed without `timestamps`."""

    def __init__(self, *, timestamps: bool) -> None:
        self._timestamps = timestamps
        self._lines: list[tuple[bytes, str, bytes]] = []

    def add(self, stream: str, data: bytes) -> None:
        time = b""
        for line in data.splitlines(keepends=True):
            # Remarks of the API have no time: they stay where they are.
            if (found := _TIME.match(line)) is not None:
                time = found["time"]
                line = line if self._timestamps else found["name"] + line[found.end() :]
            self._lines.append((time, stream, line))

    def sorted(self) -> list[tuple[str, bytes]]:
        """Return pairs of stream and line, sorted by time. Lines of the same time keep their order."""
        return [(stream, line) for _, stream, line in sorted(self._lines, key=lambda each: each[0])]
