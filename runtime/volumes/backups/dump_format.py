"""The storage format of database dumps: a marker, followed by the dump command's compressed output.

`zstd -d` and `gunzip` skip the marker. It distinguishes dumps from volume archives regardless of their names, even if
the command prints a tar archive. The functions block, so call them in a worker thread.
"""

import io
from collections.abc import Iterator
from typing import IO

from runtime.volumes.archives.archive import (
    CHUNK_BYTES,
    DUMP_MARKS,
    ArchiveError,
    PeekableReader,
    open_compressor,
    open_decompressor,
    translate_archive_errors,
)
from runtime.volumes.results import Compression


class DumpPacker:
    """Converts a command's output into a stored dump, chunk by chunk."""

    def __init__(self, compression: Compression) -> None:
        self._packed = io.BytesIO()
        self._packed.write(DUMP_MARKS[compression])
        self._compressor = open_compressor(self._packed, compression)

    def pack(self, output: bytes, *, is_last: bool) -> bytes:
        """Compress a chunk of output, and return any bytes that are ready."""
        self._compressor.write(output)
        if is_last:
            self._compressor.close()
        ready = self._packed.getvalue()
        self._packed.seek(0)
        self._packed.truncate()
        return ready


def unpack_dump(read: IO[bytes]) -> Iterator[bytes]:
    """Yield the decompressed contents of a stored dump. Raises ArchiveError if it is damaged or not a dump."""
    source = PeekableReader(read)
    mark = next((mark for mark in DUMP_MARKS.values() if source.peek(len(mark)).startswith(mark)), None)
    if mark is None:
        raise ArchiveError("not a dump")
    source.read(len(mark))
    with translate_archive_errors():
        plain = open_decompressor(source)
        while piece := plain.read(CHUNK_BYTES):
            yield piece


def verify_dump_and_get_size(read: IO[bytes]) -> int:
    """Verify a stored dump by reading it, and return its uncompressed size in bytes. Raises ArchiveError."""
    return sum(map(len, unpack_dump(read)))
