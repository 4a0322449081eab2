"""File format of one Raft log segment: a header, followed by records.

Header: `magic (8) | number (8) | first index (8) | restarts (8) | crc32 (4)`. Segments are numbered in log order. A
segment with the `restarts` flag supersedes all segments with lower numbers. Only the last segment is written to.
"""

import os
import struct
import zlib
from collections.abc import Sequence
from pathlib import Path

import msgspec

from consensus.raft.log_record import Entry, encode_record, infer_durable_length, read_records

from .durable_file import replace_durably
from .errors import StorageDamaged

_HEADER = struct.Struct("<8sQQQI")
_MAGIC = b"HMSEGMT1"
_SUFFIX = ".segment"
HEADER_BYTES = _HEADER.size


class Segment(msgspec.Struct):
    """The header of a segment, and the offsets at which its records end."""

    number: int
    first_index: int
    restarts: bool
    ends: list[int]

    @property
    def last_index(self) -> int:
        """The index of the last entry, or `first_index - 1` if the segment is empty."""
        return self.first_index + len(self.ends) - 1

    @property
    def length(self) -> int:
        return self.ends[-1] if self.ends else HEADER_BYTES

    def length_up_to(self, index: int) -> int:
        """Return the offset at which the record of entry `index` ends."""
        return self.ends[index - self.first_index]


def segment_path(folder: Path, number: int) -> Path:
    return folder / f"{number:08d}{_SUFFIX}"


def list_segment_numbers(folder: Path) -> list[int]:
    """Return the numbers of the segments in the folder, in order. Ignores other files."""
    stems = (path.name.removesuffix(_SUFFIX) for path in folder.glob(f"*{_SUFFIX}"))
    return sorted(int(stem) for stem in stems if stem.isdecimal())


def create_segment(folder: Path, number: int, entries: Sequence[Entry], *, first_index: int, restarts: bool) -> Segment:
    """Write a segment durably. Replaces a file of the same number."""
    segment = Segment(number, first_index, restarts, [])
    body = _MAGIC, number, first_index, restarts
    parts = [_HEADER.pack(*body, _header_checksum(number, first_index, restarts))]
    for entry in entries:
        # Each record may declare all earlier records durable, because the file is written atomically.
        parts.append(encode_record(entry, segment.length))
        segment.ends.append(segment.length + len(parts[-1]))
    replace_durably(segment_path(folder, number), parts)
    return segment


def read_header(folder: Path, number: int) -> Segment:
    """Read a segment's header only. Raises StorageDamaged."""
    with open(segment_path(folder, number), "rb") as file:
        return _decode_header(folder, number, file.read(HEADER_BYTES))


def read_complete_segment(folder: Path, number: int) -> tuple[Segment, list[Entry]]:
    """Read a segment that is not the last one. It was durable before the next one was created.

    Raises:
        StorageDamaged: the segment is incomplete or damaged.
    """
    path = segment_path(folder, number)
    data = path.read_bytes()
    segment, entries = _read(folder, number, data)
    if segment.length != len(data):
        raise _make_damage_error(folder, number, segment.length)
    return segment, entries


def read_last_segment(folder: Path, number: int, marked_length: int) -> tuple[Segment, list[Entry], int]:
    """Read the last segment, which may end in a torn record. Return it, its entries and the full file length.

    `marked_length` is the segment's durable length according to the high-water mark file.

    Raises:
        StorageDamaged: a part of the segment that was durable is corrupt.
    """
    data = segment_path(folder, number).read_bytes()
    segment, entries = _read(folder, number, data)
    if segment.length < max(marked_length, infer_durable_length(data, segment.length)):
        raise _make_damage_error(folder, number, segment.length)
    return segment, entries, len(data)


def truncate_segment(descriptor: int, length: int) -> None:
    """Durably truncate the file to `length` bytes."""
    os.ftruncate(descriptor, length)
    os.fsync(descriptor)


def _read(folder: Path, number: int, data: bytes) -> tuple[Segment, list[Entry]]:
    segment = _decode_header(folder, number, data[:HEADER_BYTES])
    entries, segment.ends = read_records(data, HEADER_BYTES)
    for expected, entry in enumerate(entries, segment.first_index):
        if entry.index != expected:
            raise StorageDamaged(
                segment_path(folder, number), f"it has entry {entry.index} in the place of {expected}", folder.parent
            )
    return segment, entries


def _decode_header(folder: Path, number: int, data: bytes) -> Segment:
    path = segment_path(folder, number)
    if len(data) < HEADER_BYTES:
        raise StorageDamaged(path, f"the file is truncated ({len(data)} bytes)", folder.parent)
    magic, number_in_header, first_index, restarts, checksum = _HEADER.unpack(data)
    if magic != _MAGIC or _header_checksum(number_in_header, first_index, restarts) != checksum:
        raise StorageDamaged(path, "its header is damaged", folder.parent)
    if number_in_header != number:
        raise StorageDamaged(path, f"it is segment {number_in_header} by its header", folder.parent)
    return Segment(number, first_index, bool(restarts), [])


def _header_checksum(number: int, first_index: int, restarts: bool) -> int:
    return zlib.crc32(struct.pack("<QQQ", number, first_index, restarts))


def _make_damage_error(folder: Path, number: int, at: int) -> StorageDamaged:
    what = f"the record at byte {at} is damaged, although it was durable"
    return StorageDamaged(segment_path(folder, number), what, folder.parent)
