"""Atomic, crash-safe file replacement, with checksums that detect corruption.

A checksummed file has this layout: `magic (8) | length (8) | crc32 (4) | payload`. A file is replaced by writing a new
file, then fsync, rename, and fsync of the directory (as in Pillai et al., "All File Systems Are Not Created Equal",
OSDI 2014).
"""

import os
import struct
import time
import zlib
from collections.abc import Iterable, Sequence
from pathlib import Path

from consensus.atomic_files import sync_directory

from .errors import StorageDamaged

_SEAL = struct.Struct("<8sQI")
_PAUSE_MAX_S = 0.01


def replace_durably(path: Path, parts: Sequence[bytes]) -> None:
    """Replace `path` by the concatenated parts, atomically and durably."""
    fresh = path.with_name(path.name + ".new")
    try:
        with open(fresh, "wb") as file:
            for part in parts:
                file.write(part)
            file.flush()
            os.fsync(file.fileno())
    except OSError:
        # On a full disk, the partial file would take space that recovery needs.
        fresh.unlink(missing_ok=True)
        raise
    os.rename(fresh, path)
    sync_directory(path.parent)


def write_checksummed(path: Path, magic: bytes, parts: Sequence[bytes]) -> None:
    """Atomically replace `path` with the concatenated parts, preceded by a checksum header."""
    checksum = 0
    for part in parts:
        checksum = zlib.crc32(part, checksum)
    replace_durably(path, [_SEAL.pack(magic, sum(map(len, parts)), checksum), *parts])


def write_checksummed_chunks(path: Path, magic: bytes, pieces: Iterable[bytes]) -> int:
    """Atomically replace `path` with a checksummed file, streaming a payload that is too large for memory.

    Return the payload's length.

    Sleeps after each chunk for twice the time it took to produce, up to 10 ms. Producing chunks in a worker thread
    holds the GIL, and would otherwise slow the event loop down.
    """
    fresh = path.with_name(path.name + ".new")
    length = checksum = 0
    try:
        with open(fresh, "wb") as file:
            file.write(bytes(_SEAL.size))
            began_s = time.perf_counter()
            for piece in pieces:
                file.write(piece)
                length += len(piece)
                checksum = zlib.crc32(piece, checksum)
                time.sleep(min(_PAUSE_MAX_S, 2 * (time.perf_counter() - began_s)))
                began_s = time.perf_counter()
            file.seek(0)
            file.write(_SEAL.pack(magic, length, checksum))
            file.flush()
            os.fsync(file.fileno())
    except OSError, ValueError:
        fresh.unlink(missing_ok=True)
        raise
    os.rename(fresh, path)
    sync_directory(path.parent)
    return length


def rename_durably(source: Path, path: Path) -> None:
    """Rename `source` over `path`, atomically and durably."""
    with open(source, "rb") as file:
        os.fsync(file.fileno())
    os.rename(source, path)
    sync_directory(path.parent)


def read_checksummed(path: Path, magic: bytes) -> memoryview:
    """Read a checksummed file, verify its checksum, and return the payload.

    Raises:
        FileNotFoundError: the file is missing.
        StorageDamaged: the file is damaged.
    """
    return verify_checksummed(path, path.read_bytes(), magic)


def verify_checksummed(path: Path, data: bytes, magic: bytes) -> memoryview:
    """Verify the header of `data` and return its payload. Raises `StorageDamaged`, naming `path`."""
    if len(data) < _SEAL.size:
        raise StorageDamaged(path, f"the file is truncated ({len(data)} bytes)")
    magic_in_file, length, checksum = _SEAL.unpack_from(data)
    if magic_in_file != magic:
        raise StorageDamaged(path, f"it does not begin with {magic!r}")
    payload = memoryview(data)[_SEAL.size :]
    if len(payload) != length:
        raise StorageDamaged(path, f"it has {len(payload)} bytes of content instead of {length}")
    if zlib.crc32(payload) != checksum:
        raise StorageDamaged(path, "its checksum does not match its content")
    return payload
