"""Framing for the peer protocol: a 4-byte big-endian length, then that many bytes of msgpack. Does no I/O."""

import struct

_LENGTH = struct.Struct(">I")
LENGTH_BYTES = _LENGTH.size


class FrameError(Exception):
    """The received bytes are not valid frames. The connection must be closed."""


def pack_frame(payload: bytes) -> bytes:
    """Return the payload with its length prefix."""
    return _LENGTH.pack(len(payload)) + payload


class FrameDecoder:
    """Splits received bytes into payloads. Buffers at most one frame and the bytes of one `feed`."""

    def __init__(self, max_frame_bytes: int) -> None:
        self.max_frame_bytes = max_frame_bytes
        self._buffer = bytearray()

    @property
    def buffered_bytes(self) -> int:
        """The number of buffered bytes of the current incomplete frame."""
        return len(self._buffer)

    @property
    def missing_bytes(self) -> int:
        """The number of bytes known to be missing from the current frame, or 1 if no frame has started."""
        buffered = len(self._buffer)
        if buffered < _LENGTH.size:
            return _LENGTH.size - buffered if buffered else 1
        return int(_LENGTH.unpack_from(self._buffer)[0]) + _LENGTH.size - buffered

    def feed(self, data: bytes | bytearray) -> list[memoryview]:
        """Add received bytes, and return the payloads that are now complete, without copying them.

        Raises:
            FrameError: the length of a frame is 0 or over the limit.
        """
        self._buffer += data
        payloads: list[memoryview] = []
        position = 0
        available = len(self._buffer)
        view = memoryview(self._buffer)
        while available - position >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(view, position)
            if not 0 < length <= self.max_frame_bytes:
                raise FrameError(f"a frame of {length} bytes; allowed are 1 to {self.max_frame_bytes}")
            end = position + _LENGTH.size + length
            if end > available:
                break
            payloads.append(view[position + _LENGTH.size : end])
            position = end
        if position:
            self._buffer = bytearray(view[position:])
        return payloads
