"""Migrates the single-file Raft log of earlier versions to the segmented format.

File `journal`: `magic (8) | generation (8) | crc32 (4)`, then records (log_record.py). Its mark is `journal.mark`:
`generation (8) | durable length (8) | crc32 (4)`.
"""

import struct
import zlib
from pathlib import Path

import structlog

from consensus.atomic_files import sync_directory
from consensus.raft.log_record import Entry, infer_durable_length, read_records

from .errors import StorageDamaged
from .journal_segments import create_segmented_log

_log = structlog.get_logger()
_HEADER = struct.Struct("<8sQI")
_MARK = struct.Struct("<QQI")
_MAGIC = b"HMJRNAL1"


def convert_one_file_journal(data_dir: Path, segments: Path, segment_bytes: int) -> None:
    """Convert the single-file log in `data_dir`, if any, into the directory `segments`, dropping a torn tail.

    Crash-safe: the folder appears once it is complete, and the file is removed after that.

    Raises:
        StorageDamaged: the file is damaged in a part that was durable.
    """
    path = data_dir / "journal"
    if not path.exists():
        return
    if not segments.exists():
        entries = _read_journal_entries(path)
        create_segmented_log(segments, entries, segment_bytes)
        _log.info("journal_converted", path=str(path), entries=len(entries))
    path.unlink()
    _mark_path(path).unlink(missing_ok=True)
    sync_directory(data_dir)


def _read_journal_entries(path: Path) -> list[Entry]:
    data = path.read_bytes()
    generation = _read_header_generation(path, data)
    entries, ends = read_records(data, _HEADER.size)
    end = ends[-1] if ends else _HEADER.size
    for expected, entry in enumerate(entries, entries[0].index if entries else 0):
        if entry.index != expected:
            raise StorageDamaged(path, f"it has entry {entry.index} in the place of {expected}")
    if end < max(_read_durable_length(path, generation), infer_durable_length(data, end)):
        raise StorageDamaged(path, f"the record at byte {end} is damaged, although it was durable")
    if not entries:
        raise StorageDamaged(path, "it has no complete record")
    if end < len(data):
        _log.warning("journal_tail_cut", path=str(path), at_bytes=end, cut_bytes=len(data) - end)
    return entries


def _read_header_generation(path: Path, data: bytes) -> int:
    if len(data) < _HEADER.size:
        raise StorageDamaged(path, f"the file is truncated ({len(data)} bytes)")
    magic, generation, checksum = _HEADER.unpack_from(data)
    if magic != _MAGIC or zlib.crc32(struct.pack("<Q", generation)) != checksum:
        raise StorageDamaged(path, "its header is damaged")
    return int(generation)


def _mark_path(path: Path) -> Path:
    return path.with_name(path.name + ".mark")


def _read_durable_length(path: Path, generation: int) -> int:
    try:
        data = _mark_path(path).read_bytes()
    except FileNotFoundError:
        return 0
    if len(data) != _MARK.size or zlib.crc32(data[:16]) != _MARK.unpack(data)[2]:
        return 0
    marked_generation, length, _ = _MARK.unpack(data)
    return int(length) if marked_generation == generation else 0
