"""Tests which segment files the chunks of a chain make."""

from runtime.databases.wal_catalog import Chunk, History
from runtime.databases.wal_segments import SegmentLayout

SEGMENT = 1 << 20


def test_no_timeline_has_a_file_without_a_whole_header():
    """The first timeline goes on beyond the fork in segment 2. The header of segment 3 is in two chunks."""
    ranges = [(1, SEGMENT - 8, 3 * SEGMENT + 16), (2, 2 * SEGMENT, 3 * SEGMENT + 8), (2, 3 * SEGMENT + 8, 4 * SEGMENT)]
    chunks = [Chunk(History("owner", "line", "1"), *each) for each in ranges]
    layout = SegmentLayout(chunks, SEGMENT)
    assert [(name[7] + name[-1], offset) for each in chunks for name, offset, _ in layout.split(each)] == [
        ("11", 0),
        ("12", 0),
        ("22", 0),
        ("23", 0),
        ("23", 8),
    ]
