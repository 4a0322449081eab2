"""Names the objects in a PostgreSQL WAL archive, and computes which points in time they can restore.

This module does no I/O. The objects are in the folder ``wal``, next to the backups of the backup schedule. Each name
starts with the object's `History`, which identifies one unbroken lineage of the database:

    HISTORY.wal.TIMELINE.START.END.UNTIL      a `Chunk`: a range of WAL
    HISTORY.fork.TIMELINE.PARENT.BEGIN.START  a `TimelineFork`: the start of a timeline
    HISTORY.base.TIMELINE.START.END.AT.NUMBER a `BaseBackupEntry`: describes a base backup
    NAME.damaged                              a `DamageMarker`: marks the object NAME as damaged

WAL positions are hexadecimal, and times are Unix milliseconds. Future versions must still be able to read these names.
"""

import hashlib
import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from runtime.databases.wal_positions import Timeline
from runtime.volumes.backups.naming_and_retention import BackupName

_NAME = re.compile(
    r"([0-9a-f]{6})-([0-9a-f]*)-([0-9]{1,20})-([0-9a-f]*)\.(wal|fork|base)((?:\.[0-9A-F]{1,16}){4,5})\.zst(\.sealed)?"
)
_DAMAGED = ".damaged"


class History(Struct, frozen=True, order=True):
    """One unbroken lineage of a database, in which the WAL at a given timeline and position never changes.

    Attributes:
        owner, line: the IDs of the schedule and of the data's lineage, as in backup names. A restore, a rollback and an
            undo each start a new lineage.
        system: the PostgreSQL system identifier, as in `Facts`.
        key: a fingerprint of the passphrase; "" if the objects are not encrypted.
    """

    owner: str
    line: str
    system: str
    key: str = ""

    @property
    def id(self) -> str:
        """The ID that is shown to users. It does not depend on the schedule or the passphrase."""
        return hashlib.sha256(f"{self.line} {self.system}".encode()).hexdigest()[:8]

    def name(self, kind: str, *fields: str) -> str:
        suffix = ".zst.sealed" if self.key else ".zst"
        return f"{self.owner}-{self.line}-{self.system}-{self.key}.{kind}.{'.'.join(fields)}{suffix}"


class Chunk(Struct, frozen=True, order=True):
    """An archived range of WAL: the bytes from position `start` to `end` of a timeline.

    Attributes:
        until_ms: the latest Unix time that this chunk can restore; 0 if unknown. The WAL up to `end` contains all
            commits up to that time, and at least one later commit.
    """

    history: History
    timeline: int
    start: int
    end: int
    until_ms: int = 0

    @property
    def name(self) -> str:
        return self.history.name("wal", *_format_hex_fields(self.timeline, self.start, self.end), str(self.until_ms))


class TimelineFork(Struct, frozen=True):
    """An archive object that records where a timeline branches off from its parent.

    `start` is the beginning of the timeline's first segment. From there on, the WAL is in this timeline's files.
    """

    history: History
    timeline: Timeline
    start: int

    @property
    def name(self) -> str:
        own = self.timeline
        return self.history.name("fork", *_format_hex_fields(own.number, own.parent, own.begin, self.start))


class BaseBackupEntry(Struct, frozen=True):
    """An archive object for a base backup, on top of which WAL can be replayed. It contains `BaseFacts`.

    Attributes:
        start: the start of the first WAL segment that a restore needs.
        end, at_ms: upper bounds: the backup has no WAL beyond this position, and no commit after this time.
        number: the backup's sequence number.
    """

    history: History
    timeline: int
    start: int
    end: int
    at_ms: int
    number: int

    @property
    def name(self) -> str:
        fields = *_format_hex_fields(self.timeline, self.start, self.end), str(self.at_ms), str(self.number)
        return self.history.name("base", *fields)


class BaseFacts(Struct, frozen=True, kw_only=True):
    """The details that a restore needs about the server that a base backup came from. See `DataFacts`."""

    major: int
    image: str
    directory: str
    preloaded: str
    segment_bytes: int
    cluster: str = ""
    node: str = ""
    size_bytes: int | None = None


Entry = Chunk | TimelineFork | BaseBackupEntry


class DamageMarker(Struct, frozen=True):
    """A marker for an archive entry that verification could not read.

    For a `BaseBackupEntry`, either the object itself or the base backup that it describes is unreadable. The entry
    stays in the target, and is used again once it is readable. A marker for a zero-length chunk represents a known gap.
    """

    entry: Entry

    @property
    def name(self) -> str:
        return self.entry.name + _DAMAGED


