"""Adapters that pass byte streams between the event loop and worker threads."""

import io
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import IO, Any

import trio

from runtime.waiting import open_first_error_nursery

_MAX_QUEUED_CHUNKS = 4
_BUFFER_BYTES = 64 * 1024
_MAX_GATHERED_BYTES = 1 << 20


class BlockingChunkReader:
    """A blocking reader for a worker thread, fed by an async iterator in the event loop.

    Each call into the event loop costs two thread switches. If `gathers` is true, each call therefore waits for as many
    bytes as have been read so far, up to 1 MiB. Short streams stay responsive, and long streams are not limited by the
    switches.
    """

    def __init__(self, pieces: AsyncIterator[bytes], *, gathers: bool = False) -> None:
        self._pieces = pieces
        self._most_gathered_bytes = _MAX_GATHERED_BYTES if gathers else 0
        self.received_bytes = 0
        self._ahead = memoryview(b"")
        self._ended = False
        self._failure: Exception | None = None

    def read(self, size: int = -1) -> bytes:
        if not self._ahead and not self._ended:
            self._ahead = memoryview(trio.from_thread.run(self._receive))
        if not self._ahead and self._failure is not None:
            raise self._failure
        size = len(self._ahead) if size < 0 else size
        data, self._ahead = self._ahead[:size], self._ahead[size:]
        return bytes(data)

    async def _receive(self) -> bytes:
        gathered, end = [], self.received_bytes + max(1, min(self.received_bytes, self._most_gathered_bytes))
        try:
            while self.received_bytes < end:
                gathered.append(await anext(self._pieces))
                self.received_bytes += len(gathered[-1])
        except StopAsyncIteration:
            self._ended = True
        except Exception as error:
            # `read` raises the error after returning the data that preceded it.
            self._ended, self._failure = True, error
        return b"".join(gathered)


async def iterate_in_thread(pieces: Iterator[bytes]) -> AsyncGenerator[bytes]:
    """Iterate over a blocking iterator in a worker thread, skipping empty chunks."""
    filled = filter(None, pieces)
    while piece := await trio.to_thread.run_sync(next, filled, b""):
        yield piece


def rechunk(pieces: Iterable[bytes], size: int) -> Iterator[bytes]:
    """Re-split a stream into chunks of `size` bytes. Passing a chunk on costs about the same, whatever its size."""
    return iter(partial(open_chunks_as_file(pieces).read, size), b"")


@asynccontextmanager
async def produce_in_thread(
    produce: Callable[[Callable[[bytes], None]], object],
) -> AsyncIterator[AsyncIterator[bytes]]:
    """Run `produce` in a thread, and yield an iterator over the chunks that it writes.

    The producer runs at most a few chunks ahead of the reader. The iterator ends only if `produce` succeeds. An error
    in `produce` cancels the block, and is then raised.
    """
    send, receive = trio.open_memory_channel[bytes](_MAX_QUEUED_CHUNKS)

    async def run() -> None:
        await trio.to_thread.run_sync(produce, lambda piece: trio.from_thread.run(send.send, piece))
        send.close()

    async with open_first_error_nursery() as nursery:
        nursery.start_soon(run)
        yield receive
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def read_ahead(pieces: Iterator[bytes]) -> AsyncIterator[Iterator[bytes]]:
    """Yield a blocking iterator over `pieces` that prefetches chunks in another thread.

    An error is raised at the same position in the stream as without prefetching.
    """
    failures: list[Exception] = []

    def produce(write: Callable[[bytes], None]) -> None:
        try:
            for piece in pieces:
                write(piece)
        except Exception as error:
            failures.append(error)

    def consume(ahead: AsyncIterator[bytes]) -> Iterator[bytes]:
        yield from iter(BlockingChunkReader(ahead).read, b"")
        if failures:
            raise failures.pop()

    async with produce_in_thread(produce) as ahead:
        yield consume(ahead)


def open_chunks_as_file(pieces: Iterable[bytes]) -> IO[bytes]:
    """Wrap an iterable of chunks in a buffered file. Small reads are cheap, and only the last read is short."""
    return io.BufferedReader(_RawChunkReader(pieces), _BUFFER_BYTES)


class _RawChunkReader(io.RawIOBase):
    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._ahead = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        ahead = self._ahead or memoryview(next(self._pieces, b""))
        size = min(len(buffer), len(ahead))
        buffer[:size], self._ahead = ahead[:size], ahead[size:]
        return size
