"""Group commit for the Raft log: a message that relies on a write waits until that write is synced.

Stock PySyncObj responds first and never syncs. Here an append acknowledgement, a vote or a vote request waits in
`call_when_durable` until a flush has covered it. One fdatasync runs at a time, in a thread, and covers all changes
queued during the previous one. If the write is small and the disk has been fast, the event loop blocks on it for up to
a millisecond, because sleeping and waking up would take longer.
"""

import errno
import time
from collections.abc import Callable
from typing import Any

import structlog
import trio

from .flush_thread import FlushThread
from .journal import FlushBatch, Journal
from .metrics import Histogram

_log = structlog.get_logger()
_DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
_RETRY_WHEN_FULL_S = 1.0
_BLOCKING_FLUSH_TIMEOUT_S = 0.001
"""Maximum time for which the event loop blocks on a small flush."""
_BLOCKING_FLUSH_BACKOFF_S = 1.0
"""How long blocking flushes are disabled after one exceeded `_BLOCKING_FLUSH_TIMEOUT_S`."""


class GroupCommitter:
    """Flushes the log to disk, and releases the messages that were waiting for the flush.

    The caller changes the journal, and then calls `start_flush` once for a batch of changes. `flushed` is called in the
    event loop after each flush. `full` is called with True when the disk is full, and with False after each flush that
    succeeds. Neither may raise.
    """

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._held: list[tuple[int, Callable[[], Any]]] = []
        self.flushed: Callable[[], None] = lambda: None
        self.full: Callable[[bool], None] = lambda full: None
        self.latency = Histogram()
        self._thread: FlushThread | None = None
        self.flushing = False
        """Whether a flush is in progress."""
        self._began_s = self._impatient_until_s = self._last_flush_s = 0.0
        self._retry_soon: Callable[..., None] = lambda *arguments: None
        self._failed = trio.Event()
        self._failure: BaseException | None = None

    @property
    def flush_s(self) -> float:
        """The duration of the last flush, or of the current one if that is longer."""
        return max(self._last_flush_s, time.monotonic() - self._began_s if self.flushing else 0.0)

    def call_when_durable(self, promise: Callable[[], Any]) -> None:
        """Call `promise` once the log's current content is durable, or immediately if it already is."""
        if self._journal.has_unflushed_changes:
            self._held.append((self._journal.revision, promise))
        else:
            promise()

    def start_flush(self) -> None:
        """Start flushing pending log changes. Changes made during a flush are batched into the next one."""
        if self._thread is None or self.flushing or not self._journal.has_unflushed_changes:
            return
        self.flushing, self._began_s = True, time.monotonic()
        flush = self._journal.begin_flush()
        if self._began_s < self._impatient_until_s or not flush.is_small:
            self._thread.submit(flush)
        elif (ended := self._thread.run_blocking(flush, _BLOCKING_FLUSH_TIMEOUT_S)) is not None:
            self._on_flush_ended(*ended)
        else:
            self._impatient_until_s = time.monotonic() + _BLOCKING_FLUSH_BACKOFF_S

    async def run(self) -> None:
        """Run the flush thread until cancelled, then flush what remains. Raises `OSError` if the disk fails."""
        async with trio.open_nursery() as nursery:
            self._retry_soon = nursery.start_soon
            self._thread = FlushThread(self._on_flush_ended)
            try:
                self.start_flush()
                await self._failed.wait()
            finally:
                thread, self._thread = self._thread, None
                await thread.aclose()
                await self._flush_remaining()
            assert self._failure is not None
            raise self._failure

    async def _flush_remaining(self) -> None:
        """Flush the remaining entries at shutdown.

        A follower applies an entry once a quorum has it, possibly before its own disk does. If the quorum is lost
        permanently, the cluster is recovered from one stopped node's files, which should not lack an applied entry.
        """
        if self.flushing or self._failure is not None or not self._journal.has_unflushed_changes:
            return
        flush = self._journal.begin_flush()
        try:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(flush.run)
        except OSError as error:
            _log.warning("raft_log_not_flushed", error=str(error))
        else:
            self._journal.mark_flushed(flush)

    def _on_flush_ended(self, flush: FlushBatch, error: BaseException | None) -> None:
        if error is None:
            self._last_flush_s = time.monotonic() - self._began_s
            self.latency.add(self._last_flush_s)
            self.flushing = False
            self._journal.mark_flushed(flush)
            self.full(False)
            self._release_held_messages()
            self.flushed()
            self.start_flush()
        elif isinstance(error, OSError) and error.errno in _DISK_FULL_ERRNOS:
            _log.error("raft_storage_full", error=str(error))
            self.full(True)
            if self._thread is not None:
                self._retry_soon(self._retry_flush, flush)
        else:
            self._failure = error
            self._failed.set()

    async def _retry_flush(self, flush: FlushBatch) -> None:
        await trio.sleep(_RETRY_WHEN_FULL_S)
        if self._thread is not None:
            self._thread.submit(flush)

    def _release_held_messages(self) -> None:
        revision = self._journal.durable_revision
        ready = [promise for since, promise in self._held if since <= revision]
        self._held = [held for held in self._held if held[0] > revision]
        for promise in ready:
            promise()
