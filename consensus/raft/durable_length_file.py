"""A high-water mark file that records how much of the Raft log was durable after the last fdatasync.

The mark distinguishes corruption of durable data from a harmless torn write. It is written after every fdatasync, but
the mark file is itself synced only when the log is truncated, replaced or rolls over to a new segment. So corruption in
the last batch of entries is detected, unless a power failure lost the mark. A missing last segment is always detected.
The `votes` file detects a missing last segment too.
"""

import os
import struct
import zlib
from pathlib import Path

_MARK = struct.Struct("<QQI")
_BODY = struct.Struct("<QQ")
NAME = "mark"


class DurableLengthWriter:
    """Writer of the high-water mark file."""

    def __init__(self, folder: Path) -> None:
        self._descriptor = os.open(folder / NAME, os.O_RDWR | os.O_CREAT, 0o600)

    def write(self, number: int, length: int) -> None:
        """Record that the first `length` bytes of segment `number`, and all earlier segments, are durable."""
        body = _BODY.pack(number, length)
        os.pwrite(self._descriptor, body + struct.pack("<I", zlib.crc32(body)), 0)

    def sync(self) -> None:
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


def read_durable_length(folder: Path) -> tuple[int, int]:
    """Return the last segment's number and durable length, or zeros if the mark is missing or corrupt."""
    try:
        data = (folder / NAME).read_bytes()
    except FileNotFoundError:
        return 0, 0
    if len(data) != _MARK.size:
        return 0, 0
    number, length, checksum = _MARK.unpack(data)
    return (number, length) if zlib.crc32(data[: _BODY.size]) == checksum else (0, 0)
