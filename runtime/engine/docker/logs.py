"""Reassemble the lines of a container's log from the messages of Docker's log stream.

The engine splits a line longer than 16 KiB into chunks. Each chunk begins with the line's timestamp, and only the last
chunk ends with a newline. Source: moby, daemon/logger/copier.go and daemon/logger/jsonfilelog.
"""

from collections.abc import AsyncIterator, Callable, Sequence

from runtime.container_access import LogLine, LogLines, LogStreamName
from runtime.engine.base import LINE_LIMIT_BYTES
from runtime.engine.docker.errors import LOG_ERRORS, translate_docker_errors
from runtime.engine.docker_api.errors import DockerAnswerError
from runtime.engine.docker_api.multiplexed import Message
from runtime.engine.docker_api.streams import ResponseStream
from runtime.engine.docker_api.timestamps import parse_unix_seconds

_MAX_CHUNKS_PER_LINE = LINE_LIMIT_BYTES // (16 * 1024)
_SECOND = len("2026-01-02T15:04:05.")
_STAMP = len("2026-01-02T15:04:05.123456789Z")


class LineJoiner:
    """Joins the messages of GET /containers/{id}/logs, requested with `timestamps`, into whole lines. Does no I/O."""

    def __init__(self) -> None:
        self._unfinished: dict[int, tuple[float, bytearray]] = {}
        self._second, self._second_s = b"", 0.0

    def join_messages(self, messages: Sequence[Message]) -> LogLines:
        """Consume `messages` and return the lines that they complete."""
        lines: LogLines = []
        for message in messages:
            stamp, _, text = message.data.partition(b" ")
            # The fast path: a message is nearly always one whole line.
            if text.endswith(b"\n") and not self._unfinished:
                line = text[:-2] if text.endswith(b"\r\n") else text[:-1]
                lines.append(LogLine(_get_stream_name(message), self._parse_timestamp_s(stamp), line))
            else:
                self._add_chunk(message, stamp, text, lines)
        return lines

    def close(self) -> LogLines:
        """Flush and return the unterminated lines."""
        unfinished, self._unfinished = self._unfinished, {}
        return [LogLine(_NAMES[stream], time_s, bytes(text)) for stream, (time_s, text) in unfinished.items()]

    def _add_chunk(self, message: Message, stamp: bytes, text: bytes, lines: LogLines) -> None:
        time_s, line = self._unfinished.pop(message.stream, (self._parse_timestamp_s(stamp), bytearray()))
        line += text
        ended = line.endswith(b"\n")
        if ended:
            line = line.removesuffix(b"\n").removesuffix(b"\r")
        while len(line) > LINE_LIMIT_BYTES:
            lines.append(LogLine(_get_stream_name(message), time_s, bytes(line[:LINE_LIMIT_BYTES])))
            del line[:LINE_LIMIT_BYTES]
        if ended:
            lines.append(LogLine(_get_stream_name(message), time_s, bytes(line)))
        else:
            self._unfinished[message.stream] = time_s, line

    def _parse_timestamp_s(self, stamp: bytes) -> float:
        """Parse a time. The whole seconds are cached, because thousands of lines can share them."""
        if len(stamp) != _STAMP or not stamp.endswith(b"Z"):
            return parse_unix_seconds(stamp.decode("ascii", "replace")) or 0.0
        if stamp[:_SECOND] != self._second:
            self._second_s = parse_unix_seconds(f"{stamp[: _SECOND - 1].decode('ascii', 'replace')}Z") or 0.0
            self._second = stamp[:_SECOND]
        return self._second_s + int(stamp[_SECOND:-1]) / 1_000_000_000


async def count_tail_chunks(lines: int, opened: Callable[[int], ResponseStream[Message]]) -> int:
    """Return the number of chunks in the log's last `lines` lines, because the engine's `tail` counts chunks.

    `opened(n)` opens a stream of the log's last n chunks. Raises DockerError.
    """
    requested = lines + 1
    while True:
        ends: list[bool] = []
        async with opened(requested) as messages:
            while batch := await messages.get_available():
                ends += [message.data.endswith(b"\n") for message in batch]
        passed = 0
        for number, is_end in enumerate(reversed(ends)):
            # The very last line counts even if it has no end yet.
            passed += is_end or number == 0
            if passed > lines:
                return number
        if len(ends) < requested or requested > lines * _MAX_CHUNKS_PER_LINE:
            return len(ends)
        requested *= 8


class LogLineIterator(AsyncIterator[LogLines]):
    """The lines of a log stream, as `Engine.logs` returns them."""

    def __init__(self, messages: ResponseStream[Message]) -> None:
        self._messages = messages
        self._lines = LineJoiner()

    async def __anext__(self) -> LogLines:
        with translate_docker_errors(LOG_ERRORS):
            while messages := await self._messages.get_available():
                try:
                    lines = self._lines.join_messages(messages)
                except ValueError as error:
                    raise DockerAnswerError(f"a line of the log: {error}") from error
                if lines:
                    return lines
        if lines := self._lines.close():
            return lines
        raise StopAsyncIteration


_NAMES: dict[int, LogStreamName] = {0: "stdout", 1: "stdout", 2: "stderr"}


def _get_stream_name(message: Message) -> LogStreamName:
    return _NAMES[message.stream]
