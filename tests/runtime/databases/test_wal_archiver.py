"""Tests the WAL archiver with a fake server and a real directory."""

import random
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from runtime.databases import wal_archiver as archiver_module
from runtime.databases.server import WalClockReading
from runtime.databases.wal_archive import MAX_CHUNK_BYTES, WalArchive
from runtime.databases.wal_archiver import ArchiverDeps, WalArchiver
from runtime.databases.wal_catalog import BaseFacts, Chunk, parse_entry
from runtime.databases.wal_positions import Timeline, floor_to_segment, parse_segment_start
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.store import StoreError
from runtime.volumes.backups.naming_and_retention import make_backup_name

SEGMENT = 1024
OWNER, LINE, SYSTEM = "abcdef", "0123456789", "7300000000000000001"


def open_archive(root, passphrase=None):
    backups = SimpleNamespace(
        mark_owner=lambda schedule: OWNER,
        open_store=lambda spec, folder="": DirectoryStore(str(root), f"nightly/{folder}"),
        find_passphrase=lambda spec: passphrase,
    )
    return WalArchive(backups, SimpleNamespace(spec=None))


class FakeServer:
    """Its clock gains a second at each reading. `slot`: from where it keeps the WAL; None without a slot."""

    facts = SimpleNamespace(segment_bytes=SEGMENT, system=SYSTEM)

    def __init__(self):
        self.wal, self.timelines, self.slot = bytearray(), [Timeline(1)], None
        self.now_s, self.commits = 0.0, 0
        self._rng = random.Random(0)
        self.commit(SEGMENT + 100)

    def commit(self, size_bytes):
        self.wal += self._rng.randbytes(size_bytes)
        self.commits += 1

    async def commit_mark(self):
        self.commit(8)

    async def read_wal_clock(self):
        self.now_s += 1
        transactions = f"{self.commits}:{self.commits}:"
        return WalClockReading(
            at_s=self.now_s, transactions=transactions, flushed=len(self.wal), inserted=len(self.wal)
        )

    async def ensure_slot(self, name):
        self.slot = len(self.wal) if self.slot is None else self.slot
        return self.slot

    async def advance_slot(self, name, position):
        self.slot = max(self.slot, position)

    async def drop_slots(self, prefix):
        self.slot = None

    async def list_timelines(self):
        return [*self.timelines]

    async def read_file(self, path, start, size):
        name = path.removeprefix("pg_wal/")
        begin = parse_segment_start(name, SEGMENT)
        assert begin >= floor_to_segment(self.slot, SEGMENT), "the server has deleted that file"
        assert int(name[:8], 16) == max(each.number for each in self.timelines if each.begin < begin + SEGMENT)
        return bytes(self.wal[begin : begin + SEGMENT][start : start + size])


class Scenario:
    def __init__(self, root):
        self.root, self.server, self.archiver = root, FakeServer(), None
        self.gaps, self.orders, self.renewals, self.backups = [], 0, 0, []
        root.mkdir()

    @asynccontextmanager
    async def archiving(self, **more):
        async def order_base():
            self.orders += 1

        async def report_gap(gap):
            self.gaps.append(gap)

        async def renew_line():
            self.renewals += 1

        deps = ArchiverDeps(
            line=LINE,
            base_facts=BaseFacts(major=18, image="postgres:18", directory="", preloaded="", segment_bytes=SEGMENT),
            open_archive=lambda: open_archive(self.root),
            order_base=order_base,
            report_gap=report_gap,
            renew_line=renew_line,
            **more,
        )
        self.archiver = WalArchiver("nightly", self.server, deps)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.archiver.run)
            await self.archiver.flush()
            yield self.archiver
            nursery.cancel_scope.cancel()

    async def send(self, size_bytes):
        """Return a time at which a new commit was there, after an attempt to archive it."""
        self.server.commit(size_bytes)
        at_s = self.server.now_s + 1
        await self.archiver.flush()
        return at_s

    async def back_up(self):
        number, moment = len(self.backups) + 1, await self.server.read_wal_clock()
        name = make_backup_name(
            "data", began_s=0, number=number, compression="zstd", sealed=False, owner=OWNER, line=LINE
        )
        self.backups.append(self.root / "nightly" / name)
        self.backups[-1].touch()
        self.archiver.register_base_backup(moment, moment, number)
        await self.archiver.flush()
        await self.archiver.prune()

    async def can_restore(self, at_s):
        """If the target offers the time, its WAL must be the server's."""
        archive = open_archive(self.root)
        chain = (await archive.read_catalog()).find_chain(await archive.name_history(LINE, SYSTEM), at_s)
        if chain is None:
            return False
        wal = bytearray(self.server.wal[: chain.base.start])
        for chunk in chain.list_chunks_until(at_s):
            wal[chunk.start :] = await archive.read(chunk)
        assert self.server.wal.startswith(wal)
        return True

    def list_chunks(self):
        return sorted(self.root.glob("nightly/wal/*.wal.*"))

    @asynccontextmanager
    async def without_target(self):
        away = self.root.rename(self.root.with_name("away"))
        yield
        away.rename(self.root)


