"""Tests in-place decoding of chunked request bodies."""

import psutil
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from runtime.engine.docker_api.chunked_body import ChunkError
from runtime.registry.chunked_body import ChunkedBuffer

PIECE, READ = 64, 1100


def chunked(chunks: list[bytes]) -> bytes:
    return b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks) + b"0\r\n\r\n"


def decode(wire: bytes, reads: list[int]) -> tuple[list[bytes], bytes]:
    """The pieces of the body, and what follows it, if the reads return these lengths in turn."""
    buffer, pieces, position, turn = ChunkedBuffer(PIECE, READ), list[bytes](), 0, 0
    while not buffer.ended:
        room = buffer.free_space
        data = wire[position : position + min(len(room), reads[turn % len(reads)])]
        assert data, "the end of the body was not noticed"
        room[: len(data)] = data
        buffer.add(len(data))
        position, turn = position + len(data), turn + 1
        while piece := buffer.take_decoded_block():
            pieces.append(bytes(piece))
    return pieces, buffer.trailing_bytes + wire[position:]


@pytest.mark.slow
@settings(deadline=None)
@given(st.lists(st.binary(min_size=1, max_size=300), max_size=20), st.lists(st.integers(1, 700), min_size=1))
def test_a_body_is_the_same_however_it_is_split(chunks: list[bytes], reads: list[int]) -> None:
    pieces, rest = decode(chunked(chunks) + b"GET / HTTP/1.1\r\n", reads)
    assert b"".join(pieces) == b"".join(chunks)
    assert all(len(piece) == PIECE for piece in pieces[:-1])
    assert rest == b"0\r\n\r\nGET / HTTP/1.1\r\n"


def test_chunk_extensions_are_skipped() -> None:
    assert decode(b"3;name=value\r\nabc\r\n0;last\r\n\r\n", [5]) == ([b"abc"], b"0;last\r\n\r\n")


@pytest.mark.parametrize("wire", [b"xyz\r\n", b"\r\n", b"-6\r\nabcdef\r\n", b"0x3\r\nabc\r\n", b"x" * 2000])
def test_invalid_chunks_are_rejected(wire: bytes) -> None:
    with pytest.raises(ChunkError, match="not the size of a chunk"):
        decode(wire, [2000])


def test_memory_is_allocated_only_as_data_arrives() -> None:
    """Clients without a login may begin many uploads and send nothing."""
    process = psutil.Process()
    before = process.memory_info().rss
    buffers = [ChunkedBuffer(1 << 20, 1 << 20) for _ in range(100)]
    for buffer in buffers:
        buffer.free_space[:3] = b"5\r\n"
        buffer.add(3)
    assert process.memory_info().rss - before < 20 << 20
