"""The outcome of one proposal: PySyncObj's failure reasons as errors that say whether the entry may be applied."""

from __future__ import annotations

from typing import Any

import trio

from .core import Core
from .errors import (
    ChangeRefused,
    NotLeader,
    OutcomeUnknown,
    ProposalRefused,
    ProposalTimeout,
    QueueFull,
)
from .library_types import FAIL_REASON


class Proposal:
    """PySyncObj's callback for one proposal. Stores the outcome and wakes the proposer.

    Setting `over` without an outcome makes the proposal time out.
    """

    def __init__(self, core: Core) -> None:
        self.over = trio.Event()
        self._core = core
        self._answered = False
        self._index = 0
        self._result: Any = None
        self._reason = FAIL_REASON.UNKNOWN_OUTCOME

    def __call__(self, result: Any, reason: int) -> None:
        self._index, self._result, self._reason = self._core.raftLastApplied, result, reason
        self._answered = True
        self.over.set()

    def get_outcome(self, timeout_s: float) -> tuple[int, Any]:
        """Return the entry's log index and result, once `over` is set. Raises a ProposalError if the proposal did not
        succeed.

        `timeout_s` is only for the error's text.
        """
        if not self._answered:
            raise ProposalTimeout(f"no result within {timeout_s} s; it may still be applied")
        match self._reason:
            case FAIL_REASON.SUCCESS:
                return self._index, self._result
            case FAIL_REASON.QUEUE_FULL:
                raise QueueFull("too many proposals are outstanding")
            case FAIL_REASON.NOT_LEADER | FAIL_REASON.MISSING_LEADER:
                leader = self._core._getLeader()
                raise NotLeader(None if leader is None else leader.id)
            case FAIL_REASON.REQUEST_DENIED:
                raise ChangeRefused("another change of the voters is in progress, or this one changes nothing")
            case FAIL_REASON.DISCARDED:
                raise ProposalRefused("another leader's entry took its place")
            case _:
                raise OutcomeUnknown("the leader changed; it may have been applied")