@pytest.fixture
def scenario(tmp_path):
    return Scenario(tmp_path / "target")


async def test_restore_times_are_available_from_the_first_base_backup(scenario):
    async with scenario.archiving() as archiver:
        early_s = await scenario.send(100)
        assert scenario.orders
        assert archiver.status.until_s is None
        await scenario.back_up()
        scenario.orders, at_s = 0, await scenario.send(3 * SEGMENT)
        assert (archiver.status.until_s, archiver.status.pending_bytes, scenario.orders) == (at_s, 0, 0)
    assert [await scenario.can_restore(each) for each in (early_s, at_s, at_s + 1)] == [False, True, False]
    assert (scenario.server.slot, scenario.gaps) == (len(scenario.server.wal), [])


async def test_an_idle_server_is_up_to_date_without_new_objects(scenario, monkeypatch):
    monkeypatch.setattr(archiver_module, "_POLL_S", 0.001)
    monkeypatch.setattr(archiver_module, "ARCHIVE_PERIOD_S", 0.0)
    async with scenario.archiving() as archiver:
        await scenario.back_up()
        chunks, until_s = scenario.list_chunks(), archiver.status.until_s
        with trio.fail_after(10):
            while archiver.status.until_s < until_s + 5:  # noqa: ASYNC110
                await trio.sleep(0.001)
            assert scenario.list_chunks() == chunks
            scenario.server.commit(10)
            while scenario.server.slot < len(scenario.server.wal):  # noqa: ASYNC110
                await trio.sleep(0.001)
        assert len(scenario.list_chunks()) == len(chunks) + 1


async def test_wal_waits_for_an_unreachable_target(scenario):
    async with scenario.archiving() as archiver:
        await scenario.back_up()
        until_s = archiver.status.until_s
        async with scenario.without_target():
            at_s = await scenario.send(3 * SEGMENT)
            assert archiver.status.problem
            assert archiver.status.until_s == until_s
            assert archiver.status.pending_bytes >= 3 * SEGMENT
        await archiver.flush()
        assert not archiver.status.problem
    assert await scenario.can_restore(at_s)
    assert not scenario.gaps


async def test_excess_pending_wal_is_dropped_and_a_new_base_backup_closes_the_gap(scenario):
    async with scenario.archiving(most_pending_bytes=2 * SEGMENT) as archiver:
        await scenario.back_up()
        before_s = await scenario.send(10)
        async with scenario.without_target():
            lost_s = await scenario.send(3 * SEGMENT)
            assert scenario.server.slot is None
        scenario.orders = 0
        await archiver.flush()
        assert (archiver.status.until_s, bool(scenario.orders)) == (None, True)
        await scenario.back_up()
        after_s = await scenario.send(10)
    [gap] = scenario.gaps
    assert "no longer had WAL" in gap
    assert [await scenario.can_restore(each) for each in (before_s, lost_s, after_s)] == [True, False, True]


async def test_a_deleted_object_is_reported_once(scenario):
    async with scenario.archiving():
        await scenario.back_up()
        lost_s = await scenario.send(2 * SEGMENT)
        deleted = scenario.list_chunks()[-1]
        await scenario.send(2 * SEGMENT)
        deleted.unlink()
        await scenario.back_up()
        await scenario.back_up()
    assert scenario.gaps == ["WAL was deleted from the target, so the recovery window may have gaps"]
    assert not await scenario.can_restore(lost_s)


async def test_an_object_marked_damaged_by_another_node_leaves_the_catalog_after_a_refresh(scenario):
    async with scenario.archiving() as archiver:
        await scenario.back_up()
        await scenario.send(2 * SEGMENT)
        damaged = parse_entry(scenario.list_chunks()[-1].name)
        await scenario.send(2 * SEGMENT)
        await open_archive(scenario.root).mark_damaged(damaged)
        archiver.request_review()
        with trio.fail_after(60):
            while not scenario.gaps:  # noqa: ASYNC110
                await trio.sleep(0.01)
        assert damaged not in archiver.history_and_catalog[1]


async def test_a_cancelled_write_closes_the_pieces_that_it_gave_to_the_store(scenario, monkeypatch):
    async with scenario.archiving():
        await scenario.back_up()
    entry, given = parse_entry(scenario.list_chunks()[0].name), []

    async def take_one_piece(store, name, pieces):
        given.append(pieces)
        await anext(pieces)
        scope.cancel()
        await trio.sleep_forever()

    monkeypatch.setattr(DirectoryStore, "write", take_one_piece)
    with trio.CancelScope() as scope:
        await open_archive(scenario.root).write(entry, b"rows")
    assert [each.ag_frame for each in given] == [None]