def _format_hex_fields(*numbers: int) -> list[str]:
    return [f"{number:08X}" for number in numbers]


def parse_entry(name: str) -> Entry | None:
    """Parse an object name into an archive entry; None if the name does not belong to the archive."""
    if (match := _NAME.fullmatch(name)) is None:
        return None
    history, fields = History(*match.group(1, 2, 3, 4)), match[6][1:].split(".")
    timeline, first, second = (int(field, 16) for field in fields[:3])
    entry: Entry | None = None
    if match[5] == "fork":
        entry = TimelineFork(history, Timeline(timeline, first, second), int(fields[3], 16))
    elif all(map(str.isdecimal, fields[3:])) and len(fields) == (5 if match[5] == "base" else 4):
        entry = (BaseBackupEntry if match[5] == "base" else Chunk)(
            history, timeline, first, second, *map(int, fields[3:])
        )
    return entry if entry is not None and entry.name == name else None


def parse_damage_marker(name: str) -> DamageMarker | None:
    entry = parse_entry(name.removesuffix(_DAMAGED)) if name.endswith(_DAMAGED) else None
    return None if entry is None else DamageMarker(entry)


class RestoreChain(Struct, frozen=True):
    """A base backup and the gap-free WAL that follows it.

    Attributes:
        chunks: the WAL chunks in replay order, each with the latest time that can be restored by replaying up to that
            chunk.
        until_ms: the latest time that the chain can restore; 0 if there is none yet.
        end: the timeline and the position at which the WAL ends.
    """

    base: BaseBackupEntry
    backup: str
    chunks: list[tuple[Chunk, int]]
    until_ms: int
    end: tuple[int, int]

    @property
    def restorable_range_s(self) -> tuple[int, int]:
        """The first and last Unix second that the chain can restore.

        Restoring to the last second includes all archived commits.
        """
        return math.ceil(self.base.at_ms / 1000), math.ceil(self.until_ms / 1000)

    def list_chunks_until(self, at_s: float) -> list[Chunk]:
        """Return the chunks that are needed to replay all commits up to the Unix time `at_s`."""
        enough = (i for i, (_, until_ms) in enumerate(self.chunks) if until_ms >= at_s * 1000)
        return [chunk for chunk, _ in self.chunks[: next(enough, len(self.chunks)) + 1]]


class WalGap(Struct, frozen=True, kw_only=True):
    """A place where a history's WAL is missing or damaged, although the archive has later WAL.

    Attributes:
        marker: the zero-length chunk at the start of the gap, for a `DamageMarker`.
        after_ms: the last time that can be restored before the gap; 0 if the history has no base backup.
        until_ms: the time of the next usable base backup or, if the gap `is_final`, of the last archived commit.
        is_final: whether no usable base backup follows, so that the history's newest commits cannot be restored.
        is_marked: whether a verification has already reported the gap.
    """

    marker: Chunk
    after_ms: int
    until_ms: int
    is_final: bool
    is_marked: bool = False

    def fails_verification(self, *, is_present: bool) -> bool:
        """Return whether the gap is new, or cuts off the newest commits of the current data (`is_present`)."""
        return (is_present and self.is_final) or (bool(self.after_ms) and not self.is_marked)

    def describe(self) -> str:
        if not self.after_ms:
            return "no base backup belongs to its WAL"
        missing, until = f"WAL is missing after {format_utc(self.after_ms / 1000)}", format_utc(self.until_ms / 1000)
        if not self.is_final:
            return f"{missing}, so no time from then until {until} can be restored"
        return (
            f"{missing}, so the later commits{f' (until {until})' * (self.until_ms > self.after_ms)} cannot be restored"
        )


