"""Read the log of a process-engine task.

The log consists of numbered files with records `<unix seconds> <o|e> <text>`. They are written by the shim, the process
that supervises the task.
"""

from collections import deque
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import anyio
import anyio.to_thread

from runtime.container_access import LogLine, LogLines
from runtime.engine.log_notices import make_rotated_away_notice

_BATCH_BYTES = 256 * 1024
_FOLLOW_INTERVAL_S = 0.1
"""How often a follower checks for new output: too short for people to notice, and cheap while there is none."""


def parse_log_record(record: bytes) -> LogLine | None:
    """Parse a log record. Returns None if a crash or a full disk left it incomplete."""
    timestamp, _, rest = record.partition(b" ")
    tag, _, text = rest.partition(b" ")
    try:
        timestamp_s = float(timestamp)
    except ValueError:
        return None
    if tag not in (b"o", b"e"):
        return None
    return LogLine("stdout" if tag == b"o" else "stderr", timestamp_s, text)


def encode_log_record(line: LogLine) -> bytes:
    """Encode a log line as a record, including the newline. The inverse of `parse_log_record`."""
    return b"%a %s %s\n" % (line.timestamp_s, b"o" if line.stream == "stdout" else b"e", line.text)


class LogReader:
    """Reads a task's log from the oldest record on. Its methods block, so call them in a worker thread."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._number = 0
        self._offset = 0
        self._rest = b""
        self._last_s: float | None = None
        self._missed = False

    def read(self) -> LogLines:
        """Return the next lines, up to about 256 KiB, or an empty list if there are no more yet."""
        while True:
            if not (numbers := self._list_file_numbers()):
                return []
            if self._number not in numbers:
                # The reader was slow, and its current file was deleted by rotation, with the unread rest.
                self._missed = self._last_s is not None
                self._switch_to_file(next((number for number in numbers if number > self._number), numbers[-1]))
            try:
                with (self._folder / f"{self._number:08}.log").open("rb") as file:
                    file.seek(self._offset)
                    data = file.read(_BATCH_BYTES)
            except FileNotFoundError:
                continue  # deleted by rotation since it was listed
            if data:
                if lines := self._parse_records(data):
                    return lines
                continue  # the line is longer than the data read so far
            # The shim begins a new file only after it has finished the previous one. If a newer file was listed before
            # the read, this one is complete.
            if self._number == numbers[-1]:
                return []
            self._switch_to_file(min(number for number in numbers if number > self._number))

    def _list_file_numbers(self) -> list[int]:
        return sorted(int(path.stem) for path in self._folder.glob("*.log"))

    def _switch_to_file(self, number: int) -> None:
        self._number, self._offset, self._rest = number, 0, b""

    def _parse_records(self, data: bytes) -> LogLines:
        self._offset += len(data)
        *records, self._rest = (self._rest + data).split(b"\n")
        lines = [line for record in records if (line := parse_log_record(record)) is not None]
        if not lines:
            return []
        if self._missed and self._last_s is not None:
            lines.insert(0, make_rotated_away_notice(lines[0].timestamp_s - self._last_s, lines[0].timestamp_s))
            self._missed = False
        self._last_s = lines[-1].timestamp_s
        return lines


class LogIterator(AsyncIterator[LogLines]):
    """An async iterator over the requested part of a task's log, in batches of lines.

    It ends at `until_s` or at the end of the log. With `follow`, it continues until the task exits.
    """

    def __init__(
        self,
        folder: Path,
        running: Callable[[], bool],
        *,
        tail: int | None,
        since_s: float | None,
        until_s: float | None,
        follow: bool,
    ) -> None:
        self._reader = LogReader(folder)
        self._running = running
        self._tail = tail
        self._since_s = float("-inf") if since_s is None else since_s
        self._until_s = float("inf") if until_s is None else until_s
        self._follow = follow
        self._ready: LogLines = []
        self._past_until = False

    async def __anext__(self) -> LogLines:
        while not self._ready:
            if self._past_until:
                raise StopAsyncIteration
            # Check this before reading. If the task has exited, the read then includes all of its output.
            more_may_come = self._follow and self._running()
            if await anyio.to_thread.run_sync(self._fill_buffer):
                continue
            if not more_may_come:
                raise StopAsyncIteration
            await anyio.sleep(_FOLLOW_INTERVAL_S)
        ready, self._ready = self._ready, []
        return ready

    def _fill_buffer(self) -> bool:
        """Read more lines into the buffer. Returns False if there were no new lines."""
        if self._tail is None:
            lines = self._reader.read()
            self._ready += self._filter_by_time_range(lines)
            return bool(lines)
        last: deque[LogLine] = deque(maxlen=self._tail)
        while lines := self._reader.read():
            last.extend(self._filter_by_time_range(lines))
        self._tail = None
        self._ready = list(last)
        return bool(last)

    def _filter_by_time_range(self, lines: LogLines) -> LogLines:
        if any(line.timestamp_s > self._until_s for line in lines):
            self._past_until = True
        return [line for line in lines if self._since_s <= line.timestamp_s <= self._until_s]
