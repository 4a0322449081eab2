"""The send queue of a peer connection, bounded by frame count and bytes, and drained by one writer task."""

from collections import deque

import trio


class Outbox:
    """A bounded queue of encoded frames.

    `try_put` never blocks, `put` waits for space, and `take_batch` returns a batch.
    """

    def __init__(self, *, max_frames: int, max_bytes: int, batch_bytes: int) -> None:
        self._max_frames = max_frames
        self._max_bytes = max_bytes
        self._batch_bytes = batch_bytes
        self._frames: deque[bytes] = deque()
        self._filled = trio.lowlevel.ParkingLot()
        self._drained = trio.lowlevel.ParkingLot()
        self._closed = False
        self.queued_bytes = 0

    def __len__(self) -> int:
        return len(self._frames)

    def try_put(self, frame: bytes) -> bool:
        """Queue the frame, or return False if the queue is full. An empty queue accepts a frame of any size."""
        if self._frames and (len(self._frames) >= self._max_frames or self.queued_bytes + len(frame) > self._max_bytes):
            return False
        self._frames.append(frame)
        self.queued_bytes += len(frame)
        self._filled.unpark()
        return True

    async def put(self, frame: bytes) -> None:
        """Queue the frame as soon as there is space. Drop it if the queue is closed."""
        while not self._closed and not self.try_put(frame):
            await self._drained.park()

    def close(self) -> None:
        """Close the queue and wake blocked senders."""
        self._closed = True
        self._drained.unpark_all()

    async def take_batch(self) -> bytes:
        """Wait for at least one frame, and return as many as fit in one batch, concatenated."""
        while not self._frames:
            await self._filled.park()
        batch = [self._frames.popleft()]
        size = len(batch[0])
        while self._frames and size + len(self._frames[0]) <= self._batch_bytes:
            frame = self._frames.popleft()
            batch.append(frame)
            size += len(frame)
        self.queued_bytes -= size
        self._drained.unpark_all()
        return b"".join(batch)
