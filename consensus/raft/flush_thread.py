"""The dedicated thread that writes the Raft log to disk and syncs it.

With one write at a time, the overhead of `trio.to_thread` was as large as the sync itself on a fast disk. Here flushes
reach the thread through a queue. The result comes back through another queue if the event loop is blocked waiting for
it, and otherwise through a callback.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue

import trio

from .journal import FlushBatch

FlushResult = tuple[FlushBatch, BaseException | None]


class FlushThread:
    """Runs log flushes one at a time in a dedicated thread.

    After each flush, `ended(flush, error)` is called in the event loop. That callback must not raise.
    """

    def __init__(self, ended: Callable[[FlushBatch, BaseException | None], None]) -> None:
        self._ended = ended
        self._flushes: SimpleQueue[FlushBatch | None] = SimpleQueue()
        self._loop_waits = False
        self._results: SimpleQueue[FlushResult] = SimpleQueue()
        self._turn = threading.Lock()
        """Guards the choice between returning a result by queue or by callback."""
        self._token = trio.lowlevel.current_trio_token()
        self._thread = threading.Thread(target=self._run, name="raft-flush", daemon=True)
        self._thread.start()

    def submit(self, flush: FlushBatch) -> None:
        self._flushes.put(flush)

    def run_blocking(self, flush: FlushBatch, patience_s: float) -> FlushResult | None:
        """Submit a flush, and block the event loop for up to `patience_s` seconds waiting for it.

        Return the result, in which case `ended` is not called, or None if the flush is still running. A short flush
        completes sooner this way, because the loop need not sleep and wake up.
        """
        self._loop_waits = True
        self._flushes.put(flush)
        with suppress(Empty):
            return self._results.get(timeout=patience_s)
        with self._turn:
            self._loop_waits = False
            return None if self._results.empty() else self._results.get()

    async def aclose(self) -> None:
        """Stop the thread once the submitted flushes have finished."""
        self._flushes.put(None)
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self._thread.join)

    def _run(self) -> None:
        while (flush := self._flushes.get()) is not None:
            error: BaseException | None = None
            try:
                flush.run()
            except BaseException as raised:
                error = raised
            self._deliver_result(flush, error)

    def _deliver_result(self, flush: FlushBatch, error: BaseException | None) -> None:
        with self._turn:
            if self._loop_waits:
                self._loop_waits = False
                self._results.put((flush, error))
                return
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._ended, flush, error)
