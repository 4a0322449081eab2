"""Tests decoding of chunked bodies (RFC 9112, 7.1) without h11, from reads of any size."""

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from runtime.engine.docker_api.chunked_body import ChunkDecoder, ChunkError
from runtime.engine.docker_api.connection_pool import ConnectionPool
from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream
from tests.support.scripted_stream import ScriptedStream

_HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def chunked(chunks: list[bytes]) -> bytes:
    return b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks) + b"0\r\n\r\n"


def splits(data: bytes, cuts: list[int]) -> list[bytes]:
    bounds = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    return [data[start:end] for start, end in itertools.pairwise(bounds)]


@pytest.mark.slow
@settings(deadline=None)
@given(st.lists(st.binary(min_size=1, max_size=300), max_size=20), st.lists(st.integers(0, 10_000), max_size=30))
def test_a_body_is_the_same_however_it_is_split(chunks: list[bytes], cuts: list[int]) -> None:
    decoder = ChunkDecoder()
    assert b"".join(map(decoder.feed, splits(chunked(chunks), cuts))) == b"".join(chunks)
    assert decoder.ended


def test_chunk_extensions_are_skipped() -> None:
    assert ChunkDecoder().feed(b"3;name=value\r\nabc\r\n") == b"abc"


@pytest.mark.parametrize("data", [b"xyz\r\n", b"\r\n", b"-6\r\nabcdef\r\n", b"x" * 2000])
def test_invalid_chunks_are_rejected(data: bytes) -> None:
    with pytest.raises(ChunkError):
        ChunkDecoder().feed(data)


async def body_of(sent: list[bytes]) -> bytes:
    async def connect() -> NetworkStream:
        return NetworkStream(ScriptedStream(lambda request: sent))

    answer = await ConnectionPool(connect).send("GET", "/logs", {"Host": "engine"})
    return b"".join([part async for part in answer.chunks(raw=True)])


@pytest.mark.parametrize("cuts", [[], [3], [len(_HEAD) - 2], [len(_HEAD)], [len(_HEAD) + 1], [20, len(_HEAD) - 1, 60]])
async def test_the_body_begins_where_the_headers_end(cuts: list[int]) -> None:
    """The head and the body may arrive in one packet. Body data that h11 had read would be lost."""
    assert await body_of(splits(_HEAD + chunked([b"one\r\n\r\n", b"two"]), cuts)) == b"one\r\n\r\ntwo"


async def test_a_truncated_body_is_detected() -> None:
    with pytest.raises(BrokenConnection, match="before the last chunk"):
        await body_of([_HEAD + chunked([b"one"]).removesuffix(b"0\r\n\r\n")])
