"""Message framing on a byte stream between nodes: a 4-byte big-endian length, followed by a msgpack value."""

from typing import Any

import msgspec

from runtime.peers.channel import PeerStream

MAX_FRAME_BYTES = 4 * 1024 * 1024
_LENGTH_BYTES = 4


class FrameError(Exception):
    """A frame is too long, or the stream ended in the middle of a frame."""


async def send_frame(stream: PeerStream, value: Any) -> None:
    data = msgspec.msgpack.encode(value)
    await stream.send(len(data).to_bytes(_LENGTH_BYTES, "big") + data)


class FrameReader:
    """Reads the frames that `send_frame` sends."""

    def __init__(self, stream: PeerStream) -> None:
        self._stream = stream
        self._buffer = bytearray()

    async def next(self) -> bytes | None:
        """Return the next frame's payload, still encoded, or None at the end of the stream.

        Raises FrameError and the stream's errors.
        """
        if not await self._fill_buffer(_LENGTH_BYTES):
            return None
        size = int.from_bytes(self._buffer[:_LENGTH_BYTES], "big")
        if size > MAX_FRAME_BYTES:
            raise FrameError(f"a frame of {size} bytes; at most {MAX_FRAME_BYTES} are allowed")
        if not await self._fill_buffer(_LENGTH_BYTES + size):
            raise FrameError("the stream ended within a frame")
        data = bytes(self._buffer[_LENGTH_BYTES : _LENGTH_BYTES + size])
        del self._buffer[: _LENGTH_BYTES + size]
        return data

    async def _fill_buffer(self, size: int) -> bool:
        while len(self._buffer) < size:
            data = await self._stream.receive()
            if not data:
                if self._buffer:
                    raise FrameError("the stream ended within a frame")
                return False
            self._buffer += data
        return True
