"""The on-disk Raft log: a directory of segment files of bounded size.

A record never spans two segments. A segment is synced before the next one is created, so only the last one can have a
torn tail, which is truncated. Corruption anywhere else is an error. Segments are removed in an order that leaves no gap
in the log after a crash.

Use `create_segmented_log` and `open_segmented_log`. All methods block, and only one thread may call them at a time.
"""

import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

import structlog

from consensus.atomic_files import sync_directory
from consensus.raft.durable_length_file import DurableLengthWriter, read_durable_length
from consensus.raft.log_record import Entry, encode_record

from .errors import StorageDamaged
from .segment import (
    HEADER_BYTES,
    Segment,
    create_segment,
    list_segment_numbers,
    read_complete_segment,
    read_header,
    read_last_segment,
    segment_path,
    truncate_segment,
)

_log = structlog.get_logger()
SEGMENT_BYTES = 8 * 1024 * 1024


class JournalSegments:
    """An open on-disk log. Tracks the record offsets, and how much of the last segment is durable.

    The `keep_newest` callback durably stores the last segment's number outside this directory, so that a missing
    segment can be detected. `newest` is the currently stored number.

    A call that raised `OSError` can be retried.
    """

    def __init__(self, folder: Path, segments: list[Segment], segment_bytes: int, newest: int = 0) -> None:
        self._folder = folder
        self._segments = segments
        self._segment_bytes = segment_bytes
        self._synced = segments[-1].length
        self._descriptor = os.open(segment_path(folder, segments[-1].number), os.O_RDWR)
        self._mark = DurableLengthWriter(folder)
        self._newest = newest
        self.keep_newest: Callable[[int], None] = lambda number: None
        self.syncs = 0

    @property
    def count(self) -> int:
        """The number of segments."""
        return len(self._segments)

    @property
    def last_index(self) -> int:
        return self._segments[-1].last_index

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries. They are durable only after `sync`."""
        # Skip entries that an earlier, failed call already wrote.
        rest = list(entries[max(0, self.last_index + 1 - entries[0].index) :])
        while rest:
            if not (records := self._encode_fitting_records(rest)):
                self._start_next_segment()
                continue
            self._write_records(records)
            del rest[: len(records)]

    def _encode_fitting_records(self, entries: Sequence[Entry]) -> list[bytes]:
        """Encode as many leading entries as fit in the last segment. An empty segment accepts any entry."""
        length, records = self._segments[-1].length, list[bytes]()
        for entry in entries:
            record = encode_record(entry, self._synced)
            if length + len(record) > self._segment_bytes and length > HEADER_BYTES:
                break
            length += len(record)
            records.append(record)
        return records

    def _write_records(self, records: list[bytes]) -> None:
        tail, data, written = self._segments[-1], memoryview(b"".join(records)), 0
        while written < len(data):
            written += os.pwrite(self._descriptor, data[written:], tail.length + written)
        for record in records:
            tail.ends.append(tail.length + len(record))

    def _start_next_segment(self) -> None:
        tail = self._segments[-1]
        truncate_segment(self._descriptor, tail.length)
        following = create_segment(self._folder, tail.number + 1, [], first_index=tail.last_index + 1, restarts=False)
        self._open_last_segment([*self._segments, following], HEADER_BYTES)

    def _open_last_segment(self, segments: list[Segment], synced: int) -> None:
        """Adopt `segments` as the log, and open the last one for writing."""
        descriptor = os.open(segment_path(self._folder, segments[-1].number), os.O_RDWR)
        os.close(self._descriptor)
        self._descriptor, self._segments, self._synced = descriptor, segments, synced
        self._sync_durable_length()

    def sync(self) -> None:
        """Make all appended entries durable."""
        self._persist_last_segment_number(self._segments[-1].number)
        if self._synced != self._segments[-1].length:
            os.fdatasync(self._descriptor)
            self._synced = self._segments[-1].length
            self._mark.write(self._segments[-1].number, self._synced)
            self.syncs += 1

    def sync_after_open(self) -> None:
        """Sync the last segment after opening, as a killed process may have left records in the page cache only."""
        os.fdatasync(self._descriptor)
        self._mark.write(self._segments[-1].number, self._synced)

    def truncate(self, last_index: int) -> None:
        """Durably remove the entries after `last_index`, so that a crash cannot resurrect them after later appends."""
        kept = [segment for segment in self._segments if segment.first_index <= last_index]
        tail = kept[-1]
        length = tail.length_up_to(last_index)
        # First lower the recorded lengths. Otherwise the shorter log would look damaged after a crash.
        self._persist_last_segment_number(tail.number)
        self._mark.write(tail.number, min(length, self._synced) if len(kept) == self.count else length)
        self._mark.sync()
        self._remove([segment.number for segment in reversed(self._segments[len(kept) :])])
        if len(kept) < self.count:
            self._open_last_segment(kept, length)
        truncate_segment(self._descriptor, length)
        del tail.ends[last_index + 1 - tail.first_index :]
        self._synced = length

    def drop(self, first_index: int) -> None:
        """Remove the segments that only have entries before `first_index`."""
        while self.count > 1 and self._segments[1].first_index <= first_index:
            # Otherwise a crash could leave a last segment without any record, and no segment before it.
            self.sync()
            self._remove([self._segments[0].number])
            del self._segments[0]

    def restart(self, base: Entry, following: Sequence[Entry] = ()) -> None:
        """Atomically and durably replace the whole log with the entry `base` and the entries in `following`."""
        number, replaced = self._segments[-1].number + 1, [segment.number for segment in self._segments]
        fresh = create_segment(self._folder, number, [base, *following], first_index=base.index, restarts=True)
        self._open_last_segment([fresh], fresh.length)
        self._remove(replaced)

    def close(self) -> None:
        os.close(self._descriptor)
        self._mark.close()

    def _remove(self, numbers: Sequence[int]) -> None:
        for number in numbers:
            segment_path(self._folder, number).unlink(missing_ok=True)
            # Sync after each removal: otherwise a power cut could leave a gap in the log.
            sync_directory(self._folder)

    def _persist_last_segment_number(self, number: int) -> None:
        if number != self._newest:
            self.keep_newest(number)
            self._newest = number

    def _sync_durable_length(self) -> None:
        self._mark.write(self._segments[-1].number, self._synced)
        self._mark.sync()


def create_segmented_log(folder: Path, entries: Sequence[Entry], segment_bytes: int = SEGMENT_BYTES) -> None:
    """Create a new log in a temporary directory, then durably replace `folder` with it."""
    fresh = folder.with_name(folder.name + ".new")
    shutil.rmtree(fresh, ignore_errors=True)
    fresh.mkdir()
    first = create_segment(fresh, 1, entries[:1], first_index=entries[0].index, restarts=True)
    log = JournalSegments(fresh, [first], segment_bytes)
    try:
        log.append(entries)
        log.sync()
        log._sync_durable_length()
    finally:
        log.close()
    sync_directory(fresh)
    shutil.rmtree(folder, ignore_errors=True)
    os.rename(fresh, folder)
    sync_directory(folder.parent)


def open_segmented_log(
    folder: Path, segment_bytes: int = SEGMENT_BYTES, newest: int = 0
) -> tuple[JournalSegments, list[Entry]]:
    """Open a log and read its entries. A torn tail is truncated with a warning.

    `newest` is the stored number of the last segment, or 0 if none is known. The log must have that segment or a later
    one.

    Raises:
        StorageDamaged: a segment is missing, or damaged in a part that was durable.
    """
    marked_number, marked_length = read_durable_length(folder)
    numbers, replaced = _list_current_and_stale_segments(folder, max(marked_number, newest))
    segments, entries = list[Segment](), list[Entry]()
    for number in numbers[:-1]:
        segment, in_segment = read_complete_segment(folder, number)
        _append_contiguous_segment(folder, segments, segment)
        entries += in_segment
    last = numbers[-1]
    segment, in_segment, file_length = read_last_segment(folder, last, marked_length if last == marked_number else 0)
    _append_contiguous_segment(folder, segments, segment)
    entries += in_segment
    if not entries:
        raise StorageDamaged(segment_path(folder, last), "it has no complete record", folder.parent)
    log = JournalSegments(folder, segments, segment_bytes, newest)
    try:
        if segment.length < file_length:
            cut_bytes = file_length - segment.length
            _log.warning(
                "journal_tail_cut", path=str(segment_path(folder, last)), at_bytes=segment.length, cut_bytes=cut_bytes
            )
            truncate_segment(log._descriptor, segment.length)
        log.sync_after_open()
        log._remove(replaced)
    except BaseException:
        log.close()
        raise
    return log, entries


def _list_current_and_stale_segments(folder: Path, marked: int) -> tuple[list[int], list[int]]:
    """Return the numbers of the current segments, and of leftover segments that `restart` superseded.

    Raises:
        StorageDamaged: a segment is missing.
    """
    present = list_segment_numbers(folder)
    if not present:
        what = "the log is missing" if not folder.is_dir() else "all segments of the log are missing"
        raise StorageDamaged(folder, what, folder.parent)
    if marked > present[-1]:
        raise StorageDamaged(segment_path(folder, marked), "the last segment of the log is missing", folder.parent)
    begin = len(present) - 1
    while not read_header(folder, present[begin]).restarts and begin > 0:
        begin -= 1
        if present[begin] + 1 != present[begin + 1]:
            missing = segment_path(folder, present[begin] + 1)
            raise StorageDamaged(missing, "a segment in the middle of the log is missing", folder.parent)
    return present[begin:], present[:begin]


def _append_contiguous_segment(folder: Path, segments: list[Segment], segment: Segment) -> None:
    if segments and segment.first_index != segments[-1].last_index + 1:
        what = f"it ends at entry {segments[-1].last_index}, and the next segment begins at {segment.first_index}"
        raise StorageDamaged(segment_path(folder, segments[-1].number), what, folder.parent)
    segments.append(segment)
