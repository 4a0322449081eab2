"""Maps the chunks of a restore chain to PostgreSQL's WAL segment files. This module does no I/O."""

from collections.abc import Iterable, Iterator

from runtime.databases.wal_catalog import Chunk
from runtime.databases.wal_positions import floor_to_segment, format_segment_name

_HEADER_BYTES = 40
"""The size of the header at the start of a segment, `SizeOfXLogLongPHD`."""


class SegmentLayout:
    """The segment files for the `chunks` of one chain, which have no gap within a timeline.

    Chunks do not follow segment boundaries, so a timeline's first and last one may reach into a segment without having
    its whole header. No replay needs such a segment, and it gets no file: `pg_waldump` takes the segment size from
    whichever file it finds first. With `keeps_end`, the WAL that ends within a header is kept, as an export has every
    archived byte after its start.
    """

    def __init__(self, chunks: Iterable[Chunk], segment_bytes: int, *, keeps_end: bool = False) -> None:
        self.segment_bytes = segment_bytes
        self._min_bytes = 1 if keeps_end else _HEADER_BYTES
        self._ranges: dict[int, tuple[int, int]] = {}
        for chunk in chunks:
            start, end = self._ranges.get(chunk.timeline, (chunk.start, chunk.end))
            self._ranges[chunk.timeline] = min(start, chunk.start), max(end, chunk.end)

    def split(self, chunk: Chunk) -> Iterator[tuple[str, int, slice]]:
        """Yield (file name, offset in the file, slice of the chunk) for each file that a chunk has data for."""
        size, (first, last) = self.segment_bytes, self._ranges[chunk.timeline]
        for begin in range(floor_to_segment(chunk.start, size), chunk.end, size):
            if first <= begin <= last - self._min_bytes:
                start = max(begin, chunk.start)
                part = slice(start - chunk.start, begin + size - chunk.start)
                yield format_segment_name(chunk.timeline, begin, size), start - begin, part
