"""The leader's side of Raft log replication: appends, snapshot chunks and heartbeats, with flow control.

Each message to a follower has a sequence number, called its *exchange*, which the response echoes. At most one append
or snapshot chunk is in flight per follower. Heartbeats are sent in addition.

Stock PySyncObj has no flow control, and resends everything after each stale response: a resumed leader left a follower
8,000 entries behind for over 20 s. Its responses carry no term, and a success can move the next index back.
"""

import math
from typing import Any

from consensus.raft.log_record import Entry
from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import Message, Node

from .follower_progress import FollowerProgress

_EARLY_HEARTBEAT_FACTOR = 0.9
_EAGER_COMMIT_ENTRIES = 8
"""If this many entries commit at once, voters are notified immediately, to apply them in parallel."""


class Replication(SyncObjBase):
    """Mixin that sends entries, snapshots and heartbeats to followers. Acts only on the leader."""

    def __init__(self, **parts: Any) -> None:
        self._exchange = 0
        """The sequence number of the most recent message to any follower."""
        self._confirm_after = 0
        """A read barrier needs responses to messages with a higher number than this."""
        self._commit_news = 0
        """The newest commit index for which `news_due_s` was set."""
        self.news_due_s = -math.inf
        """When to send the commit index to voters in a separate message, unless an append carries it first."""
        self._acknowledged: dict[str, int] = {}
        """The highest committed index that each node has had on disk. Kept across terms and connections."""
        self.reversions: dict[str, str] = {}
        """The nodes whose log has lost entries, as after a disk restore, each with the evidence. Cleared once
        reported.
        """
        self.objections: dict[str, int] = {}
        """The followers that have committed entries which this leader lacks, each with the first such index. Cleared
        once reported.
        """
        super().__init__(**parts)

    def replicate(self) -> None:
        """Send any due entries, heartbeats and commit index to the connected voters."""
        now_s = self.clock()
        if self.commit_index > self._commit_news:
            is_batch = self.commit_index - self._commit_news >= _EAGER_COMMIT_ENTRIES
            self._commit_news = self.commit_index
            self.news_due_s = now_s if is_batch else now_s + self.settings.commit_news_s
        for node in self.other_voters & self.connected:
            self._replicate_to(node, now_s)

    def send_commit(self, node_id: str) -> None:
        """Send the commit index to this voter now, unless an earlier message carried it."""
        node = Node(node_id)
        if self.is_leader() and node in self.other_voters and node in self.connected:
            progress = self._progress_of(node)
            if self._needs_commit_index(node, progress):
                self._send_commit_index_message(node, progress)

    def is_awaiting_responses(self) -> bool:
        """Return whether any voter has a request in flight."""
        return any(self._progress_of(node).in_flight is not None for node in self.other_voters)

    def next_heartbeat_s(self) -> float:
        """Return when the next message to a voter is due, or infinity if there are no other voters."""
        if not self.other_voters:
            return math.inf
        voters = self.other_voters & self.connected
        now_s = self.clock()
        last_sent_s = min((self._progress_of(node).last_sent_s for node in voters), default=now_s)
        due_s = last_sent_s + self.settings.heartbeat_s
        return min(due_s, self.news_due_s) if self.news_due_s > now_s else due_s

    def begin_leadership_check(self) -> int:
        """Start a leadership check by messaging every voter now. Return the number to pass to `is_confirmed`."""
        self._confirm_after = self._exchange
        self.replicate()
        return self._confirm_after

    def is_confirmed(self, exchange: int) -> bool:
        """Return whether a quorum has responded to messages that this leader sent after number `exchange`."""
        agreeing = {node.id for node, progress in self.progress.items() if progress.answered > exchange}
        return self.is_quorum(agreeing | {self.node_id})

    def record_response(self, node: Node, message: Message) -> FollowerProgress | None:
        """Record a follower's response, and return that follower's progress.

        Return None if the response is from another term, or its sender is not a follower.
        """
        if not self.is_leader() or message["from_term"] != self.term:
            return None
        if node not in self.match_index or not self.is_follower(node):
            return None
        progress = self._progress_of(node)
        progress.heard_s = self.clock()
        unlinked = message.get("unlinked")
        progress.unlinked = [each for each in unlinked if isinstance(each, str)] if isinstance(unlinked, list) else []
        progress.answered = max(progress.answered, message["exchange"])
        if progress.in_flight is None or message["exchange"] >= progress.in_flight:
            # On a link known to work, an append that a later heartbeat overtook is not lost: it is waiting for the
            # follower's disk.
            if progress.in_flight == message["exchange"] or not progress.is_link_proven:
                progress.in_flight = None
            progress.is_link_proven = True
        return progress

    def on_append_response(self, node: Node, progress: FollowerProgress, message: Message) -> None:
        """Update the follower's match index, or the index to try next if its log differs."""
        match_index, next_index = self.match_index, self.next_index
        wanted = message["next_node_idx"]
        if not message["success"]:
            self._check_for_lost_entries(node, progress, message)
        if message["success"]:
            match_index[node] = max(match_index[node], wanted - 1)
            next_index[node] = match_index[node] + 1
            progress.matched_after = self._exchange
            self._acknowledged[node.id] = min(match_index[node], self.commit_index)
        elif wanted <= match_index[node] and message["exchange"] > progress.matched_after:
            # This cannot be a delayed response: the follower has lost entries, for example after a disk restore.
            match_index[node], next_index[node] = 0, wanted
        elif message["reset"]:
            next_index[node] = max(match_index[node] + 1, min(wanted, self.journal.last.index + 1))

    def record_leader_durable_index(self, node: Node, message: Message) -> None:
        """Record how much of the log the leader has on disk, to detect if it later returns with less."""
        if isinstance(durable := message.get("durable_index"), int):
            self._acknowledged[node.id] = min(durable, message["commit_index"])

    def _check_for_lost_entries(self, node: Node, progress: FollowerProgress, message: Message) -> None:
        """Check a rejected append for evidence that the follower's or this node's log has lost committed entries.

        Older versions send neither `objects` nor `last_log_index`.
        """
        last, had = message.get("last_log_index"), self._acknowledged.get(node.id, 0)
        if message.get("objects"):
            self.objections[node.id] = message["next_node_idx"]
        elif isinstance(last, int) and last < had and message["exchange"] > progress.matched_after:
            del self._acknowledged[node.id]
            # An empty log means that the node was deliberately reset and rejoined.
            if last > 1:
                self.reversions[node.id] = f"its log had entry {had}, and now ends at {last}"

    def on_snapshot_response(self, node: Node, progress: FollowerProgress, message: Message) -> None:
        """Continue the snapshot at the follower's offset, or resume appends once the follower has installed it."""
        snapshot = progress.snapshot
        if snapshot is None or snapshot.index != message["snapshot"]:
            return
        if not message["done"]:
            snapshot.offset = message["offset"]
            return
        progress.close()
        match_index, next_index = self.match_index, self.next_index
        match_index[node] = max(match_index[node], snapshot.index)
        next_index[node] = match_index[node] + 1
        progress.matched_after = self._exchange

    def become_leader(self) -> None:
        for progress in self.progress.values():
            progress.close()
        self.progress = {}
        super().become_leader()

    def on_voter_connected(self, node: Node) -> None:
        super().on_voter_connected(node)
        self._forget_request_in_flight(node)

    def on_learner_connected(self, node: Node) -> None:
        super().on_learner_connected(node)
        self._forget_request_in_flight(node)

    def _forget_request_in_flight(self, node: Node) -> None:
        """Stop waiting for the request in flight after a reconnect.

        The old connection may have lost it, and its timeout takes seconds.
        """
        if (progress := self.progress.get(node)) is not None:
            progress.in_flight, progress.is_link_proven = None, False

    def _progress_of(self, node: Node) -> FollowerProgress:
        progress = self.progress.get(node)
        if progress is None:
            progress = self.progress[node] = FollowerProgress(self.clock())
        return progress

    def _replicate_to(self, node: Node, now_s: float) -> None:
        progress = self._progress_of(node)
        if progress.in_flight is None or now_s - progress.in_flight_since_s > self.settings.exchange_timeout_s:
            next_index = self.next_index[node]
            if next_index <= self.journal.first.index:
                if self._send_snapshot_chunk(node, progress, now_s):
                    return
            elif next_index <= (last := self.last_sendable_index(node)) or not self.match_index[node]:
                self._send_entries(node, progress, now_s, next_index, last)
                return
        if self._is_heartbeat_due(node, progress, now_s):
            self._send(node, progress, now_s, self._make_heartbeat(node))
        elif (
            progress.in_flight is None
            and self._needs_commit_index(node, progress)
            and self._may_send_commit_index(node, now_s)
        ):
            # If a request is in flight, the message that follows its response carries the commit index instead.
            self._send_commit_index_message(node, progress)

    def _needs_commit_index(self, node: Node, progress: FollowerProgress) -> bool:
        matched = self.match_index[node]
        # If the log no longer has the entry `matched`, a message cannot verify it, and so cannot commit anything.
        return progress.sent_commit < min(self.commit_index, matched) and self.journal.has_index(matched)

    def _may_send_commit_index(self, node: Node, now_s: float) -> bool:
        """Return whether to send the commit index now, in a separate message.

        Voters first wait briefly for an append to carry it. Learners have already waited for their round.
        """
        return now_s >= self.news_due_s or node not in self.other_voters

    def last_sendable_index(self, node: Node) -> int:
        """Return the index of the newest entry that may be sent to `node` now."""
        return self.journal.last.index

    def _is_heartbeat_due(self, node: Node, progress: FollowerProgress, now_s: float) -> bool:
        is_voter = node in self.other_voters
        period_s = self.settings.heartbeat_s if is_voter else self.settings.learner_heartbeat_s
        # A little early, so that one tick sends all heartbeats that are due at about the same time.
        if now_s - progress.last_sent_s >= _EARLY_HEARTBEAT_FACTOR * period_s:
            return True
        return is_voter and progress.last_exchange <= self._confirm_after

    def _send_entries(self, node: Node, progress: FollowerProgress, now_s: float, next_index: int, last: int) -> None:
        count = min(self.settings.batch_entries, last + 1 - next_index)
        batch = self.journal.read_entries(next_index, count, self.settings.batch_bytes) if count > 0 else []
        self._send_and_mark_in_flight(node, progress, now_s, self._append_message(next_index - 1, batch))

    def _make_heartbeat(self, node: Node) -> Message:
        matched = self.match_index[node]
        return self._append_message(matched, []) if self.journal.has_index(matched) else {"type": "append_entries"}

    def _send_commit_index_message(self, node: Node, progress: FollowerProgress) -> None:
        """Send the commit index without requesting a response, which halves the traffic.

        This does not count as a heartbeat.
        """
        self._post(node, progress, self._make_heartbeat(node) | {"quiet": True})

    def _append_message(self, previous: int, entries: list[Entry]) -> Message:
        term = self.journal.entry_at(previous).term
        return {
            "type": "append_entries",
            "prevLogIdx": previous,
            "prevLogTerm": term,
            "entries": [[entry.command, entry.index, entry.term] for entry in entries],
        }

    def _send_snapshot_chunk(self, node: Node, progress: FollowerProgress, now_s: float) -> bool:
        if progress.snapshot is None:
            progress.snapshot = self.snapshots.begin_sending()
        if progress.snapshot is None:
            return False
        chunk = progress.snapshot.chunk(self.settings.snapshot_chunk_bytes)
        self._send_and_mark_in_flight(node, progress, now_s, {"type": "snapshot_chunk"} | chunk)
        return True

    def _send_and_mark_in_flight(self, node: Node, progress: FollowerProgress, now_s: float, message: Message) -> None:
        if self._send(node, progress, now_s, message):
            progress.in_flight, progress.in_flight_since_s = self._exchange, now_s

    def _send(self, node: Node, progress: FollowerProgress, now_s: float, message: Message) -> bool:
        sent = self._post(node, progress, message)
        progress.last_sent_s, progress.last_exchange = now_s, self._exchange
        return sent

    def _post(self, node: Node, progress: FollowerProgress, message: Message) -> bool:
        self._exchange += 1
        verified = message.get("prevLogIdx", 0) + len(message.get("entries", ()))
        progress.sent_commit = min(self.commit_index, verified)
        about = {"term": self.term, "commit_index": self.commit_index, "exchange": self._exchange}
        return self.transport.send(node, message | about | {"durable_index": self.journal.durable_index})
