"""Summarizes a database's WAL archive for an inventory, and finds what the archive has lost since. Does no I/O.

A week of WAL has thousands of objects, so an inventory has only the ranges of positions that they cover. The database's
node deletes expired WAL without writing an inventory. WAL is therefore required only from the oldest base backup that
is still in use.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

from runtime.backups.repository.inventories import ListedWal
from runtime.databases.wal_catalog import BaseBackupEntry, Chunk, Entry, History, TimelineFork, parse_entry
from runtime.databases.wal_positions import format_position
from runtime.volumes.backups.naming_and_retention import BackupName


def summarize_wal(stack: str, volume: str, names: Iterable[str]) -> list[ListedWal]:
    """Return a summary of each history among the object names of a volume's archive."""
    histories: dict[History, list[Entry]] = defaultdict(list)
    for name in sorted(names):
        if (entry := parse_entry(name)) is not None:
            histories[entry.history].append(entry)
    return [
        ListedWal(
            stack=stack,
            volume=volume,
            history=history,
            ranges=_merge_ranges(each for each in entries if isinstance(each, Chunk)),
            until_ms=max((each.until_ms for each in entries if isinstance(each, Chunk)), default=0),
            bases=tuple(each.name for each in entries if isinstance(each, BaseBackupEntry)),
            forks=tuple(each.name for each in entries if isinstance(each, TimelineFork)),
        )
        for history, entries in histories.items()
    ]


def _merge_ranges(chunks: Iterable[Chunk]) -> tuple[tuple[int, int, int], ...]:
    ranges: list[tuple[int, int, int]] = []
    for timeline, start, end in sorted((each.timeline, each.start, each.end) for each in chunks):
        if ranges and ranges[-1][0] == timeline and start <= ranges[-1][2]:
            ranges[-1] = timeline, ranges[-1][1], max(end, ranges[-1][2])
        else:
            ranges.append((timeline, start, end))
    return tuple(ranges)


def describe_lost_wal(listed: ListedWal, archive: Sequence[ListedWal], backups: Collection[BackupName]) -> str:
    """Return the first part of `listed` that is still needed, but is not in the volume's `archive`; or "".

    `backups` are the volume's recovery points that serve as base backups.
    """
    history = listed.history
    found = next((each for each in archive if each.history == history), ListedWal(stack="", volume="", history=history))
    numbers = {each.number for each in backups if (each.owner, each.line) == (history.owner, history.line)}
    entries = (each for each in map(parse_entry, listed.bases) if isinstance(each, BaseBackupEntry))
    if not (bases := [each for each in entries if each.number in numbers]):
        # The first base backup entry follows its recovery point. Until then, none of the WAL can expire.
        is_starting = numbers and not listed.bases and not any(each.bases for each in archive)
        return _describe_missing_range(listed, found, 0) if is_starting else ""
    names = (*(each.name for each in bases), *listed.forks)
    if name := next((each for each in names if each not in (*found.bases, *found.forks)), ""):
        return f"the object {name}"
    return _describe_missing_range(listed, found, min(each.start for each in bases))


def _describe_missing_range(listed: ListedWal, found: ListedWal, first: int) -> str:
    for timeline, start, end in listed.ranges:
        position = max(start, first)
        for own, own_start, own_end in found.ranges:
            if own == timeline and own_start <= position:
                position = max(position, own_end)
        if position < end:
            return f"the WAL from position {format_position(position)} of timeline {timeline}"
    return ""


def has_later_base_backup(listed: ListedWal, archive: Iterable[ListedWal]) -> bool:
    """Return whether the volume's `archive` has a base backup entry that is newer than all those of `listed`."""

    def find_newest(names: Iterable[str]) -> int:
        return max((each.number for each in map(parse_entry, names) if isinstance(each, BaseBackupEntry)), default=-1)

    return find_newest(name for each in archive for name in each.bases) > find_newest(listed.bases)
