"""Follow a container's log without gaps, recovering the lines that Docker skips for a slow reader.

Docker follows one log file at a time. If several files are rotated while Docker waits for its reader, it silently
continues with the newest and skips those in between. Docker 20.10 also sometimes reads a new file twice, or starts to
read a new file only after that file is rotated too.

This module drops repeated lines, and rereads the log across any suspicious pause between two lines' timestamps.

Source: moby, daemon/logger/loggerutils/follow.go.
"""

import math
import time
from array import array
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import pairwise
from typing import Any

from runtime.container_access import LogLine, LogLines
from runtime.engine.docker.logs import LogLineIterator, count_tail_chunks
from runtime.engine.docker_api.containers import DockerContainer
from runtime.engine.docker_api.multiplexed import Message
from runtime.engine.docker_api.streams import ResponseStream
from runtime.engine.errors import EngineError
from runtime.engine.log_notices import make_rotated_away_notice

MIN_GAP_S = 0.25
"""The shortest pause between timestamps that is checked for missing lines. Filling a 10 MiB log file takes longer."""
REMEMBERED_LINES = 400_000
"""How many lines' timestamps are remembered to detect repeats.

This is more than a 10 MiB log file can hold, since each line takes 60 bytes in addition to its text.
"""
CHECKED_BYTES = 1024 * 1024
"""After this many bytes without a check for missing lines, every pause between timestamps is checked. Docker may have
switched log files even if the reader kept up.
"""
_MAX_DISORDER_S = 0.001
"""How far the times of stdout and stderr may be out of order: two threads write them."""
_NEAR_LINES = 1000
"""The maximum number of lines assumed to be written within `_MAX_DISORDER_S`."""
_TIMESTAMP_TOLERANCE_S = 1e-6
"""The maximum rounding error of a float timestamp against the engine's nanoseconds. Rereading gives the same float."""


class _DuplicateFilter:
    """Drops repeated lines, but keeps new lines whose times are older because the engine's clock was set back."""

    def __init__(self) -> None:
        self._times = array("d")
        self._newest: LogLine | None = None
        self._repeating = False

    def drop_duplicates(self, lines: LogLines) -> LogLines:
        """Return `lines` without the lines that were already seen."""
        times = [line.timestamp_s for line in lines]
        newest_s = -math.inf if self._newest is None else self._newest.timestamp_s
        if newest_s < times[0] and all(before <= after for before, after in pairwise(times)):
            self._times.extend(times)
            self._newest = lines[-1]
        else:
            lines = [line for line in lines if self._is_new(line)]
        if len(self._times) > 2 * REMEMBERED_LINES:
            del self._times[:-REMEMBERED_LINES]
        return lines

    def _is_new(self, line: LogLine) -> bool:
        newest, written_s = self._newest, line.timestamp_s
        if newest is not None and written_s <= newest.timestamp_s:
            late_s = newest.timestamp_s - written_s
            if self._repeating or line == newest:
                return False
            known = self._times if late_s > _MAX_DISORDER_S else self._times[-_NEAR_LINES:]
            if late_s and written_s in known:
                self._repeating = True
                return False
            if late_s <= _MAX_DISORDER_S:
                self._times.append(written_s)
                return True
        self._repeating = False
        self._times.append(written_s)
        self._newest = line
        return True


