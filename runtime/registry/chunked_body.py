"""Receives and decodes a chunked HTTP body in a single reusable buffer.

Allocating a new buffer for each block of data, or making one more copy, would cost as much CPU as hashing the data.
"""

import mmap

from runtime.engine.docker_api.chunked_body import SIZE_LINE_BYTES, ChunkError, parse_chunk_size

_LINE_END = 2


class ChunkedBuffer:
    """Decodes HTTP chunked transfer coding (RFC 9112, 7.1) in place. Does no I/O.

    Receive data into `free_space`, and then call `add` to decode it. The buffer holds the decoded data first, followed
    by input that cannot be decoded yet.

    Args:
        piece_bytes: the size of the decoded blocks that `take_decoded_block` returns.
        read_bytes: additional buffer space for incoming data.
    """

    def __init__(self, piece_bytes: int, read_bytes: int) -> None:
        self._piece_bytes = piece_bytes
        # The kernel allocates only the pages that are written. This matters because unauthenticated clients may send
        # nothing.
        self._data = mmap.mmap(-1, piece_bytes + read_bytes)
        self._view = memoryview(self._data)
        self._decoded = self._end = self._taken = 0
        self._left = 0
        """Bytes still missing from the current HTTP chunk, including its trailing line break."""
        self.ended = False

    @property
    def free_space(self) -> memoryview:
        """The free space to receive data into.

        Accessing it invalidates the block that `take_decoded_block` last returned.
        """
        if self._taken:
            rest = self._end - self._taken
            self._view[:rest] = self._view[self._taken : self._end]
            self._decoded, self._end, self._taken = self._decoded - self._taken, rest, 0
        return self._view[self._end :]

    @property
    def trailing_bytes(self) -> bytes:
        """The terminating empty chunk and any data after it. Valid only once the body has ended."""
        return bytes(self._view[self._decoded : self._end])

    def add(self, count: int) -> None:
        """Decode the `count` bytes that were just received into `free_space`. Raises ChunkError."""
        view, start, end = self._view, self._decoded, self._end + count
        while start < end and not self.ended:
            if self._left > _LINE_END:
                length = min(self._left - _LINE_END, end - start)
                view[self._decoded : self._decoded + length] = view[start : start + length]
                self._decoded += length
            elif self._left:
                length = min(self._left, end - start)
            else:
                line_end = self._data.find(b"\r\n", start, end)
                if line_end < 0:
                    break
                size = parse_chunk_size(self._data[start:line_end])
                if size == 0:
                    self.ended = True
                    break
                start, self._left = line_end + _LINE_END, size + _LINE_END
                continue
            start += length
            self._left -= length
        if not self.ended and not self._left and end - start > SIZE_LINE_BYTES:
            raise ChunkError(f"not the size of a chunk: {bytes(view[start : start + 32])!r}")
        self._end = self._decoded + end - start
        view[self._decoded : self._end] = view[start:end]

    def take_decoded_block(self) -> memoryview:
        """Return the next full block of decoded data, or the remainder once the body has ended.

        The result is empty if no block is complete. It is valid until `free_space` is accessed again.
        """
        length = min(self._decoded - self._taken, self._piece_bytes)
        if length < self._piece_bytes and not self.ended:
            return self._view[:0]
        start, self._taken = self._taken, self._taken + length
        return self._view[start : self._taken]