async def test_a_new_base_backup_is_requested_when_all_are_deleted(scenario):
    async with scenario.archiving() as archiver:
        await scenario.back_up()
        scenario.orders = 0
        scenario.backups[0].unlink()
        await archiver.review()
        await archiver.flush()
        assert (archiver.status.until_s, bool(scenario.orders), len(scenario.gaps)) == (None, True, 1)


async def test_wal_expires_with_its_base_backup_without_causing_a_gap(scenario):
    async with scenario.archiving():
        await scenario.back_up()
        old_s, first = await scenario.send(3 * SEGMENT), scenario.list_chunks()[0]
        scenario.backups[0].unlink()
        await scenario.back_up()
        new_s = await scenario.send(10)
        await scenario.back_up()
    assert (first.exists(), scenario.gaps) == (False, [])
    assert [await scenario.can_restore(each) for each in (old_s, new_s)] == [False, True]


@pytest.mark.parametrize("lacking_bytes", [0, 20, 2 * SEGMENT])
async def test_the_next_writer_continues_without_a_new_base_backup(scenario, lacking_bytes):
    """The lost writer has archived commits that its successor lacks."""
    server = scenario.server
    async with scenario.archiving():
        await scenario.back_up()
        before_s, slot = await scenario.send(2 * SEGMENT), server.slot
        await scenario.send(3 * SEGMENT)
    del server.wal[len(server.wal) - lacking_bytes :]
    server.slot, scenario.orders = slot, 0
    server.timelines.append(Timeline(2, 1, len(server.wal)))
    async with scenario.archiving():
        after_s = await scenario.send(3 * SEGMENT)
    assert (scenario.gaps, scenario.orders, scenario.renewals) == ([], 0, 0)
    assert all([await scenario.can_restore(at_s) for at_s in range(int(before_s), int(after_s) + 1)])


async def test_rolled_back_data_does_not_overwrite_its_archive(scenario):
    async with scenario.archiving():
        await scenario.send(3 * SEGMENT)
    chunks, scenario.server = scenario.list_chunks(), FakeServer()
    async with scenario.archiving() as archiver:
        assert "was reverted" in archiver.status.problem
    assert scenario.renewals
    assert scenario.list_chunks() == chunks


# -- objects


@pytest.mark.slow
async def test_only_the_same_passphrase_reads_an_archive(tmp_path):
    archive, data = open_archive(tmp_path, b"secret"), random.Random(0).randbytes(200)
    chunk = Chunk(await archive.name_history(LINE, SYSTEM), 1, 0, len(data))
    await archive.prepare()
    await archive.write(chunk, data)
    assert data[:20] not in (tmp_path / "nightly/wal" / chunk.name).read_bytes()
    assert await archive.read(chunk) == data
    readers = (archive, open_archive(tmp_path, b"other"), open_archive(tmp_path))
    assert [await each.can_read(chunk.history) for each in readers] == [True, False, False]


@pytest.mark.parametrize("passphrase", [None, b"secret"])
@pytest.mark.parametrize("damage", ["cut", "empty", "changed", "large"])
async def test_a_damaged_object_is_refused(tmp_path, passphrase, damage):
    archive = open_archive(tmp_path, passphrase)
    chunk = Chunk(await archive.name_history(LINE, SYSTEM), 1, 0, 200)
    await archive.prepare()
    await archive.write(chunk, bytes(MAX_CHUNK_BYTES + 1) if damage == "large" else random.Random(0).randbytes(200))
    path = tmp_path / "nightly/wal" / chunk.name
    whole = path.read_bytes()
    changed = whole[:150] + bytes([whole[150] ^ 1]) + whole[151:]
    path.write_bytes({"cut": whole[:-5], "empty": b"", "changed": changed, "large": whole}[damage])
    with pytest.raises(StoreError, match="is damaged"):
        await archive.read(chunk)


@pytest.mark.parametrize("meanwhile", ["the target fails", "the daemon restarts"])
async def test_a_deleted_object_is_reported_after_an_interruption(scenario, meanwhile):
    async with scenario.archiving() as archiver:
        await scenario.back_up()
        await scenario.send(2 * SEGMENT)
        deleted = scenario.list_chunks()[-1]
        await scenario.send(2 * SEGMENT)
        deleted.unlink()
        if meanwhile == "the target fails":
            async with scenario.without_target():
                await scenario.send(10)
            await archiver.flush()
    if meanwhile == "the daemon restarts":
        async with scenario.archiving() as archiver:
            await archiver.flush()
    assert scenario.gaps == ["WAL was deleted from the target, so the recovery window may have gaps"]
