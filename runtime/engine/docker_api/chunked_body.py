"""A fast reader for HTTP chunked bodies that bypasses h11.

h11 takes 15 µs for each chunk, and a container's log has one chunk per line.
"""

import re
from collections.abc import AsyncIterator

from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream

READ_BYTES = 256 * 1024
_SIZE_LINE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(?:;.*)?", re.DOTALL)
SIZE_LINE_BYTES = 1024
"""The maximum length of a chunk's size line, which normally has only a few bytes."""


class ChunkError(ValueError):
    """The data is not a chunked body."""


def parse_chunk_size(line: bytes | bytearray) -> int:
    """Parse a chunk's size line. Raises ChunkError."""
    found = _SIZE_LINE.fullmatch(line)
    if found is None:
        raise ChunkError(f"not the size of a chunk: {bytes(line[:32])!r}")
    return int(found[1], 16)


class ChunkDecoder:
    """An incremental decoder for the chunked transfer coding (RFC 9112, 7.1). Does no I/O.

    `ended` is true after the last chunk.
    """

    def __init__(self) -> None:
        self._buffer = b""
        self.ended = False

    @property
    def trailing_bytes(self) -> bytes:
        """The undecoded bytes once the body has ended: the empty final chunk and anything after it."""
        return self._buffer

    def feed(self, data: bytes) -> bytes:
        """Consume `data` and return the contents of the chunks that it completes. Raises ChunkError."""
        buffer = self._buffer + data if self._buffer else data
        parts: list[bytes] = []
        start = 0
        while not self.ended and (line_end := buffer.find(b"\r\n", start)) >= 0:
            size = parse_chunk_size(buffer[start:line_end])
            end = line_end + 2 + size
            if size == 0:
                self.ended = True
            elif len(buffer) < end + 2:
                break
            else:
                parts.append(buffer[line_end + 2 : end])
                start = end + 2
        self._buffer = buffer[start:]
        if len(self._buffer) > SIZE_LINE_BYTES and b"\r\n" not in self._buffer[:SIZE_LINE_BYTES]:
            raise ChunkError(f"not the size of a chunk: {self._buffer[:32]!r}")
        return b"".join(parts)


class ChunkedBodyReader(AsyncIterator[bytes]):
    """An iterator over the contents of a chunked body that starts at the next byte of `stream`.

    Raises BrokenConnection, also if the connection ends before the last chunk.
    """

    def __init__(self, stream: NetworkStream) -> None:
        self._stream = stream
        self._decoder = ChunkDecoder()

    async def __anext__(self) -> bytes:
        while not self._decoder.ended:
            data = await self._stream.read(READ_BYTES)
            if not data:
                raise BrokenConnection("the connection was closed before the last chunk")
            try:
                body = self._decoder.feed(data)
            except ChunkError as error:
                raise BrokenConnection(str(error)) from error
            if body:
                return body
        raise StopAsyncIteration
