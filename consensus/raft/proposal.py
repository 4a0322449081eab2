"""Tracks the outcome of one Raft proposal, and translates PySyncObj's failure codes into exceptions.

The exception type tells the caller whether the entry may still be applied.
"""

from typing import Any

import trio

from consensus.raft.pysyncobj_types import FAIL_REASON

from .core import Core
from .errors import (
    ChangeRefused,
    NotLeader,
    OutcomeUnknown,
    ProposalRefused,
    ProposalTimeout,
    QueueFull,
)


class Proposal:
    """The completion callback that PySyncObj calls for one proposal. Stores the outcome and wakes the proposer.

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
        self._index, self._result, self._reason = self._core.last_applied, result, reason
        self._answered = True
        self.over.set()

    def get_outcome(self, timeout_s: float) -> tuple[int, Any]:
        """Return the entry's log index and result, or raise a `ProposalError`. Call this once `over` is set.

        `timeout_s` is used only in the error message.
        """
        if not self._answered:
            raise ProposalTimeout(f"no result within {timeout_s} s; it may still be applied")
        match self._reason:
            case FAIL_REASON.SUCCESS:
                return self._index, self._result
            case FAIL_REASON.QUEUE_FULL:
                raise QueueFull("too many proposals are outstanding")
            case FAIL_REASON.NOT_LEADER | FAIL_REASON.MISSING_LEADER:
                leader = self._core.leader
                raise NotLeader(None if leader is None else leader.id)
            case FAIL_REASON.REQUEST_DENIED:
                raise ChangeRefused("another change of the voters is in progress, or this one changes nothing")
            case FAIL_REASON.DISCARDED:
                raise ProposalRefused("another leader's entry took its place")
            case _:
                raise OutcomeUnknown("the leader changed; it may have been applied")
