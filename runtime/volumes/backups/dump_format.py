"""The stored form of a dump: the command's output, compressed, after a mark that `zstd -d` and `gunzip` skip.

The mark tells dumps from archives of volumes whatever their names, also if a command prints a tar archive. The
functions block, so call them in a worker thread.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import IO

from runtime.volumes.archive import (
    DUMP_MARKS,
    PIECE_BYTES,
    ArchiveError,
    Peekable,
    open_compressor,
    open_decompressor,
    translate_archive_errors,
)
from runtime.volumes.results import Compression


class DumpPacker:
    """Turns a command's output into a stored dump, piece by piece."""

    def __init__(self, compression: Compression) -> None:
        self._packed = io.BytesIO()
        self._packed.write(DUMP_MARKS[compression])
        self._compressor = open_compressor(self._packed, compression)

    def pack(self, output: bytes, *, is_last: bool) -> bytes:
        """Add output, and return the bytes that are ready, which may be none."""
        self._compressor.write(output)
        if is_last:
            self._compressor.close()
        ready = self._packed.getvalue()
        self._packed.seek(0)
        self._packed.truncate()
        return ready


def unpack_dump(read: IO[bytes]) -> Iterator[bytes]:
    """Yield the output in a stored dump. Raises ArchiveError if it is damaged, truncated or no dump."""
    source = Peekable(read)
    mark = next((mark for mark in DUMP_MARKS.values() if source.peek(len(mark)).startswith(mark)), None)
    if mark is None:
        raise ArchiveError("not a dump")
    source.read(len(mark))
    with translate_archive_errors():
        plain = open_decompressor(source)
        while piece := plain.read(PIECE_BYTES):
            yield piece


def check_dump(read: IO[bytes]) -> int:
    """Read a stored dump to its end, and return the size of the output in bytes. Raises ArchiveError."""
    return sum(map(len, unpack_dump(read)))
