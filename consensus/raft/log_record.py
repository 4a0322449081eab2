"""Raft log entries and their on-disk record format.

Record: `magic (4) | length (4) | crc32 (4) | index (8) | term (8) | synced (8) | payload`.

`synced` is how many bytes of the file were durable before this record was written. A valid record therefore proves that
all bytes before its `synced` offset were once intact, so a bad record there is corruption. A bad record after that
offset is the torn end of a write that was never acknowledged.
"""

import struct
import zlib
from collections.abc import Iterator

import msgspec

REGULAR, NO_OP, MEMBERSHIP = b"\0", b"\1", b"\2"
"""Entry types, stored in the first byte of the command: state machine command, no-op, membership change."""

_RECORD = struct.Struct("<4sIIQQQ")
_COVERED = struct.Struct("<IQQQ")
_MAGIC = b"\xf5HMr"


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One Raft log entry. It can be indexed and unpacked like the tuples that PySyncObj expects.

    Entries are exempt from garbage collector tracking. Tens of thousands of them are long-lived, and traversing them
    blocked the event loop for 47 ms at 20,000 writes a second.
    """

    command: bytes
    index: int
    term: int

    def __getitem__(self, position: int) -> bytes | int:
        return (self.command, self.index, self.term)[position]

    def __iter__(self) -> Iterator[bytes | int]:
        return iter((self.command, self.index, self.term))


def encode_record(entry: Entry, synced: int) -> bytes:
    """Encode `entry` as a record. `synced` is how many bytes of the file are currently durable."""
    checksum = zlib.crc32(_COVERED.pack(len(entry.command), entry.index, entry.term, synced))
    checksum = zlib.crc32(entry.command, checksum)
    head = _RECORD.pack(_MAGIC, len(entry.command), checksum, entry.index, entry.term, synced)
    return head + entry.command


def read_record(data: bytes, offset: int) -> tuple[Entry, int, int] | None:
    """Return the entry at `offset`, its `synced` value and its end offset, or None if the record is invalid."""
    if offset + _RECORD.size > len(data):
        return None
    magic, length, checksum, index, term, synced = _RECORD.unpack_from(data, offset)
    end = offset + _RECORD.size + length
    if magic != _MAGIC or end > len(data):
        return None
    command = data[offset + _RECORD.size : end]
    if zlib.crc32(command, zlib.crc32(_COVERED.pack(length, index, term, synced))) != checksum:
        return None
    return Entry(command, index, term), synced, end


def read_records(data: bytes, offset: int) -> tuple[list[Entry], list[int]]:
    """Read records from `offset` until the first invalid one. Return their entries and end offsets."""
    entries: list[Entry] = []
    ends: list[int] = []
    while (record := read_record(data, offset)) is not None:
        entry, _, offset = record
        entries.append(entry)
        ends.append(offset)
    return entries, ends


def infer_durable_length(data: bytes, bad: int) -> int:
    """Return how many bytes of `data` were once durable, judging by the valid records after offset `bad`."""
    proven = 0
    at = data.find(_MAGIC, bad + 1)
    while at != -1:
        if (record := read_record(data, at)) is not None:
            proven = max(proven, record[1])
        at = data.find(_MAGIC, at + 1)
    return proven
