"""Messages that promise durability wait for fdatasync, which covers all of them without blocking the event loop."""

import threading
import time

import pytest
import trio
import trio.testing

from consensus.raft import group_commit
from consensus.raft.flush_thread import FlushThread
from consensus.raft.log_record import REGULAR
from consensus.raft.offline_tools import inspect


def test_an_append_is_acknowledged_when_it_is_durable(bench):
    bench.append("b", 1, (1, 0), [[b"\0x", 2, 1]])
    assert not bench.take("next_node_idx")
    bench.flush()
    assert bench.take("next_node_idx")


def test_a_heartbeat_is_acknowledged_during_a_sync(bench):
    bench.append("b", 1, (1, 0), [[b"\0x", 2, 1]])
    bench.flush()
    bench.append("b", 1, (2, 1), [[b"\0x", 3, 1]])
    bench.take("next_node_idx")
    bench.append("b", 1, (2, 1), [])
    assert [body["next_node_idx"] for _, body in bench.take("next_node_idx")] == [3]


def test_a_pending_acknowledgement_of_an_earlier_term_is_dropped(bench):
    bench.append("b", 1, (1, 0), [[b"\0x", 2, 1]])
    bench.append("c", 2, (1, 0), [])
    bench.flush()
    assert [body["from_term"] for _, body in bench.take("next_node_idx")] == [2]


async def test_one_sync_covers_all_waiting_entries(cluster, monkeypatch):
    node = await cluster.found("a")
    await cluster.leader()
    file, all_wait = node._storage.journal._segments, threading.Event()
    real, before = type(file).sync, file.syncs

    def slow(self):
        all_wait.wait(60)
        real(self)

    monkeypatch.setattr(type(file), "sync", slow)
    async with trio.open_nursery() as nursery:
        for number in range(200):
            nursery.start_soon(lambda n=number: node.propose(b"%d" % n, timeout_s=10))
        await trio.testing.wait_all_tasks_blocked()
        all_wait.set()
    assert len(cluster["a"].fsm.entries) == 200
    assert file.syncs - before <= 4


async def test_a_slow_disk_does_not_block_the_event_loop(cluster, monkeypatch):
    """The sync waits until the event loop has gone on meanwhile."""
    node = await cluster.found("a")
    await cluster.leader()
    began, went_on, outcomes = threading.Event(), threading.Event(), []
    file = node._storage.journal._segments
    real = type(file).sync

    def slow(self):
        began.set()
        outcomes.append(went_on.wait(20))
        real(self)

    monkeypatch.setattr(type(file), "sync", slow)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: node.propose(b"x", timeout_s=30))
        while not began.is_set():  # noqa: ASYNC110 (a thread sets it)
            await trio.sleep(0.005)
        went_on.set()
    assert set(outcomes) == {True}


async def test_a_stopped_node_leaves_its_whole_log_on_disk(cluster):
    """The race: a follower applies an entry that a quorum has, and is stopped before its own disk has it."""
    node = await cluster.found("a")
    await cluster.leader()
    journal = node._core.journal
    journal.add(REGULAR + b"x", journal.last.index + 1, journal.last.term)
    last_index = journal.last.index
    await cluster["a"].kill()
    assert inspect(cluster.path / "a").last_index == last_index


class _TimedFlush:
    def __init__(self, takes_s):
        self.takes_s = takes_s

    def run(self):
        time.sleep(self.takes_s)


async def test_each_flush_is_reported_once_whether_or_not_the_loop_blocks():
    """The race: a flush ends at the moment at which the event loop stops blocking for it."""
    called, returned, flushes = [], [], [_TimedFlush(0.0005 * (n % 4) / 3 + 0.0003) for n in range(120)]
    news = trio.Event()

    def ended(flush, error):
        called.append(flush)
        news.set()

    thread = FlushThread(ended)
    with trio.fail_after(60):
        for flush in flushes:
            news = trio.Event()
            if (result := thread.run_blocking(flush, 0.0006)) is not None:
                assert result == (flush, None)
                returned.append(flush)
            else:
                await news.wait()
                assert called[-1] is flush
    await thread.aclose()
    assert len(called) + len(returned) == len(flushes)


async def test_the_loop_does_not_block_soon_after_a_slow_flush(cluster, monkeypatch):
    node = await cluster.found("a")
    await cluster.leader()
    waits, real, waited = [], FlushThread.run_blocking, threading.Event()

    def wait(self, flush, patience_s):
        ended = real(self, flush, patience_s)
        waits.append(ended is not None)
        waited.set()
        return ended

    monkeypatch.setattr(FlushThread, "run_blocking", wait)
    monkeypatch.setattr(group_commit, "_BLOCKING_FLUSH_BACKOFF_S", 60.0)
    node._core.durability._impatient_until_s = 0.0
    sync = type(node._storage.journal._segments).sync
    monkeypatch.setattr(type(node._storage.journal._segments), "sync", lambda self: (waited.wait(20), sync(self)))
    for number in range(5):
        await node.propose(b"%d" % number, timeout_s=30)
    assert waits == [False], "the first was slow, and the others are not waited for"


@pytest.mark.slow
async def test_a_leader_with_a_full_disk_steps_down_and_recovers(cluster, monkeypatch):
    import consensus.raft.journal_segments as module
    from consensus.raft import OutcomeUnknown, StorageFull

    node = await cluster.found("a")
    await cluster.leader()
    real = module.os.pwrite

    def full(descriptor, data, offset):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(module.os, "pwrite", full)
    with pytest.raises(OutcomeUnknown):
        await node.propose(b"x", timeout_s=0.3)
    while not node._core.storage_full:  # noqa: ASYNC110 (a thread finds out)
        await trio.sleep(0.01)
    with pytest.raises(StorageFull):
        await node.propose(b"y", timeout_s=0.3)
    monkeypatch.setattr(module.os, "pwrite", real)
    await cluster.until("a", lambda seen: seen.is_leader)
    await node.propose(b"z", timeout_s=30)
    assert cluster["a"].fsm.entries == [b"x", b"z"]
