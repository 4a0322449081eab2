"""The in-memory Raft log (PySyncObj calls it the journal), with a queue of pending disk writes.

A change takes effect in memory immediately and is queued for the disk. One flush at a time takes the whole queue, and
writes and syncs it in a worker thread. So one fdatasync covers all changes made during the previous one. A flush also
writes the term and the vote, before the entries.
"""

from collections.abc import Callable, Sequence
from typing import overload

import msgspec

from consensus.raft.log_record import Entry
from consensus.raft.vote_file import TermAndVote

from .journal_segments import JournalSegments


class _AppendEntries(msgspec.Struct):
    entries: list[Entry]


class _TruncateLogTail(msgspec.Struct, frozen=True):
    last_index: int


class _DropLogPrefix(msgspec.Struct, frozen=True):
    first_index: int


class _ResetLog(msgspec.Struct, frozen=True):
    base: Entry


_Change = _AppendEntries | _TruncateLogTail | _DropLogPrefix | _ResetLog
_SMALL_ENTRIES = 4


class FlushBatch:
    """A batch of log changes that are written and synced together. `run` blocks, and can be retried."""

    def __init__(
        self,
        segments: JournalSegments,
        changes: list[_Change],
        keep_votes: Callable[[TermAndVote], None],
        votes: TermAndVote | None,
        revision: int,
    ) -> None:
        self._segments = segments
        self._changes = changes
        self._keep_votes = keep_votes
        self._votes = votes
        self.revision = revision

    @property
    def is_small(self) -> bool:
        """Whether the flush only appends a few entries, and so takes about as long as one sync."""
        if self._votes is not None or len(self._changes) != 1:
            return False
        change = self._changes[0]
        return isinstance(change, _AppendEntries) and len(change.entries) <= _SMALL_ENTRIES

    def run(self) -> None:
        """Write and sync the changes. On `OSError`, unwritten changes are kept for a retry."""
        if self._votes is not None:
            self._keep_votes(self._votes)
            self._votes = None
        while self._changes:
            match self._changes[0]:
                case _AppendEntries(entries):
                    self._segments.append(entries)
                case _TruncateLogTail(last_index):
                    self._segments.truncate(last_index)
                case _DropLogPrefix(first_index):
                    self._segments.drop(first_index)
                case _ResetLog(base):
                    self._segments.restart(base)
            del self._changes[0]
        self._segments.sync()


