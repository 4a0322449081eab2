"""The stream from a group's writer to one mirror. Other versions speak it, too, so fields may only be added.

    writer                                  mirror
    Follow                             →
                                       ←    Reply
    Offer                              →                  for each round
    data, an empty frame, SliceEnd     →                  for each slice of each snapshot that the mirror lacks
                                       ←    Reply
                                       ←    Reply         once the round is recorded

A frame is a length of 4 bytes and that many bytes. A Reply with a problem ends the stream. Slices let the mirror make
room as the data comes, and say why it has failed while the writer listens.
"""

from __future__ import annotations

import os
import time
from typing import Annotated, TypeVar

import msgspec
import trio
from msgspec import Meta, Struct

from runtime.network.bulk import Steps, Wait, limited, transfer
from runtime.peers.channel import PeerStream
from runtime.peers.framing import MAX_FRAME_BYTES, FrameError, send_frame
from runtime.volumes.mirrors.stamps import Stamp

T = TypeVar("T")

SERVICE = "volume.rounds"
SLICE_BYTES = 32 << 20
_SLICE_S = 2.0
"""A slice also ends after this time, so that a slow mirror is told from a silent one."""
IDLE_S = 120.0
"""How long the writer waits for a mirror that takes no data."""
_PIECE_BYTES = 512 << 10
_LENGTH_BYTES = 4

SnapshotName = Annotated[str, Meta(pattern=r"\A[0-9a-f]{1,64}\Z")]


class Follow(Struct, frozen=True):
    """`keys`: as in VolumeGroup."""

    group: str
    epoch: int
    keys: dict[str, str]


class Part(Struct, frozen=True):
    """One volume's snapshot in a round. `is_sent`: whether its stream follows; if not, the mirror has it."""

    key: str
    snapshot: SnapshotName
    uuid: str
    is_sent: bool


class Offer(Struct, frozen=True, kw_only=True):
    """A round.

    Attributes:
        stamp: from an earlier Reply. The writer had the data `after_s` seconds after that Reply arrived.
        data_at_s: as in MirrorStatus.
        keep: earlier snapshots that other mirrors have, too. After a failover, increments start from them.
        rebuilt: the keys of the last Reply's `damaged`. They are sent in full, and replace all earlier snapshots.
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
    """The mirror is ready for more, or has failed with `problem`.

    Attributes:
        held: by key, the names of the whole snapshots, oldest first. Replies to slices lack it.
        is_current: whether the mirror has a round of this epoch.
        is_binding: whether the mirror will not be promoted with an older round than it has now.
        blames_stream: as in ProgramFailed.
        damaged: the keys of which the mirror wants a full copy. Older writers ignore it.
        is_verifying: the mirror is reading such a copy, and a further Reply follows.
    """

    stamp: Stamp
    held: dict[str, list[str]] = {}
    is_current: bool = False
    problem: str = ""
    blames_stream: bool = False
    is_binding: bool = False
    damaged: frozenset[str] = frozenset()
    is_verifying: bool = False


class Wire:
    """One end of the stream. Methods raise PeerError, and FrameError if the other end breaks the protocol."""

    def __init__(self, stream: PeerStream) -> None:
        self._stream = stream
        self._unread = memoryview(b"")

    async def send(self, message: Offer | SliceEnd | Reply) -> None:
        await send_frame(self._stream, message)

    async def receive(self, kind: type[T]) -> T:
        size = _decode_length(await self._read(_LENGTH_BYTES))
        try:
            return msgspec.msgpack.decode(await self._read(size), type=kind)
        except msgspec.MsgspecError as error:
            raise FrameError(f"expected a {kind.__name__}: {error}") from error

    async def send_slice(self, source: trio.socket.SocketType) -> tuple[int, bool]:
        """Send the next slice of `source`, but not its SliceEnd. Returns its bytes, and whether `source` has ended.

        Raises TooSlowError after IDLE_S, too.
        """
        return await transfer(self._send_slice(source))

    async def receive_slice(self, target: trio.socket.SocketType) -> bool:
        """Pass the data of a slice on to `target`, and return whether it took all. The rest is read in any case."""
        return await transfer(self._receive_slice(target))

    async def _read(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            if not self._unread:
                self._note_received(await self._stream.receive())
            data += self._take(size - len(data))
        return bytes(data)

    def _note_received(self, data: bytes) -> None:
        if not data:
            raise FrameError("the connection was closed")
        self._unread = memoryview(data)

    def _take(self, most: int) -> memoryview:
        taken, self._unread = self._unread[:most], self._unread[most:]
        return taken

    def _send_slice(self, source: trio.socket.SocketType) -> Steps[tuple[int, bool]]:
        frame = memoryview(bytearray(_LENGTH_BYTES + _PIECE_BYTES))
        total, has_ended, end_s = 0, False, time.monotonic() + _SLICE_S
        while total < SLICE_BYTES and not has_ended and time.monotonic() < end_s:
            try:
                yield Wait(source, idle_s=_SLICE_S)
                size = os.readv(source.fileno(), [frame[_LENGTH_BYTES:]])
            except (BlockingIOError, trio.TooSlowError):
                continue
            total, has_ended = total + size, not size
            if size:
                frame[:_LENGTH_BYTES] = size.to_bytes(_LENGTH_BYTES, "big")
                yield from limited(self._stream.sending(frame[: _LENGTH_BYTES + size]), IDLE_S)
        yield from limited(self._stream.sending(bytes(_LENGTH_BYTES)), IDLE_S)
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
                is_open = is_open and (yield from _write(target, piece))

    def _receive_some(self, most: int) -> Steps[memoryview]:
        if not self._unread:
            self._note_received((yield from self._stream.receiving()))
        return self._take(most)


def _decode_length(data: bytes) -> int:
    size = int.from_bytes(data, "big")
    if size > MAX_FRAME_BYTES:
        raise FrameError(f"a frame of {size} bytes; at most {MAX_FRAME_BYTES} are allowed")
    return size


def _write(target: trio.socket.SocketType, data: memoryview) -> Steps[bool]:
    """Return False if the reader has ended."""
    while data:
        try:
            data = data[os.write(target.fileno(), data) :]
        except BlockingIOError:
            yield Wait(target, writable=True)
        except ConnectionError:
            return False
    return True
