"""Tracks a client's position in a followed log, so that the client can resume on any node. Does no I/O."""

import zlib
from collections.abc import Iterable
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from api.http.errors import InvalidRequest
from runtime.container_access import LogLine

HEADER = "x-hivemind-log-cursor"
_DEFAULT_POSITION_KEY = "*"
"""The key of the default position, which applies to containers from which the client has received no line."""


class InsertedLogNotice(LogLine, frozen=True):
    """A message that the API inserts into the stream. It belongs to no container's log, so it has no position."""


class MissingLog(Struct, frozen=True, kw_only=True):
    """A log that could not be read.

    Attributes:
        container_id: null for the removed containers of a node that did not respond.
        message: the reason.
    """

    container_id: str | None
    node_id: str
    message: str


class MissingLogNotice(InsertedLogNotice, frozen=True):
    """The notice in place of a log that could not be read. `is_temporary` is set if a retry may succeed."""

    missing: MissingLog | None = None
    is_temporary: bool = False


class ContainerLogPosition(Struct, frozen=True, array_like=True):
    """The last line that a client has received from one container.

    Attributes:
        lines: how many lines with this timestamp the client has.
        checksum: the checksum of the line's text. It is needed because `lines` is too low if the `tail` option cut off
            earlier lines with the same timestamp.
    """

    time_s: Annotated[float, Meta(ge=0, le=1e11)]
    lines: int = 0
    checksum: int = 0


class LogCursor:
    """Filters out the lines that a client already has, and tracks its position in each container's log.

    Args:
        header: the positions that were sent to the client, as one JSON object; ``{}`` in its first request.
        start_s: the time from which a first request gets all lines.

    Raises:
        InvalidRequest: `header` is malformed.
    """

    def __init__(self, header: str, start_s: float) -> None:
        try:
            self._known = msgspec.json.decode(header, type=dict[str, ContainerLogPosition])
        except (msgspec.MsgspecError, UnicodeError) as error:
            raise InvalidRequest(f"header X-Hivemind-Log-Cursor: {error}") from None
        self.resumes_at_s = min((each.time_s for each in self._known.values()), default=None)
        self._positions = dict(self._known)
        self._changed = {} if self._known else {_DEFAULT_POSITION_KEY: ContainerLogPosition(start_s)}
        self._skipped: dict[str, int] = {}
        self._caught_up: set[str] = set()

    def take_new_lines(self, lines: Iterable[LogLine]) -> list[LogLine]:
        """Return the lines that are new to the client, and advance its positions past them."""
        new = [line for line in lines if isinstance(line, InsertedLogNotice) or not self._is_already_delivered(line)]
        for line in new:
            last = self._positions.get(line.source)
            if not isinstance(line, InsertedLogNotice) and (last is None or line.timestamp_s >= last.time_s):
                count = last.lines + 1 if last is not None and last.time_s == line.timestamp_s else 1
                position = ContainerLogPosition(line.timestamp_s, count, zlib.crc32(line.text))
                self._positions[line.source] = self._changed[line.source] = position
        return new

    def take_changed_positions(self) -> dict[str, ContainerLogPosition]:
        """Return the positions that have changed since the last call."""
        changed, self._changed = self._changed, {}
        return changed

    def _is_already_delivered(self, line: LogLine) -> bool:
        known = self._known.get(line.source) or self._known.get(_DEFAULT_POSITION_KEY)
        if known is None or line.timestamp_s != known.time_s:
            return known is not None and line.timestamp_s < known.time_s
        if not known.lines or line.source in self._caught_up:
            return False
        skipped = self._skipped[line.source] = self._skipped.get(line.source, 0) + 1
        if skipped >= known.lines and zlib.crc32(line.text) == known.checksum:
            self._caught_up.add(line.source)
        return True
