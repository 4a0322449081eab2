"""Encodes each event once for all WebSocket clients.

Frames from a server are not masked (RFC 6455, 5.1), so an event's frame is the same for every client. The frame is
encoded for the first client that needs it and cached for the others.
"""

from collections.abc import Callable, Iterable, Iterator

from api.events.feed import EventItem
from api.http.responses import encode
from consensus.model.event import Event, EventPosition

MAX_CACHE_BYTES = 4 * 1024 * 1024
WRITE_BYTES = 64 * 1024
_TEXT_WHOLE = 0x81
_MAX_SHORT, _MAX_MEDIUM = 125, 0xFFFF


def encode_text_frame(payload: bytes) -> bytes:
    """Encode a text message as a single uncompressed WebSocket frame (RFC 6455, 5.2)."""
    size = len(payload)
    if size <= _MAX_SHORT:
        return bytes((_TEXT_WHOLE, size)) + payload
    if size <= _MAX_MEDIUM:
        return bytes((_TEXT_WHOLE, 126)) + size.to_bytes(2, "big") + payload
    return bytes((_TEXT_WHOLE, 127)) + size.to_bytes(8, "big") + payload


def batch_frames(frames: Iterable[bytes]) -> Iterator[bytes]:
    """Join frames into chunks of about `WRITE_BYTES`, for few writes but little buffering for a slow client."""
    waiting: list[bytes] = []
    size = 0
    for frame in frames:
        waiting.append(frame)
        size += len(frame)
        if size >= WRITE_BYTES:
            yield b"".join(waiting)
            waiting, size = [], 0
    if waiting:
        yield b"".join(waiting)


class FrameCache:
    """A cache of encoded events. The oldest entries are evicted once it exceeds `MAX_CACHE_BYTES`."""

    def __init__(self) -> None:
        self._frames: dict[EventPosition, bytes] = {}
        self._size = 0

    def get_or_encode(self, event: Event, convert: Callable[[Event], EventItem]) -> bytes:
        frame = self._frames.get(event.position)
        if frame is None:
            frame = self._frames[event.position] = encode_text_frame(encode(convert(event)))
            self._size += len(frame)
            while self._size > MAX_CACHE_BYTES and len(self._frames) > 1:
                self._size -= len(self._frames.pop(next(iter(self._frames))))
        return frame
