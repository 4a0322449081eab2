"""Tests the restorable times of a WAL archive against generated histories with known commits."""

import math
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.databases.wal_catalog import BaseBackupEntry, Catalog, Chunk, History, TimelineFork, parse_entry
from runtime.databases.wal_positions import Timeline, floor_to_segment
from runtime.volumes.backups.naming_and_retention import make_backup_name, parse_backup_name

HISTORY = History("abcdef", "0123456789", "7300000000000000001")
SEGMENT = 4
"""Positions count commits here."""


def name_backup(number, history=HISTORY):
    about = {"owner": history.owner, "line": history.line, "compression": "zstd", "sealed": False}
    return parse_backup_name(make_backup_name("data", began_s=number, number=number, **about))


def make_catalog(entries, numbers):
    return Catalog([parse_entry(entry.name) for entry in entries], map(name_backup, numbers))


@dataclass
class Writer:
    """A server with its archiver. A commit is the second at which it was made, and no two have the same."""

    wal: list[int] = field(default_factory=list)
    timelines: list[Timeline] = field(default_factory=lambda: [Timeline(1)])
    sent: int = 0


class ArchiveHistory:
    """The objects that a series of steps leaves in a target. `contents` has the commits of each chunk and base."""

    def __init__(self, steps):
        self.now_s, self.writer, self.stale = 0, Writer(), None
        self.contents, self.numbers = {}, []
        for step, amount in steps:
            getattr(self, step)(amount)
        self.send()

    def commit(self, amount, writer=None):
        for _ in range(amount):
            self.now_s += 1
            (writer or self.writer).wal.append(self.now_s)

    def send(self, amount=3, writer=None):
        writer, until_ms = writer or self.writer, self.now_s * 1000
        self.commit(1, writer)
        starts = {each.number: floor_to_segment(each.begin, SEGMENT) for each in writer.timelines}
        while writer.sent < len(writer.wal):
            timeline = max(number for number, start in starts.items() if start <= writer.sent)
            end = min(writer.sent + amount, len(writer.wal), starts.get(timeline + 1, math.inf))
            chunk = Chunk(HISTORY, timeline, writer.sent, end, until_ms if end == len(writer.wal) else 0)
            self.contents[chunk], writer.sent = writer.wal[writer.sent : end], end
        self.contents |= {TimelineFork(HISTORY, each, starts[each.number]): [] for each in writer.timelines[1:]}

    def back_up(self, _):
        wal, number = self.writer.wal, len(self.numbers) + 1
        start, timeline = floor_to_segment(len(wal), SEGMENT), self.writer.timelines[-1].number
        self.contents[BaseBackupEntry(HISTORY, timeline, start, len(wal), self.now_s * 1000, number)] = [*wal]
        self.numbers.append(number)

    def fail_over(self, amount):
        """The new writer lacks up to three commits, which were never acknowledged."""
        old = self.stale = self.writer
        last = old.timelines[-1]
        begin = max(last.begin, len(old.wal) - amount % 4)
        timelines = [*old.timelines, Timeline(last.number + 1, last.number, begin)]
        self.writer = Writer(old.wal[:begin], timelines, min(old.sent, floor_to_segment(begin, SEGMENT)))

    def send_stale(self, amount):
        if self.stale is not None:
            self.commit(amount, self.stale)
            self.send(amount, self.stale)

    def restore(self, chain, at_s):
        """Return the commits of a recovery, which prefers the files of later timelines."""
        wal, chunks = dict(enumerate(self.contents[chain.base])), chain.list_chunks_until(at_s)
        starts = {each.timeline.number: each.start for each in self.contents if isinstance(each, TimelineFork)}
        for chunk in chunks:
            limit = starts[chunk.timeline + 1] if chunk.timeline < chunks[-1].timeline else math.inf
            wal |= {at: commit for at, commit in enumerate(self.contents[chunk], chunk.start) if at < limit}
        assert sorted(wal) == list(range(len(wal))), "the WAL has a gap"
        assert all(commit <= at_s for commit in self.contents[chain.base]), "the base is too new"
        assert wal[len(wal) - 1] > at_s, "no later commit ends the recovery"
        return [wal[at] for at in sorted(wal) if wal[at] <= at_s]


def list_restorable_times(catalog):
    spans = (chain.restorable_range_s for chain in catalog.list_chains(HISTORY) if chain.until_ms)
    return {at_s for first, last in spans for at_s in range(first, last + 1)}


