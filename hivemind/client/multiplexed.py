"""Parse Docker's multiplexed stream format, which interleaves stdout and stderr.

A frame consists of the channel (1 or 2), three zero bytes, the payload length in 4 bytes, and the payload. When a log
is followed, channel 4 carries a cursor, from which any node can resume the log.
"""

import json
import struct
from typing import Any

from hivemind.client.errors import UnexpectedAnswer

CONTENT_TYPE = "application/vnd.docker.multiplexed-stream"
_HEADER = struct.Struct(">BxxxI")
_CHANNEL_NAMES = {1: "stdout", 2: "stderr", 4: "cursor"}

Piece = tuple[str, bytes]
"""A chunk of output: the channel name, such as ``stdout`` or ``stderr``, and its bytes."""


class Demultiplexer:
    """An incremental parser that splits a multiplexed stream into its payloads."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, data: bytes) -> list[Piece]:
        """Add received bytes, and return the payloads that are now complete.

        Empty payloads are heartbeats and are skipped.
        """
        buffer, start = self._buffer + data, 0
        pieces: list[Piece] = []
        while len(buffer) - start >= _HEADER.size:
            stream, size = _HEADER.unpack_from(buffer, start)
            end = start + _HEADER.size + size
            if len(buffer) < end:
                break
            if size:
                pieces.append((_CHANNEL_NAMES.get(stream, "stdout"), buffer[start + _HEADER.size : end]))
            start = end
        self._buffer = buffer[start:]
        return pieces


class LogCursor:
    """Tracks the position in a followed log, so that the stream can be resumed after a disconnect.

    Attributes:
        is_resumable: whether the current stream has sent a position and has not signalled the end of the log. Nodes
            before 0.6.0 send neither.
    """

    def __init__(self) -> None:
        self.is_resumable = False
        self._positions: dict[str, Any] = {}
        self._unconfirmed: list[Piece] = []
        self._must_resume = False

    def begin_stream(self) -> dict[str, str]:
        """Start a new stream, and return the request header that resumes the log.

        The log resumes after the last output that `confirm` has returned.
        """
        self._unconfirmed, self._must_resume = [], self.is_resumable
        return {"X-Hivemind-Log-Cursor": json.dumps(self._positions, separators=(",", ":"))}

    def confirm(self, piece: Piece) -> list[Piece]:
        """Process one chunk, and return the output that is now safe to show.

        Output is buffered until the server sends a cursor (a resume position) that follows it, so that nothing is
        repeated after a reconnect. Raises UnexpectedAnswer if the node is too old to resume the log.
        """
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
