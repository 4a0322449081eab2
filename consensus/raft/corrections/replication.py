"""The leader keeps one exchange in flight to each follower, and sends heartbeats besides.

Stock PySyncObj has no flow control, and resends everything after each stale answer: a resumed leader left a follower
8,000 entries behind for over 20 s. Its answers carry no term, and a success can move the next index back.
"""

from __future__ import annotations

import math
from typing import Any

from ..follower_progress import FollowerProgress
from ..library import Library
from ..library_types import Message, Node
from ..record import Entry

_NEARLY = 0.9
_BATCH_ENTRIES = 8
"""Voters hear at once that this many entries are committed, and so apply them while the leader does."""


class Replication(Library):
    """Sends entries, snapshots and heartbeats to followers. Acts only at the leader."""

    def __init__(self, **parts: Any) -> None:
        self._exchange = 0
        """The number of the newest exchange; each message to a follower is one."""
        self._confirm_after = 0
        """The exchange after which a read barrier needs answers."""
        self._commit_news = 0
        """The newest commit index for which `news_due_s` was set."""
        self.news_due_s = -math.inf
        """When voters get the commit index in a message of its own, unless an append has carried it before."""
        self._acknowledged: dict[str, int] = {}
        """By node, the newest committed entry that it has had on its disk. Terms and connections do not end it."""
        self.reversions: dict[str, str] = {}
        """By node, what shows that its log went back to an earlier state. Whoever reports them empties it."""
        super().__init__(**parts)

    def replicate(self) -> None:
        """Send to every other voter what is due."""
        now_s = self.clock()
        if self.raftCommitIndex > self._commit_news:
            is_batch = self.raftCommitIndex - self._commit_news >= _BATCH_ENTRIES
            self._commit_news = self.raftCommitIndex
            self.news_due_s = now_s if is_batch else now_s + self.settings.commit_news_s
        for node in self._SyncObj__otherNodes & self._SyncObj__connectedNodes:
            self._replicate_to(node, now_s)

    _SyncObj__sendAppendEntries = replicate

    def send_commit(self, node_id: str) -> None:
        """Send the commit index to this voter now, unless an earlier message carried it."""
        node = Node(node_id)
        if self._isLeader() and node in self._SyncObj__otherNodes and node in self._SyncObj__connectedNodes:
            progress = self._progress_of(node)
            if self._lacks_commit(node, progress):
                self._send_commit(node, progress)

    def is_awaiting_answers(self) -> bool:
        """Whether some voter has not yet answered an exchange in flight."""
        return any(self._progress_of(node).in_flight is not None for node in self._SyncObj__otherNodes)

    def next_heartbeat_s(self) -> float:
        """When the next message to a voter is due; infinite without other voters."""
        if not self._SyncObj__otherNodes:
            return math.inf
        voters = self._SyncObj__otherNodes & self._SyncObj__connectedNodes
        now_s = self.clock()
        last_sent_s = min((self._progress_of(node).last_sent_s for node in voters), default=now_s)
        due_s = last_sent_s + self.settings.heartbeat_s
        return min(due_s, self.news_due_s) if self.news_due_s > now_s else due_s

    def begin_confirmation(self) -> int:
        """Send to every voter at once. Returns the exchange to pass to `is_confirmed`."""
        self._confirm_after = self._exchange
        self.replicate()
        return self._confirm_after

    def is_confirmed(self, exchange: int) -> bool:
        """Whether a quorum has answered messages of this leader that were sent after `exchange`."""
        agreeing = {node.id for node, progress in self.progress.items() if progress.answered > exchange}
        return self.is_quorum(agreeing | {self.node_id})

    def note_answer(self, node: Node, message: Message) -> FollowerProgress | None:
        """Note that a follower answered. None if the answer is for an earlier term, or not from a follower."""
        if not self._isLeader() or message["from_term"] != self.raftCurrentTerm:
            return None
        if node not in self._SyncObj__raftMatchIndex or not self.is_follower(node):
            return None
        progress = self._progress_of(node)
        progress.heard_s = self.clock()
        unlinked = message.get("unlinked")
        progress.unlinked = [each for each in unlinked if isinstance(each, str)] if isinstance(unlinked, list) else []
        progress.answered = max(progress.answered, message["exchange"])
        if progress.in_flight is None or message["exchange"] >= progress.in_flight:
            # On a proven link, an exchange that a heartbeat has overtaken is not lost: it waits for the disk.
            if progress.in_flight == message["exchange"] or not progress.is_link_proven:
                progress.in_flight = None
            progress.is_link_proven = True
        return progress

    def on_append_answer(self, node: Node, progress: FollowerProgress, message: Message) -> None:
        """Note which entries the follower has, or where to try next if its log differs."""
        match_index, next_index = self._SyncObj__raftMatchIndex, self._SyncObj__raftNextIndex
        wanted = message["next_node_idx"]
        if not message["success"]:
            self._look_for_reversion(node, progress, message)
        if message["success"]:
            match_index[node] = max(match_index[node], wanted - 1)
            next_index[node] = match_index[node] + 1
            progress.matched_after = self._exchange
            self._acknowledged[node.id] = min(match_index[node], self.raftCommitIndex)
        elif wanted <= match_index[node] and message["exchange"] > progress.matched_after:
            # No late answer explains this: the follower has lost entries, as when its disk was put back.
            match_index[node], next_index[node] = 0, wanted
        elif message["reset"]:
            next_index[node] = max(match_index[node] + 1, min(wanted, self.journal.last.index + 1))

    def note_leader_log(self, node: Node, message: Message) -> None:
        """Remember what a leader has had on its disk, in case it comes back as a follower with less."""
        if isinstance(durable := message.get("durable_index"), int):
            self._acknowledged[node.id] = min(durable, message["commit_index"])

    def _look_for_reversion(self, node: Node, progress: FollowerProgress, message: Message) -> None:
        """Older versions send neither of the fields."""
        last, had = message.get("last_log_index"), self._acknowledged.get(node.id, 0)
        if message.get("objects"):
            self.reversions[self.node_id] = (
                f"node {node.id} has changes from entry {message['next_node_idx']} on that the leader lacks. Its"
                " daemon stops, and keeps them: `hivemind help recovery` says how to continue"
            )
        elif isinstance(last, int) and last < had and message["exchange"] > progress.matched_after:
            del self._acknowledged[node.id]
            # A node that joins again with an empty log has been told to.
            if last > 1:
                self.reversions[node.id] = f"its log had entry {had}, and now ends at {last}"

    def on_snapshot_answer(self, node: Node, progress: FollowerProgress, message: Message) -> None:
        """Continue the snapshot where the follower says, or go on with entries once the follower has installed it."""
        snapshot = progress.snapshot
        if snapshot is None or snapshot.index != message["snapshot"]:
            return
        if not message["done"]:
            snapshot.offset = message["offset"]
            return
        progress.close()
        match_index, next_index = self._SyncObj__raftMatchIndex, self._SyncObj__raftNextIndex
        match_index[node] = max(match_index[node], snapshot.index)
        next_index[node] = match_index[node] + 1
        progress.matched_after = self._exchange

    def _SyncObj__onBecomeLeader(self) -> None:
        for progress in self.progress.values():
            progress.close()
        self.progress = {}
        super()._SyncObj__onBecomeLeader()

    def _SyncObj__onNodeConnected(self, node: Node) -> None:
        super()._SyncObj__onNodeConnected(node)
        self._forget_in_flight(node)

    def _SyncObj__onReadonlyNodeConnected(self, node: Node) -> None:
        super()._SyncObj__onReadonlyNodeConnected(node)
        self._forget_in_flight(node)

    def _forget_in_flight(self, node: Node) -> None:
        """Do not wait for the exchange in flight: the old connection may have lost it, and its timeout is seconds."""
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
            next_index = self._SyncObj__raftNextIndex[node]
            if next_index <= self.journal.first.index:
                if self._send_chunk(node, progress, now_s):
                    return
            elif next_index <= (last := self.last_for(node)) or not self._SyncObj__raftMatchIndex[node]:
                self._send_entries(node, progress, now_s, next_index, last)
                return
        if self._owes_heartbeat(node, progress, now_s):
            self._send(node, progress, now_s, self._heartbeat(node))
        elif progress.in_flight is None and self._lacks_commit(node, progress) and self._may_send_commit(node, now_s):
            # With an exchange in flight, the message after its answer carries the commit index.
            self._send_commit(node, progress)

    def _lacks_commit(self, node: Node, progress: FollowerProgress) -> bool:
        matched = self._SyncObj__raftMatchIndex[node]
        # If the log no longer has the entry `matched`, a message cannot verify it, and so cannot commit anything.
        return progress.sent_commit < min(self.raftCommitIndex, matched) and self.journal.holds(matched)

    def _may_send_commit(self, node: Node, now_s: float) -> bool:
        """Voters wait a moment for an append that carries the commit index. Learners have waited for their round."""
        return now_s >= self.news_due_s or node not in self._SyncObj__otherNodes

    def last_for(self, node: Node) -> int:
        """The index of the newest entry that may be sent to `node` now."""
        return self.journal.last.index

    def _owes_heartbeat(self, node: Node, progress: FollowerProgress, now_s: float) -> bool:
        is_voter = node in self._SyncObj__otherNodes
        period_s = self.settings.heartbeat_s if is_voter else self.settings.learner_heartbeat_s
        # A little early, so that one tick sends all heartbeats that are due at about the same time.
        if now_s - progress.last_sent_s >= _NEARLY * period_s:
            return True
        return is_voter and progress.last_exchange <= self._confirm_after

    def _send_entries(self, node: Node, progress: FollowerProgress, now_s: float, next_index: int, last: int) -> None:
        count = min(self.settings.batch_entries, last + 1 - next_index)
        batch = self.journal.read(next_index, count, self.settings.batch_bytes) if count > 0 else []
        self._send_exchange(node, progress, now_s, self._append_message(next_index - 1, batch))

    def _heartbeat(self, node: Node) -> Message:
        matched = self._SyncObj__raftMatchIndex[node]
        return self._append_message(matched, []) if self.journal.holds(matched) else {"type": "append_entries"}

    def _send_commit(self, node: Node, progress: FollowerProgress) -> None:
        """Send the commit index in a message that needs no answer, which halves the traffic. Not a heartbeat."""
        self._post(node, progress, self._heartbeat(node) | {"quiet": True})

    def _append_message(self, previous: int, entries: list[Entry]) -> Message:
        term = self.journal.at(previous).term
        return {
            "type": "append_entries",
            "prevLogIdx": previous,
            "prevLogTerm": term,
            "entries": [[entry.command, entry.index, entry.term] for entry in entries],
        }

    def _send_chunk(self, node: Node, progress: FollowerProgress, now_s: float) -> bool:
        if progress.snapshot is None:
            progress.snapshot = self.snapshots.open_sending()
        if progress.snapshot is None:
            return False
        chunk = progress.snapshot.chunk(self.settings.snapshot_chunk_bytes)
        self._send_exchange(node, progress, now_s, {"type": "snapshot_chunk"} | chunk)
        return True

    def _send_exchange(self, node: Node, progress: FollowerProgress, now_s: float, message: Message) -> None:
        if self._send(node, progress, now_s, message):
            progress.in_flight, progress.in_flight_since_s = self._exchange, now_s

    def _send(self, node: Node, progress: FollowerProgress, now_s: float, message: Message) -> bool:
        sent = self._post(node, progress, message)
        progress.last_sent_s, progress.last_exchange = now_s, self._exchange
        return sent

    def _post(self, node: Node, progress: FollowerProgress, message: Message) -> bool:
        self._exchange += 1
        verified = message.get("prevLogIdx", 0) + len(message.get("entries", ()))
        progress.sent_commit = min(self.raftCommitIndex, verified)
        about = {"term": self.raftCurrentTerm, "commit_index": self.raftCommitIndex, "exchange": self._exchange}
        return self.transport.send(node, message | about | {"durable_index": self.journal.durable_index})
