"""Applies committed Raft entries to the state machine exactly once, within a time budget per tick.

Exceptions from the state machine and from callbacks are logged and do not stop the log. Stock PySyncObj retries a
replicated method that raises forever, which stalls the cluster. PySyncObj also applies an entry twice if the callback
raises, and it applies all committed entries without yielding.
"""

from collections.abc import Generator
from typing import Any

import structlog

from consensus.raft.log_record import MEMBERSHIP, REGULAR, Entry
from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import FAIL_REASON, Callback

from .errors import ApplyFailed

_log = structlog.get_logger()


class ApplyMixin(SyncObjBase):
    """Mixin that applies committed entries. Paused by `applying_held` while the state is being replaced."""

    def __init__(self, **parts: Any) -> None:
        self.applying_held = False
        self._unfinished: tuple[Entry, Generator[None, None, Any]] | None = None
        super().__init__(**parts)

    def apply_committed_entries(self) -> None:
        """Apply entries within one time budget. Sets `wants_pump` to request another tick if entries remain."""
        clock, waiting = self.clock, self.awaiting_commit
        end_s = clock() + self.settings.apply_slice_s
        while self.last_applied < self.commit_index and not self.applying_held:
            if clock() >= end_s:
                self.wants_pump = True
                break
            entry = self.journal.entry_at(self.last_applied + 1)
            begun, self._unfinished = self._unfinished, None
            steps = begun[1] if begun is not None and begun[0].index == entry.index else self._apply(entry)
            try:
                next(steps)
                while clock() < end_s:
                    next(steps)
            except StopIteration as end:
                result = end.value
            else:
                self._unfinished = entry, steps
                continue
            self.last_applied = entry.index
            for term, callback in waiting.pop(entry.index, ()):
                if term == entry.term:
                    self.call_proposal_callback(callback, result, FAIL_REASON.SUCCESS)
                else:
                    self.call_proposal_callback(callback, None, FAIL_REASON.DISCARDED)

    def fail_skipped_proposals(self, index: int) -> None:
        """Fail the proposals up to `index` with an unknown outcome, because a snapshot skipped their entries."""
        # A partly applied entry was based on the replaced state, so discard it.
        self._unfinished = None
        for waiting in [i for i in self.awaiting_commit if i <= index]:
            for _, callback in self.awaiting_commit.pop(waiting):
                self.call_proposal_callback(callback, None, FAIL_REASON.UNKNOWN_OUTCOME)

    def call_proposal_callback(self, callback: Callback | None, result: Any, reason: int) -> None:
        """Call a proposal's callback, logging any exception. The entry counts as applied either way."""
        if callback is None:
            return
        try:
            callback(result, reason)
        except Exception:
            # A callback may raise anything, and that must not keep the entries after this one from being applied.
            _log.exception("raft_callback_raised", node_id=self.node_id)

    def _apply(self, entry: Entry) -> Generator[None, None, Any]:
        kind, body = entry.command[:1], entry.command[1:]
        if kind == MEMBERSHIP and entry.index > self.committed_voters_index:
            self.committed_voters_index = entry.index
            self.committed_voters = self.voter_history.at(entry.index)
        if kind != REGULAR:
            return None
        try:
            return (yield from self.fsm.apply_in_steps(entry.index, body))
        except Exception as error:
            # The same entry raises the same error on every node, so their states stay equal.
            _log.exception("raft_apply_raised", node_id=self.node_id, index=entry.index)
            return ApplyFailed(entry.index, repr(error))
