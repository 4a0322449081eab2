"""Raft leadership transfer, so that a planned restart costs one round trip, not an election timeout.

See Ongaro's dissertation, section 3.10. Stock PySyncObj refuses the transfer unless the follower has the whole log at
that very moment, and keeps accepting new commands meanwhile.
"""

from typing import Any

from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import Node


class LeadershipTransfer(SyncObjBase):
    """Mixin that holds back new commands until the successor has the whole log, then asks it to campaign."""

    def __init__(self, **parts: Any) -> None:
        self.transferring = False
        self._successor: Node | None = None
        self._asked_s: float | None = None
        """When a voter was last asked to campaign."""
        super().__init__(**parts)

    def begin_transfer(self, successor: str | None = None) -> None:
        """Begin a transfer to the voter `successor`, by default to the one with the longest log."""
        self.transferring = True
        self._successor = None if successor is None else Node(successor)
        self._asked_s = None

    def end_transfer(self) -> None:
        """Accept commands again, whether or not the transfer succeeded."""
        self.transferring = False

    def transfer_if_caught_up(self) -> None:
        """Ask the successor to campaign if it has the whole log. Repeats this after an election timeout."""
        if not self.transferring or not self.is_leader():
            return
        now_s = self.clock()
        if self._asked_s is not None and now_s - self._asked_s < self.settings.election_timeout_min_s:
            return
        successor = self._successor or self.most_advanced_voter()
        if successor in self.other_voters and self.match_index[successor] == self.journal.last.index:
            self._asked_s = now_s
            self.transport.send(successor, {"type": "timeout_now", "term": self.term})