class Journal:
    """The Raft log. Implements the interface of `pysyncobj.journal.Journal` on top of `JournalSegments`.

    `keep_votes` writes the term and vote, and blocks until they are durable. The disk may hold older entries than
    memory does, because only whole segments are deleted.

    The `added` callback receives each new entry, and the `cut` callback receives the last index after each truncation.
    They keep the voter set in sync with the log.
    """

    def __init__(
        self,
        segments: JournalSegments,
        entries: Sequence[Entry],
        votes: TermAndVote,
        keep_votes: Callable[[TermAndVote], None],
    ) -> None:
        self._segments = segments
        self._entries = list(entries)
        self._votes = votes
        self._keep_votes = keep_votes
        self._changes: list[_Change] = []
        self._votes_dirty = False
        self._flushing_index = 0
        self._bytes = sum(len(entry.command) for entry in entries)
        self.durable_index = self._entries[-1].index
        self.revision = 0
        self.durable_revision = 0
        self.added: Callable[[Entry], None] = lambda entry: None
        self.cut: Callable[[int], None] = lambda last_index: None

    # The interface that PySyncObj calls.

    def add(self, command: bytes, idx: int, term: int) -> None:
        entry = Entry(command, idx, term)
        self._entries.append(entry)
        self._bytes += len(command)
        if self._changes and isinstance(last := self._changes[-1], _AppendEntries):
            last.entries.append(entry)
            self.revision += 1
        else:
            self._queue_change(_AppendEntries([entry]))
        self.added(entry)

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Drop the entry at position `entryFrom` and all after it."""
        if entryFrom >= len(self._entries):
            return
        self._bytes -= sum(len(entry.command) for entry in self._entries[entryFrom:])
        del self._entries[entryFrom:]
        last_index = self._entries[-1].index
        self.durable_index = min(self.durable_index, last_index)
        self._flushing_index = min(self._flushing_index, last_index)
        self._queue_change(_TruncateLogTail(last_index))
        self.cut(last_index)

    def deleteEntriesTo(self, entryTo: int) -> None:
        """Drop the entries before position `entryTo`."""
        if entryTo <= 0:
            return
        self._bytes -= sum(len(entry.command) for entry in self._entries[:entryTo])
        del self._entries[:entryTo]
        self._queue_change(_DropLogPrefix(self._entries[0].index))

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...
    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        return self._entries[item]

    def __len__(self) -> int:
        return len(self._entries)

    def getCurrentTerm(self) -> int:
        return self._votes.term

    def getVotedForNodeId(self) -> str | None:
        return self._votes.voted_for

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        self._votes = TermAndVote(term, votedForNodeId)
        self._votes_dirty = True
        self.revision += 1

    def getRaftCommitIndex(self) -> int:
        """Return the first entry's index. `Core` sets the real commit index at startup, from the commit mark."""
        return self._entries[0].index

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        """Do nothing; see `getRaftCommitIndex`."""

    # Extensions to the stock journal's interface.

    def reset(self, base: Entry) -> None:
        """Replace all entries by `base`, the last entry of an installed snapshot."""
        self._entries = [base]
        self._bytes = len(base.command)
        self.durable_index = self._flushing_index = 0
        self._queue_change(_ResetLog(base))
        self.cut(0)

    def rewrite(self, entries: Sequence[Entry]) -> None:
        """Atomically replace all entries on disk.

        Blocks. Use only on a stopped node, and close the journal afterwards.
        """
        self._segments.restart(entries[0], entries[1:])
        self._segments.sync()

    @property
    def first(self) -> Entry:
        return self._entries[0]

    @property
    def last(self) -> Entry:
        return self._entries[-1]

    @property
    def size_bytes(self) -> int:
        """The total length of the commands in memory."""
        return self._bytes

    @property
    def segment_count(self) -> int:
        """The number of segments on disk."""
        return self._segments.count

    def entry_at(self, index: int) -> Entry:
        """Return the entry at this log index. `has_index(index)` must be true."""
        return self._entries[index - self._entries[0].index]

    def read_entries(self, index: int, count: int, enough_bytes: int) -> list[Entry]:
        """Return up to `count` entries starting at `index`, stopping once their size reaches `enough_bytes`.

        `index` must not be before the first entry.
        """
        start = index - self._entries[0].index
        entries = self._entries[start : start + count]
        for number, entry in enumerate(entries, 1):
            enough_bytes -= len(entry.command)
            if enough_bytes <= 0:
                return entries[:number]
        return entries

    def has_index(self, index: int) -> bool:
        return self._entries[0].index <= index <= self._entries[-1].index

    @property
    def has_unflushed_changes(self) -> bool:
        return self.revision != self.durable_revision

    def begin_flush(self) -> FlushBatch:
        """Move all queued changes into a `FlushBatch`. Run it and pass it to `mark_flushed` before starting another."""
        votes = self._votes if self._votes_dirty else None
        flush = FlushBatch(self._segments, self._changes, self._keep_votes, votes, self.revision)
        self._changes, self._votes_dirty = [], False
        self._flushing_index = self._entries[-1].index
        return flush

    def mark_flushed(self, flush: FlushBatch) -> None:
        """Record that the changes in `flush` are durable."""
        self.durable_revision = flush.revision
        self.durable_index = max(self.durable_index, self._flushing_index)

    def close(self) -> None:
        """Close the files. No flush may be in progress."""
        self._segments.close()

    def _queue_change(self, change: _Change) -> None:
        self._changes.append(change)
        self.revision += 1