_STEPS = st.sampled_from(["commit", "commit", "send", "send", "back_up", "fail_over", "send_stale"])
pasts = st.lists(st.tuples(_STEPS, st.integers(1, 7)), min_size=5, max_size=25).map(
    lambda steps: ArchiveHistory([("commit", 1), *steps])
)


@pytest.mark.slow
@given(pasts, st.data())
def test_each_listed_time_is_restored_to_exactly_its_commits(past, data):
    chunks = [each for each in past.contents if isinstance(each, Chunk)]
    lost = data.draw(st.sets(st.sampled_from(chunks), max_size=2))
    numbers = [number for number in past.numbers if data.draw(st.integers(0, 3))]
    catalog = make_catalog(past.contents.keys() - lost, numbers)
    offered = list_restorable_times(catalog)
    for at_s in range(past.now_s + 2):
        chain = catalog.find_chain(HISTORY, at_s)
        assert (chain is not None) == (at_s in offered)
        if chain is not None:
            assert chain.base.number in numbers
            assert past.restore(chain, at_s) == [commit for commit in past.writer.wal if commit <= at_s]


@pytest.mark.slow
@given(pasts)
def test_a_complete_archive_covers_all_times_since_its_first_base_backup(past):
    bases = [
        base
        for base, wal in past.contents.items()
        if isinstance(base, BaseBackupEntry) and past.writer.wal[: len(wal)] == wal
    ]
    first_s = min((base.at_ms // 1000 for base in bases), default=past.now_s)
    catalog = make_catalog(past.contents, past.numbers)
    assert list_restorable_times(catalog) == set(range(first_s, past.now_s))
    assert not bases or not catalog.list_gaps(HISTORY)


@pytest.mark.slow
@given(pasts, st.data())
def test_expiry_keeps_the_full_time_range_of_a_retained_base_backup(past, data):
    numbers = [number for number in past.numbers if data.draw(st.booleans())]
    catalog = make_catalog(past.contents, numbers)
    expired = catalog.list_expired(HISTORY)
    after = make_catalog(past.contents.keys() - set(expired), numbers)
    for at_s in range(past.now_s + 1):
        assert after.find_chain(HISTORY, at_s) == catalog.find_chain(HISTORY, at_s)
    assert not after.list_expired(HISTORY)


def test_commits_that_only_a_lost_writer_has_archived_are_not_restored():
    past = ArchiveHistory([("commit", 1), ("back_up", 0), ("commit", 4), ("send", 7), ("fail_over", 2)])
    chain = make_catalog(past.contents, past.numbers).find_chain(HISTORY, 5)
    assert past.restore(chain, 5) == [1, 2, 3, 4]


def test_expired_objects_are_listed():
    earlier, foreign = History("abcdef", "9999999999", "1"), History("000000", HISTORY.line, HISTORY.system)
    gone = [Chunk(HISTORY, 1, 0, 4), BaseBackupEntry(HISTORY, 1, 0, 1, 1000, 1), Chunk(earlier, 1, 0, 9)]
    kept = [Chunk(HISTORY, 1, 4, 9, 5000), BaseBackupEntry(HISTORY, 1, 4, 5, 2000, 2), Chunk(foreign, 1, 0, 4)]
    assert set(make_catalog([*gone, *kept], [2]).list_expired(HISTORY)) == set(gone)


def test_wal_waits_for_the_first_base_backup():
    assert not make_catalog([Chunk(HISTORY, 1, 0, 4)], []).list_expired(HISTORY)


@pytest.mark.parametrize(
    ("entry", "name"),
    [
        (Chunk(HISTORY, 1, 16, 1 << 36, 1500), "-.wal.00000001.00000010.1000000000.1500.zst"),
        (TimelineFork(HISTORY, Timeline(2, 1, 17), 16), "-.fork.00000002.00000001.00000011.00000010.zst"),
        (BaseBackupEntry(HISTORY, 10, 16, 17, 1500, 12), "-.base.0000000A.00000010.00000011.1500.12.zst"),
    ],
)
def test_the_stored_names_stay_readable(entry, name):
    name = f"abcdef-0123456789-7300000000000000001{name}"
    assert (entry.name, parse_entry(name)) == (name, entry)
    for other in (f"{name}.tmp", name.replace(".0000000", ".", 1), name.replace(".zst", ".1A.zst"), f"{name}.sealed"):
        assert parse_entry(other) is None
