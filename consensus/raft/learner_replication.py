"""Replicates the Raft log to learners (non-voting nodes) in rounds, outside the commit path.

Learners get only committed entries, in one message together with the commit index. Entries committed during a round
wait for the next round, and each tick spends a limited time on learners.

Stock PySyncObj sends each entry to every learner in the step that appends it, sends its commit separately, and scans
all learners after each response. With 300 learners, that cost the leader 28 ms per write.
"""

import math
from collections import deque
from typing import Any

from consensus.raft.pysyncobj_types import Message, Node

from .follower_progress import FollowerProgress
from .log_replication import Replication

_ROUNDS_PER_HEARTBEAT = 4


class LearnerReplication(Replication):
    """Mixin that replicates to learners. Acts only on the leader."""

    def __init__(self, **parts: Any) -> None:
        self._round: deque[Node] = deque()
        """The learners still to be served in this round."""
        self._round_began_s = -math.inf
        self._round_commit = 0
        """The commit index when the round began; later commits wait for the next round."""
        self._removal_indexes: dict[Node, int] = {}
        """For each removed learner, the end of the log when this leader noticed the removal."""
        super().__init__(**parts)

    def replicate_to_learners(self) -> None:
        """Continue the current round within one time budget, or start a round if one is due.

        Sets `wants_pump` to request another tick if learners remain.
        """
        now_s = self.clock()
        if not self._round and now_s >= self.next_round_s():
            self._round_began_s, self._round_commit = now_s, self.commit_index
            self._round.extend(self.learners & self.connected)
        end_s = now_s + self.settings.fan_out_slice_s
        while self._round:
            node = self._round.popleft()
            if node in self.connected and self.is_follower(node) and not self._is_locked_out(node):
                self._replicate_to(node, now_s)
            if self._round and self.clock() >= end_s:
                self.wants_pump = True
                return

    def _is_locked_out(self, node: Node) -> bool:
        """Return whether a removed node would need a snapshot, which may be newer than its removal."""
        return self.next_index[node] <= self.journal.first.index and self.transport.is_removed(node.id)

    def next_round_s(self) -> float:
        """Return when the next round may start: soon after a commit, otherwise after a fraction of a heartbeat."""
        learners = len(self.learners)
        if not learners:
            return math.inf
        if self.commit_index > self._round_commit:
            return self._round_began_s + learners * self.settings.learner_pace_s
        return self._round_began_s + self.settings.learner_heartbeat_s / _ROUNDS_PER_HEARTBEAT

    def last_sendable_index(self, node: Node) -> int:
        if node in self.other_voters:
            return super().last_sendable_index(node)
        if self.transport.is_removed(node.id):
            # The node learns of its removal from the log, and of nothing that follows.
            return min(self.commit_index, self._removal_indexes.setdefault(node, self.journal.last.index))
        self._removal_indexes.pop(node, None)
        return self.commit_index

    def on_append_response(self, node: Node, progress: FollowerProgress, message: Message) -> None:
        super().on_append_response(node, progress, message)
        self._requeue_if_behind(node)

    def on_snapshot_response(self, node: Node, progress: FollowerProgress, message: Message) -> None:
        super().on_snapshot_response(node, progress, message)
        self._requeue_if_behind(node)

    def repeat_first_request(self, node: Node) -> None:
        """Send to a learner again if it has not responded yet. It may have had no route for its response."""
        progress = self.progress.get(node)
        if progress is not None and not progress.is_link_proven:
            progress.in_flight = None
            self._round.append(node)

    def become_leader(self) -> None:
        self._round.clear()
        self._removal_indexes.clear()
        self._round_began_s, self._round_commit = -math.inf, 0
        super().become_leader()

    def on_learner_connected(self, node: Node) -> None:
        super().on_learner_connected(node)
        self._round.append(node)

    def _requeue_if_behind(self, node: Node) -> None:
        """Queue a learner again if it still lacks entries of this round."""
        if node in self.learners and self.next_index[node] <= self._round_commit:
            self._round.append(node)
