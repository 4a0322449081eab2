"""Parse Docker's multiplexed stdout/stderr stream into frames, and byte streams into lines. Does no I/O.

Each frame is a header of 8 bytes (stream number, three zero bytes, payload length as a big-endian uint32)
and its payload. Source: Engine API, "Attach to a container", stream format.
"""

import struct

from msgspec import Struct

_HEADER = struct.Struct(">B3sI")
_MAX_PAYLOAD_BYTES = 16 * 1024 * 1024
"""The maximum frame payload. A longer length means that the data is not a frame.

The engine's log frames have up to 16 KiB, and attach frames 32 KiB.
"""


class Message(Struct, frozen=True):
    """A frame's payload. `stream` is 0 for stdin, 1 for stdout, 2 for stderr."""

    stream: int
    data: bytes


class FrameError(ValueError):
    """The bytes are not a multiplexed stream (a tty's output is not framed)."""


class FrameParser:
    """Splits a byte stream, fed in chunks of any size, into frames."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, data: bytes) -> list[Message]:
        """Consume `data` and return the frames that it completes. Raises FrameError."""
        messages: list[Message] = []
        start = 0
        buffer = self._buffer + data if self._buffer else data
        while len(buffer) - start >= _HEADER.size:
            stream, zeros, length = _HEADER.unpack_from(buffer, start)
            if stream > 2 or zeros != b"\0\0\0" or length > _MAX_PAYLOAD_BYTES:
                raise FrameError(f"not a frame header: {buffer[start : start + _HEADER.size]!r}")
            end = start + _HEADER.size + length
            if len(buffer) < end:
                break
            messages.append(Message(stream, buffer[start + _HEADER.size : end]))
            start = end
        self._buffer = buffer[start:]
        return messages

    @property
    def has_partial_frame(self) -> bool:
        """Whether a frame is incomplete. If the stream ends now, it was cut off."""
        return bool(self._buffer)


class LineParser:
    """Splits a byte stream into lines, without their line ends. A line longer than `max_bytes` is split."""

    def __init__(self, max_bytes: int = 4 * 1024 * 1024) -> None:
        self._buffer = bytearray()
        self._max_bytes = max_bytes

    def feed(self, data: bytes) -> list[bytes]:
        """Consume `data` and return the lines that it completes."""
        self._buffer += data
        *lines, rest = bytes(self._buffer).split(b"\n") if b"\n" in data else (bytes(self._buffer),)
        while len(rest) > self._max_bytes:
            lines.append(rest[: self._max_bytes])
            rest = rest[self._max_bytes :]
        if lines:
            self._buffer = bytearray(rest)
        return [line.removesuffix(b"\r") for line in lines]

    def close(self) -> list[bytes]:
        """Flush and return the last line, if it had no line end."""
        rest, self._buffer = bytes(self._buffer), bytearray()
        return [rest] if rest else []
