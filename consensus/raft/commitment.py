"""Raft commit rule and check-quorum on the leader.

The leader counts its own copy of an entry only after fdatasync, and steps down if no quorum responds. Stock PySyncObj
counts the leader's copy as soon as it is in memory, and keeps leading for 30 s without a quorum.

Commit rule: Raft paper, section 5.4.2. Check-quorum: Ongaro's dissertation, section 6.2.
"""

from typing import Any

from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import Node


class CommitAndQuorumMixin(SyncObjBase):
    """Advances the commit index, and steps down without a quorum. Acts only at the leader."""

    def __init__(self, **parts: Any) -> None:
        self._quorum_checked_s = 0.0
        super().__init__(**parts)

    def advance_commit(self) -> None:
        """Commit up to the highest entry that is durable on a majority, if that entry is from the current term."""
        if not self.is_leader():
            return
        indexes = [self.match_index.get(node, 0) for node in self.other_voters]
        if self.is_voter():
            indexes.append(self.journal.durable_index)
        indexes.sort()
        agreed = indexes[(len(indexes) - 1) // 2]
        if agreed > self.commit_index and self.journal.entry_at(agreed).term == self.term:
            self.commit_index = agreed

    def check_quorum(self) -> None:
        """Step down if no quorum has responded recently, or if this node's removal as a voter is committed."""
        if not self.is_leader():
            return
        if not self.is_voter() and self.voter_history.latest_index <= self.commit_index:
            self._ask_successor_to_campaign()
            self.step_down(self.term, "removed from the voters")
            return
        now_s = self.clock()
        if now_s < self._quorum_checked_s + self.settings.heartbeat_s:
            return
        self._quorum_checked_s = now_s
        answering = {node.id for node in self.other_voters if self.answers(node)}
        if not self.is_quorum(answering | {self.node_id}):
            self.step_down(self.term, "no quorum responds")

    def answers(self, node: Node) -> bool:
        """Return whether `node` has responded to this leader within `leader_fallback_s`."""
        progress = self.progress.get(node)
        return progress is not None and self.clock() - progress.heard_s < self.settings.leader_fallback_s

    def most_advanced_voter(self) -> Node | None:
        """Return the connected voter with the longest log, or None."""
        voters = self.other_voters & self.connected
        return max(voters, key=lambda node: (self.match_index[node], node.id), default=None)

    def _ask_successor_to_campaign(self) -> None:
        """Ask the most advanced voter to campaign at once, which saves the cluster an election timeout."""
        successor = self.most_advanced_voter()
        if successor is not None:
            self.transport.send(successor, {"type": "timeout_now", "term": self.term})