class Catalog:
    """An in-memory index of the objects in a WAL archive and of its schedule's backups.

    Attributes:
        damaged: the entries that have a `DamageMarker`. No restore chain uses them, and a membership test on the
            catalog is false for them.
    """

    def __init__(self, entries: Iterable[Entry], backups: Iterable[BackupName], damaged: Iterable[Entry] = ()) -> None:
        self.damaged = set(damaged)
        self._backups: dict[tuple[str, str, int], str] = {}
        self._entries: dict[History, dict[Entry, None]] = defaultdict(dict)
        self.add_backups(backups)
        for entry in entries:
            if entry not in self.damaged:
                self.add(entry)

    def add_backups(self, backups: Iterable[BackupName]) -> None:
        self._backups |= {(each.owner, each.line, each.number): each.text for each in backups if not each.dump}

    def find_backup(self, base: BaseBackupEntry) -> str | None:
        """Return the name of the backup that `base` describes; None if the backup no longer exists."""
        return self._backups.get((base.history.owner, base.history.line, base.number))

    def merge_newer_entries(self, entries: Iterable[Entry], source: Catalog) -> None:
        """Add `entries` that were written to `source` after this catalog was listed, with their backups."""
        for entry in entries:
            self.add(entry)
            self.damaged.discard(entry)
            if isinstance(entry, BaseBackupEntry) and (backup := source.find_backup(entry)):
                self._backups[entry.history.owner, entry.history.line, entry.number] = backup

    def add(self, entry: Entry) -> None:
        self._entries[entry.history][entry] = None

    def discard(self, entry: Entry) -> None:
        self._entries[entry.history].pop(entry, None)

    def __contains__(self, entry: Entry) -> bool:
        return entry in self._entries.get(entry.history, ())

    @property
    def histories(self) -> list[History]:
        return sorted(self._entries)

    def list_entries(self, history: History) -> list[Entry]:
        return list(self._entries.get(history, ()))

    def map_bases_to_backups(self, history: History) -> dict[BaseBackupEntry, str]:
        """Map each base whose backup still exists to the name of that backup, oldest first."""
        bases = sorted(
            (each for each in self.list_entries(history) if isinstance(each, BaseBackupEntry)), key=lambda b: b.number
        )
        names = {base: self.find_backup(base) for base in bases}
        return {base: name for base, name in names.items() if name is not None}

    def map_timeline_ends(self, history: History) -> dict[int, int]:
        """Return the position up to which each timeline is archived."""
        chunks = sorted(each for each in self.list_entries(history) if isinstance(each, Chunk))
        ends: dict[int, int] = {}
        for chunk in chunks:
            ends[chunk.timeline] = max(chunk.end, ends.get(chunk.timeline, 0))
        return ends

    def list_timeline_ancestry(self, history: History, timeline: int) -> list[Timeline]:
        """Return `timeline` and its ancestors, oldest first, omitting the root timeline, which has no fork."""
        forks = {
            each.timeline.number: each.timeline for each in self.list_entries(history) if isinstance(each, TimelineFork)
        }
        found: list[Timeline] = []
        while (fork := forks.pop(timeline, None)) is not None:
            found, timeline = [fork, *found], fork.parent
        return found

    def _iterate_chains(
        self, history: History, bases: Iterable[BaseBackupEntry], *, skips: bool
    ) -> Iterator[RestoreChain]:
        entries, names = self.list_entries(history), self.map_bases_to_backups(history)
        chunks: dict[int, list[Chunk]] = defaultdict(list)
        for chunk in sorted(each for each in entries if isinstance(each, Chunk)):
            chunks[chunk.timeline].append(chunk)
        forks = sorted(
            (each for each in entries if isinstance(each, TimelineFork)), key=lambda fork: fork.timeline.number
        )
        children = {fork.timeline.parent: fork for fork in forks if fork.timeline.parent < fork.timeline.number}
        covered_ms = 0
        for base in bases:
            if not (skips and base.at_ms <= covered_ms) and (
                chain := _build_chain(base, names[base], chunks, children)
            ):
                covered_ms = chain.until_ms
                yield chain

    def list_chains(self, history: History) -> list[RestoreChain]:
        """Return one chain for each gap-free period of the history, oldest first."""
        return list(self._iterate_chains(history, self.map_bases_to_backups(history), skips=True))

    def list_gaps(self, history: History) -> list[WalGap]:
        """Return the gaps in the history's WAL, oldest first. The loss of its very last chunks leaves no trace."""
        marked = [each for each in self.damaged if isinstance(each, Chunk) and each.history == history]
        chunks = [*(each for each in self.list_entries(history) if isinstance(each, Chunk)), *marked]
        if not chunks:
            return []
        last, last_ms = max((each.timeline, each.end) for each in chunks), max(each.until_ms for each in chunks)
        if not (chains := self.list_chains(history)):
            return [WalGap(marker=Chunk(history, *last, last[1]), after_ms=0, until_ms=last_ms, is_final=True)]
        gaps = []
        # Several base backups can depend on the same missing chunk.
        ends = sorted({each.end for each in chains})
        for timeline, position in (each for each in ends if each < last):
            cut = [each for each in chains if each.end == (timeline, position)]
            later_ms = [each.base.at_ms for each in chains if each.end > (timeline, position)]
            gaps.append(
                WalGap(
                    marker=Chunk(history, timeline, position, position),
                    after_ms=max(each.until_ms for each in cut) or cut[0].base.at_ms,
                    until_ms=min(later_ms, default=last_ms),
                    is_final=not later_ms,
                    is_marked=any(each.timeline == timeline and each.start <= position <= each.end for each in marked),
                )
            )
        return gaps

    def iterate_chains_to(self, history: History, at_s: float | None) -> Iterator[RestoreChain]:
        """Yield every chain that can restore the Unix time `at_s`, newest base backup first.

        If `at_s` is None, yield every chain that can restore some point in time.
        """
        bases = [
            base for base in reversed(self.map_bases_to_backups(history)) if at_s is None or base.at_ms <= at_s * 1000
        ]
        chains = self._iterate_chains(history, bases, skips=False)
        return (chain for chain in chains if chain.until_ms and (at_s is None or at_s <= chain.restorable_range_s[1]))

    def find_chain(self, history: History, at_s: float) -> RestoreChain | None:
        """Return the chain with the newest base backup that can restore the Unix time `at_s`, or None."""
        return next(self.iterate_chains_to(history, at_s), None)

    def _make_retention_predicate(self, history: History, *, is_present: bool) -> Callable[[Entry], bool]:
        # Keep the WAL of a base that is marked as damaged, because its backup may be repaired.
        entries = (*self.list_entries(history), *(each for each in list(self.damaged) if each.history == history))
        bases = {each for each in entries if isinstance(each, BaseBackupEntry) and self.find_backup(each)}
        first = min((base.start for base in bases), default=0 if is_present else math.inf)

        def is_needed(entry: Entry) -> bool:
            if isinstance(entry, BaseBackupEntry):
                return self.find_backup(entry) is not None
            # A gap marker is a zero-length chunk, and may lie exactly at the start of a base.
            return max(entry.end, entry.start + 1) > first if isinstance(entry, Chunk) else first < math.inf

        return is_needed

    def list_lost_entries(self, present: History, known: Iterable[Entry]) -> list[Entry]:
        """Return the entries in `known` that a backup still needs, but that are missing or damaged."""
        is_needed = self._make_retention_predicate(present, is_present=True)
        return [entry for entry in known if entry not in self and is_needed(entry)]

    def list_expired(self, present: History) -> list[Entry | DamageMarker]:
        """Return this schedule's objects that no backup needs any more.

        Objects that belong to other schedules never expire.
        """
        expired: list[Entry | DamageMarker] = []
        damaged = list(self.damaged)
        for history in sorted({*self.histories, *(each.history for each in damaged)}):
            if history.owner == present.owner:
                is_needed = self._make_retention_predicate(history, is_present=history == present)
                expired += [entry for entry in self.list_entries(history) if not is_needed(entry)]
                for entry in (each for each in damaged if each.history == history and not is_needed(each)):
                    expired += [entry, DamageMarker(entry)]
        return expired


def _build_chain(
    base: BaseBackupEntry, backup: str, chunks: Mapping[int, list[Chunk]], children: Mapping[int, TimelineFork]
) -> RestoreChain | None:
    """Build the chain that starts at `base`, by following its WAL across timeline forks.

    Returns None if the base backup contains WAL that a failover has abandoned.
    """
    timeline, position, taken, until_ms = base.timeline, base.start, [], 0
    if timeline in children and children[timeline].timeline.begin < base.end:
        return None
    while True:
        fork = children.get(timeline)
        limit = math.inf if fork is None else fork.start
        for chunk in chunks.get(timeline, ()):
            if chunk.start > position or position >= limit:
                break
            if chunk.end > position:
                # Beyond the fork, the failed primary may have archived commits that were never acknowledged.
                position, until_ms = chunk.end, max(until_ms, chunk.until_ms if chunk.end <= limit else 0)
                taken.append((chunk, until_ms))
        if fork is None or position < limit:
            return RestoreChain(base, backup, taken, until_ms if until_ms >= base.at_ms else 0, (timeline, position))
        timeline, position = fork.timeline.number, fork.start
