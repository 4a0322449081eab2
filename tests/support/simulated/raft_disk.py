"""Stand-ins for the two threads in which Raft writes, whose pace would be the real disk's."""

import contextvars
from collections.abc import Callable
from pathlib import Path

import trio

from consensus.raft.commit_index_file import write_commit_mark
from consensus.raft.journal import FlushBatch, Journal
from tests.support.simulated.host import get_host


class SimulatedFlushes:
    """Flushes take no time, unless a fault slows the disk down. Such a flush is a task in `nursery`."""

    def __init__(self, nursery: trio.Nursery, ended: Callable[[FlushBatch, BaseException | None], None]) -> None:
        self._ended = ended
        self._nursery = nursery
        self._host = get_host()
        self._context = contextvars.copy_context()
        self._slow_flushes = 0
        self._slow_flush_ended = trio.Event()

    def submit(self, flush: FlushBatch) -> None:
        if self._host.fsync_s:
            self._slow_flushes += 1
            self._context.copy().run(self._nursery.start_soon, self._flush_slowly, flush)
        else:
            flush.run()
            trio.lowlevel.current_trio_token().run_sync_soon(self._context.copy().run, self._ended, flush, None)

    def run_blocking(self, flush: FlushBatch, patience_s: float) -> tuple[FlushBatch, None] | None:
        if self._host.fsync_s:
            self.submit(flush)
            return None
        flush.run()
        return flush, None

    async def _flush_slowly(self, flush: FlushBatch) -> None:
        with trio.CancelScope(shield=True):
            await trio.sleep(self._host.fsync_s)
        flush.run()
        self._slow_flushes -= 1
        self._slow_flush_ended.set()
        self._slow_flush_ended = trio.Event()
        self._ended(flush, None)

    async def aclose(self) -> None:
        with trio.CancelScope(shield=True):
            await trio.lowlevel.checkpoint()
            while self._slow_flushes:
                await self._slow_flush_ended.wait()


class SimulatedCommitMark:
    """Even a killed daemon closes it, so only the last mark is written."""

    def __init__(self, data_dir: Path, journal: Journal, index: int, pause_s: float) -> None:
        self._data_dir, self._journal, self._index = data_dir, journal, index
        self._term: int | None = None

    def advance(self, commit_index: int) -> None:
        index = min(commit_index, self._journal.durable_index)
        if index > self._index and self._journal.has_index(index):
            self._index, self._term = index, self._journal.entry_at(index).term

    async def aclose(self) -> None:
        if self._term is not None:
            write_commit_mark(self._data_dir, self._index, self._term)
        await trio.lowlevel.cancel_shielded_checkpoint()
