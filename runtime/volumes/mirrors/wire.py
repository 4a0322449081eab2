"""The replication protocol between a volume group's writer and one mirror.

    writer                                  mirror
    Follow                             →
                                       ←    Reply
    Offer                              →                  for each round (a consistent set of snapshots)
    data, an empty frame, SliceEnd     →                  for each slice of each snapshot that the mirror lacks
                                       ←    Reply
                                       ←    Reply         once the round is recorded

A frame is a 4-byte length followed by that many bytes. A Reply with a problem ends the stream. Splitting snapshots into
slices lets the mirror free space as the data arrives, and report a failure while the writer is listening.

Other versions use this protocol too, so fields may only be added.
"""

import os
import time
from typing import Annotated

import msgspec
import trio
from msgspec import Meta, Struct

from runtime.bulk_transfer import SocketWait, Steps, run_transfer_in_threads, with_idle_timeout
from runtime.peers.channel import PeerStream
from runtime.peers.framing import MAX_FRAME_BYTES, FrameError, send_frame
from runtime.volumes.mirrors.lag_clock import Stamp

SERVICE = "volume.rounds"
SLICE_BYTES = 32 << 20
_SLICE_S = 2.0
"""A slice also ends after this time, so that a slow mirror can be distinguished from a silent one."""
IDLE_S = 120.0
"""Idle timeout for a mirror that accepts no data."""
_CHUNK_BYTES = 512 << 10
_LENGTH_BYTES = 4

SnapshotName = Annotated[str, Meta(pattern=r"\A[0-9a-f]{1,64}\Z")]


class Follow(Struct, frozen=True):
    """The writer's opening message, which names the group to replicate.

    `keys` maps each volume to its replication key.
    """

    group: str
    epoch: int
    keys: dict[str, str]


class Part(Struct, frozen=True):
    """One volume's snapshot in a round. If `is_sent`, its data follows; otherwise the mirror already has it."""

    key: str
    snapshot: SnapshotName
    uuid: str
    is_sent: bool


class Offer(Struct, frozen=True, kw_only=True):
    """The writer's announcement of a round.

    Attributes:
        stamp: a timestamp from an earlier Reply. The data was current on the writer `after_s` seconds after that Reply
            arrived.
        data_at_s: the time up to which the round has the writer's data, in Unix seconds.
        keep: earlier snapshots to keep because other mirrors have them too. After a failover, incremental sends start
            from them.
        rebuilt: the keys from the last Reply's `damaged`. They are sent in full, and replace all earlier snapshots.
    """

    round: str
    parts: tuple[Part, ...]
    stamp: Stamp
    after_s: float
    data_at_s: float
    keep: frozenset[str] = frozenset()
    rebuilt: frozenset[str] = frozenset()


class SliceEnd(Struct, frozen=True):
    is_last: bool


class Reply(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The mirror's reply: it is ready for more data, or has failed with `problem`.

    Attributes:
        held: the names of its complete snapshots, by key and oldest first. Omitted in replies to slices.
        is_current: whether the mirror has a round from this epoch.
        is_binding: whether the mirror guarantees not to be promoted with an older round than it has now.
        blames_stream: whether the incremental stream may have caused the problem, so that a full copy may succeed.
        damaged: the keys for which the mirror requests a full copy. Older writers ignore it.
        is_verifying: the mirror is still verifying such a copy, and another Reply follows.
    """

    stamp: Stamp
    held: dict[str, list[str]] = {}
    is_current: bool = False
    problem: str = ""
    blames_stream: bool = False
    is_binding: bool = False
    damaged: frozenset[str] = frozenset()
    is_verifying: bool = False


class ReplicationStream:
    """One end of a replication stream. Methods raise PeerError, or FrameError on a protocol violation."""

    def __init__(self, stream: PeerStream) -> None:
        self._stream = stream
        self._unread = memoryview(b"")

    async def send(self, message: Offer | SliceEnd | Reply) -> None:
        await send_frame(self._stream, message)

    async def receive[T](self, kind: type[T]) -> T:
        size = _decode_length(await self._read(_LENGTH_BYTES))
        try:
            return msgspec.msgpack.decode(await self._read(size), type=kind)
        except msgspec.MsgspecError as error:
            raise FrameError(f"expected a {kind.__name__}: {error}") from error

    async def send_slice(self, source: trio.socket.SocketType) -> tuple[int, bool]:
        """Send the next slice of `source`, without its SliceEnd. Return its size, and whether `source` has ended.

        May also raise TooSlowError after IDLE_S.
        """
        return await run_transfer_in_threads(self._send_slice(source))

    async def receive_slice(self, target: trio.socket.SocketType) -> bool:
        """Forward a slice's data to `target`, and return whether it accepted all of it. The slice is always drained."""
        return await run_transfer_in_threads(self._receive_slice(target))

    async def _read(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            if not self._unread:
                self._buffer_received(await self._stream.receive())
            data += self._read_up_to(size - len(data))
        return bytes(data)

    def _buffer_received(self, data: bytes) -> None:
        if not data:
            raise FrameError("the connection was closed")
        self._unread = memoryview(data)

    def _read_up_to(self, most: int) -> memoryview:
        taken, self._unread = self._unread[:most], self._unread[most:]
        return taken

    def _send_slice(self, source: trio.socket.SocketType) -> Steps[tuple[int, bool]]:
        frame = memoryview(bytearray(_LENGTH_BYTES + _CHUNK_BYTES))
        total, has_ended, end_s = 0, False, time.monotonic() + _SLICE_S
        while total < SLICE_BYTES and not has_ended and time.monotonic() < end_s:
            try:
                yield SocketWait(source, idle_s=_SLICE_S)
                size = os.readv(source.fileno(), [frame[_LENGTH_BYTES:]])
            except BlockingIOError, trio.TooSlowError:
                continue
            total, has_ended = total + size, not size
            if size:
                frame[:_LENGTH_BYTES] = size.to_bytes(_LENGTH_BYTES, "big")
                yield from with_idle_timeout(self._stream.sending(frame[: _LENGTH_BYTES + size]), IDLE_S)
        yield from with_idle_timeout(self._stream.sending(bytes(_LENGTH_BYTES)), IDLE_S)
        return total, has_ended

    def _receive_slice(self, target: trio.socket.SocketType) -> Steps[bool]:
        is_open = True
        while True:
            length = b""
            while len(length) < _LENGTH_BYTES:
                length += yield from self._receive_some(_LENGTH_BYTES - len(length))
            if not (left := _decode_length(length)):
                return is_open
            while left:
                piece = yield from self._receive_some(left)
                left -= len(piece)
                is_open = is_open and (yield from _write_to_socket(target, piece))

    def _receive_some(self, most: int) -> Steps[memoryview]:
        if not self._unread:
            self._buffer_received((yield from self._stream.receiving()))
        return self._read_up_to(most)


def _decode_length(data: bytes) -> int:
    size = int.from_bytes(data, "big")
    if size > MAX_FRAME_BYTES:
        raise FrameError(f"a frame of {size} bytes; at most {MAX_FRAME_BYTES} are allowed")
    return size


def _write_to_socket(target: trio.socket.SocketType, data: memoryview) -> Steps[bool]:
    """Write `data` to `target`. Return False if the reader has closed its end."""
    while data:
        try:
            data = data[os.write(target.fileno(), data) :]
        except BlockingIOError:
            yield SocketWait(target, writable=True)
        except ConnectionError:
            return False
    return True
