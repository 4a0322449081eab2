"""Tests byte streams between worker threads and the event loop: no data is lost, and calls are batched."""

from collections.abc import AsyncIterator
from unittest import mock

import pytest
import trio

from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread

CHUNK_BYTES = 32 << 10


class Chunks(AsyncIterator[bytes]):
    def __init__(self, count: int, end: type[Exception] = StopAsyncIteration) -> None:
        self.taken, self._count, self._end = 0, count, end

    async def __anext__(self) -> bytes:
        if self.taken == self._count:
            raise self._end
        self.taken += 1
        return bytes(CHUNK_BYTES)


async def test_an_empty_chunk_is_not_end_of_stream() -> None:
    assert [piece async for piece in iterate_in_thread(iter([b"a", b"", b"b"]))] == [b"a", b"b"]


async def test_a_buffering_reader_reads_little_at_first_and_then_a_bounded_amount_per_call() -> None:
    pieces = Chunks(320)
    reader, read, ahead = BlockingChunkReader(pieces, gathers=True), 0, []

    def read_all() -> None:
        nonlocal read
        while data := reader.read(10_240):
            read += len(data)
            ahead.append(pieces.taken * CHUNK_BYTES - read)

    with mock.patch.object(trio.from_thread, "run", wraps=trio.from_thread.run) as calls:
        await trio.to_thread.run_sync(read_all)
    assert read == 320 * CHUNK_BYTES
    assert ahead[0] < CHUNK_BYTES
    assert max(ahead) <= 1 << 20
    assert calls.call_count < 20


@pytest.mark.parametrize("gathers", [False, True])
async def test_an_error_follows_the_data_before_it(gathers: bool) -> None:
    reader, sizes = BlockingChunkReader(Chunks(7, ConnectionResetError), gathers=gathers), list[int]()
    with pytest.raises(ConnectionResetError):
        await trio.to_thread.run_sync(sizes.extend, map(len, iter(reader.read, b"")))
    assert sum(sizes) == 7 * CHUNK_BYTES
