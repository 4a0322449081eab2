"""The follower's side of Raft's AppendEntries (Raft paper, section 5.3 and figure 2).

A follower truncates its log only on a conflict, and commits only entries that the same message verified against the
leader's log.

Stock PySyncObj truncates the log after `prevLogIdx` on every append, even applied entries. Its snapshot messages and
bare heartbeats advance the commit index over entries that were never compared with the leader's. Both bugs lost
acknowledged writes on all nodes after a SIGSTOP of the leader.
"""

from typing import Any

from consensus.raft.log_record import Entry
from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import Message, Node

from .errors import LogDiverged


class AppendEntriesReceiver(SyncObjBase):
    """Mixin that handles the leader's appends on a follower."""

    def __init__(self, **parts: Any) -> None:
        self._answered_exchange = 0
        """The request number of the append being handled, to be echoed in the response."""
        self._has_objected = False
        super().__init__(**parts)

    def on_append_entries(self, node: Node, message: Message) -> None:
        """Compare the leader's entries with the log, and append those that it lacks."""
        self._answered_exchange = message["exchange"]
        log = self.journal
        if "prevLogIdx" not in message:
            self.follow_leader(node, message, self.commit_index)
            self.respond_to_append(node, log.last.index + 1)
            return
        previous, previous_term = message["prevLogIdx"], message["prevLogTerm"]
        entries = [Entry(*entry) for entry in message["entries"]]
        if self._contradicts_committed_entries(previous, previous_term):
            self._report_divergence(node, max(previous, log.first.index))
            return
        if previous < log.first.index:
            # Compaction removed that entry. The log's first entry is committed, so the leader has the same one.
            previous, previous_term = log.first.index, log.first.term
            entries = [entry for entry in entries if entry.index > previous]
        if not log.has_index(previous) or log.entry_at(previous).term != previous_term:
            self.follow_leader(node, message, self.commit_index)
            self.respond_to_append(node, self._find_retry_index(previous), reset=True)
            return
        verified = previous
        while entries and log.has_index(verified + 1) and log.entry_at(verified + 1).term == entries[0].term:
            if log.entry_at(verified + 1).command != entries[0].command:
                # A sole voter whose disk was restored to an older state reuses the same terms for different entries.
                self._report_divergence(node, verified + 1)
                return
            verified += 1
            del entries[0]
        if not entries:
            self.follow_leader(node, message, verified)
            if not message.get("quiet"):
                self.respond_to_append(node, verified + 1, success=True)
            return
        if verified < self.commit_index:
            self._report_divergence(node, verified + 1)
            return
        message["prevLogIdx"], message["prevLogTerm"] = verified, log.entry_at(verified).term
        # The library unpacks and indexes each entry, which is quicker with the lists of the message.
        message["entries"] = message["entries"][-len(entries) :]
        message["commit_index"] = min(message["commit_index"], entries[-1].index)
        self.pass_to_pysyncobj(node, message)

    def _contradicts_committed_entries(self, index: int, term: int) -> bool:
        """Return whether a log with an entry of `term` at `index` cannot contain this node's committed entries."""
        first = self.journal.first
        if index < first.index:
            return term > first.term  # Terms never decrease along a log.
        return index <= self.commit_index and self.journal.entry_at(index).term != term

    def _report_divergence(self, node: Node, index: int) -> None:
        """Report to the leader that the two logs have diverged at entry `index`.

        Raises `LogDiverged` the second time.
        """
        if self._has_objected:
            raise LogDiverged(node.id, index, self.snapshots.path.parent)
        self._has_objected = True
        # Without a reset, the leader repeats its append. It could otherwise send a snapshot, which hides the conflict.
        answer = {"type": "next_node_idx", "next_node_idx": index, "reset": False, "success": False, "objects": True}
        self.transport.send(node, answer | {"exchange": self._answered_exchange})

    def _find_retry_index(self, previous: int) -> int:
        """Return the index the leader should try next: just past this log, or the start of the conflicting term."""
        log = self.journal
        if not log.has_index(previous):
            return log.last.index + 1
        term, index = log.entry_at(previous).term, previous
        while index - 1 > max(self.commit_index, log.first.index) and log.entry_at(index - 1).term == term:
            index -= 1
        return index

    def respond_to_append(self, node: Node, next_index: int, reset: bool = False, success: bool = False) -> None:
        """Send the response to an append, adding the request's number to PySyncObj's fields."""
        answer = {"type": "next_node_idx", "next_node_idx": next_index, "reset": reset, "success": success}
        if reset:
            answer["last_log_index"] = self.journal.last.index
        self.transport.send(node, answer | {"exchange": self._answered_exchange})
