"""Copy bytes in both directions between two streams.

A half-close is passed on. At most one chunk per direction is buffered, so a slow reader slows its sender down.
"""

from typing import Protocol

import trio

CHUNK_BYTES = 64 * 1024


class ByteStream(Protocol):
    """A bidirectional stream; `receive` returns b"" at the end of the data."""

    async def send(self, data: bytes) -> None: ...
    async def receive(self) -> bytes: ...
    async def send_eof(self) -> None: ...
    async def aclose(self) -> None: ...


class SocketByteStream:
    """An adapter that presents a trio socket stream as a `ByteStream`."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream

    async def send(self, data: bytes) -> None:
        await self._stream.send_all(data)

    async def receive(self) -> bytes:
        return bytes(await self._stream.receive_some(CHUNK_BYTES))

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()


async def relay_streams(
    left: ByteStream, right: ByteStream, *, broken: tuple[type[Exception], ...], idle_s: float
) -> None:
    """Copy until both sides have sent EOF, one of them raises an error in `broken`, or no data arrives for `idle_s`."""
    async with trio.open_nursery() as nursery:
        scope = nursery.cancel_scope
        scope.deadline = trio.current_time() + idle_s

        async def copy(source: ByteStream, target: ByteStream) -> None:
            try:
                while data := await source.receive():
                    await target.send(data)
                    scope.deadline = trio.current_time() + idle_s
                await target.send_eof()
            except broken:
                scope.cancel()

        nursery.start_soon(copy, left, right)
        nursery.start_soon(copy, right, left)