class GapFillingLogStream(AsyncIterator[LogLines]):
    """An iterator over the live log stream `live` that fills in the lines the engine skipped.

    If the skipped lines have been rotated away, a notice is inserted instead. The iterator checks for missing lines in
    three cases: when the reader has fallen behind, after `CHECKED_BYTES` without a check, and at the end of the log.
    The reader is behind if a line had already been written when the previous line was read.

    Args:
        between: reads the log between two times, in Unix seconds of the engine's clock.
        engine_time_s: reads the engine's clock.
    """

    def __init__(
        self,
        live: AsyncIterator[LogLines],
        between: Callable[[float, float], AsyncIterator[LogLines]],
        engine_time_s: Callable[[], Awaitable[float]],
        now_s: Callable[[], float] = time.time,
    ) -> None:
        self._live = live
        self._between = between
        self._engine_time_s = engine_time_s
        self._now_s = now_s
        self._began_s = now_s()
        self._ahead_s: float | None = None
        self._last_s: float | None = None
        self._read_s = 0.0
        self._repeats = _DuplicateFilter()
        self._held: LogLines = []
        self._ended = False
        self._unchecked_bytes = 0
        self._missed: _MissedLines | None = None

    async def __anext__(self) -> LogLines:
        while True:
            if self._missed is not None:
                if missed := await anext(self._missed, None):
                    # A reader that missed lines once will probably miss more, so check the next pause too.
                    self._unchecked_bytes = CHECKED_BYTES
                    return missed
                self._missed = None
            lines = await self._read_live_batch()
            gap = await self._find_gap(lines)
            if gap is not None:
                lines, self._held = lines[:gap], lines[gap:]
            if lines:
                # The last line need not be the newest: stdout and stderr may be out of order.
                self._last_s = max(self._last_s or 0.0, *(line.timestamp_s for line in lines))
                self._read_s = self._now_s()
            if gap is not None:
                self._missed = self._reread_missed_lines(self._last_s or 0.0, self._held[0])
            if lines:
                return lines

    async def _read_live_batch(self) -> LogLines:
        """Return the next batch of new lines from the live stream.

        At the end of the stream, returns an empty batch once, so that the caller checks for missed lines.
        """
        if self._held:
            held, self._held = self._held, []
            self._last_s, self._read_s = held[0].timestamp_s, self._now_s()
            return held
        while not self._ended:
            lines = await anext(self._live, None)
            if lines is None:
                # When the container exits, the engine reads its current file to the end, but no later files.
                self._ended = True
                if self._last_s is not None:
                    self._missed = self._reread_missed_lines(self._last_s, None)
                    return []
            elif lines := self._repeats.drop_duplicates(lines):
                self._unchecked_bytes += sum(len(line.text) for line in lines)
                return lines
        raise StopAsyncIteration

    def _reread_missed_lines(self, last_s: float, until: LogLine | None) -> _MissedLines:
        self._unchecked_bytes = 0
        next_s = math.inf if until is None else until.timestamp_s
        return _MissedLines(
            self._between(last_s - _TIMESTAMP_TOLERANCE_S, next_s + _TIMESTAMP_TOLERANCE_S), last_s, next_s
        )

    async def _find_gap(self, lines: LogLines) -> int | None:
        """Return the index of the first line before which lines may be missing, or None."""
        if not lines:
            return None
        if self._last_s is None:
            self._last_s = lines[0].timestamp_s
        last_s, read_s = self._last_s, self._read_s
        if lines[-1].timestamp_s - last_s < MIN_GAP_S:
            return None
        for number, line in enumerate(lines):
            if line.timestamp_s - last_s >= MIN_GAP_S:
                by_s = math.inf if self._unchecked_bytes >= CHECKED_BYTES else read_s
                if await self._was_written_before_read(line.timestamp_s, by_s):
                    return number
            last_s, read_s = line.timestamp_s, self._now_s()
        return None

    async def _was_written_before_read(self, written_s: float, read_s: float) -> bool:
        """Return whether a line written at `written_s` (engine's clock) already existed at `read_s` (local clock).

        Returns False for lines older than this request: the engine reads such lines from files that it has already
        opened, and skips none of them.
        """
        if not self._was_written_while_following(written_s, read_s):
            return False
        if self._ahead_s is None:
            self._ahead_s = self._now_s() - await self._engine_time_s()
        return self._was_written_while_following(written_s, read_s)

    def _was_written_while_following(self, written_s: float, read_s: float) -> bool:
        ahead_s = self._ahead_s or 0.0
        return self._began_s - ahead_s <= written_s <= read_s - ahead_s


@asynccontextmanager
async def open_log(
    container: DockerContainer,
    engine_time_s: Callable[[], Awaitable[float]],
    *,
    tail: int | None,
    since_s: float | None,
    until_s: float | None,
    follow: bool,
) -> AsyncIterator[AsyncIterator[LogLines]]:
    """Open a container's log stream, for `Engine.logs`. Raises DockerError on entering, EngineError while reading."""

    def stream(since_s: float | None, until_s: float | None, **options: Any) -> ResponseStream[Message]:
        since, until = (None if at_s is None else f"{at_s:.9f}" for at_s in (since_s, until_s))
        return container.log(timestamps=True, since=since, until=until, **options)

    again: ResponseStream[Message] | None = None
    end_s = math.inf if until_s is None else until_s

    def between(since_s: float, until_s: float) -> LogLineIterator:
        # The previous stream closed itself when it was read to its end.
        nonlocal again
        until_s = min(until_s, end_s)
        again = stream(since_s, None if math.isinf(until_s) else until_s)
        return LogLineIterator(again)

    if tail:
        tail = await count_tail_chunks(tail, lambda pieces: stream(since_s, until_s, tail=pieces))
    async with stream(since_s, until_s, tail="all" if tail is None else tail, follow=follow) as messages:
        log = LogLineIterator(messages)
        try:
            yield GapFillingLogStream(log, between, engine_time_s) if follow else log
        finally:
            if again is not None:
                await again.aclose()


class _MissedLines(AsyncIterator[LogLines]):
    """An iterator over the reread log lines strictly between two timestamps, with a notice for any that are lost."""

    def __init__(self, lines: AsyncIterator[LogLines], last_s: float, next_s: float) -> None:
        self._lines = lines
        self._last_s = last_s
        self._next_s = next_s
        self._covered_s = last_s
        self._begun = False

    async def __anext__(self) -> LogLines:
        while True:
            try:
                lines = await anext(self._lines)
            except EngineError:
                # The container may have been removed. At the end of a log, perhaps nothing is missing, so no notice.
                duration_s, self._covered_s = self._next_s - self._covered_s, self._next_s
                if duration_s <= 0 or math.isinf(duration_s):
                    raise StopAsyncIteration from None
                return [make_rotated_away_notice(duration_s, self._next_s)]
            missed = [line for line in lines if self._last_s < line.timestamp_s < self._next_s]
            if not self._begun:
                self._begun = True
                first = lines[0]
                if first.timestamp_s > self._last_s + _TIMESTAMP_TOLERANCE_S:
                    # The file that contained the last line has been deleted, perhaps with later lines.
                    missed.insert(0, make_rotated_away_notice(first.timestamp_s - self._last_s, first.timestamp_s))
            if missed:
                self._covered_s = missed[-1].timestamp_s
                return missed
