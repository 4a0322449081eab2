"""Docker's stream of stdout and stderr.

A frame has the channel (1 or 2), three zero bytes, the length of the payload in 4 bytes, and the payload.
In a followed log, channel 4 carries the cursor from which any node can resume it.
"""

from __future__ import annotations

import json
import struct
from typing import Any

from hivemind.client.errors import UnexpectedAnswer

CONTENT_TYPE = "application/vnd.docker.multiplexed-stream"
_HEADER = struct.Struct(">BxxxI")
_NAMES = {1: "stdout", 2: "stderr", 4: "cursor"}

Piece = tuple[str, bytes]
"""``stdout`` or ``stderr``, and the bytes that were written to it."""


class Demultiplexer:
    """Splits the bytes of such a stream into its payloads."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, data: bytes) -> list[Piece]:
        """The payloads that `data` completes, without the empty ones, which are heartbeats."""
        buffer, start = self._buffer + data, 0
        pieces: list[Piece] = []
        while len(buffer) - start >= _HEADER.size:
            stream, size = _HEADER.unpack_from(buffer, start)
            end = start + _HEADER.size + size
            if len(buffer) < end:
                break
            if size:
                pieces.append((_NAMES.get(stream, "stdout"), buffer[start + _HEADER.size : end]))
            start = end
        self._buffer = buffer[start:]
        return pieces


class LogCursor:
    """The position in a followed log.

    Attributes:
        is_resumable: whether the present stream has sent a position, and not the end of the log. Nodes before 0.6.0
            send neither.
    """

    def __init__(self) -> None:
        self.is_resumable = False
        self._positions: dict[str, Any] = {}
        self._unconfirmed: list[Piece] = []
        self._must_resume = False

    def begin_stream(self) -> dict[str, str]:
        """Return the header that requests the lines after those that `confirm` has returned."""
        self._unconfirmed, self._must_resume = [], self.is_resumable
        return {"X-Hivemind-Log-Cursor": json.dumps(self._positions, separators=(",", ":"))}

    def confirm(self, piece: Piece) -> list[Piece]:
        """Return output once its position is known, so that none is repeated after a break. Raises UnexpectedAnswer."""
        if piece[0] == "cursor":
            progress = json.loads(piece[1])
            self._positions |= progress["cursor"]
            self.is_resumable, self._must_resume = not progress.get("end"), False
            confirmed, self._unconfirmed = self._unconfirmed, []
            return confirmed
        if self._must_resume:
            raise UnexpectedAnswer("the log was interrupted, and the next node is too old to resume it")
        if not self.is_resumable:
            return [piece]
        self._unconfirmed.append(piece)
        return []
