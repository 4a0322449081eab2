"""Raft membership changes: one voter at a time, with the voter set derived from the log.

See Ongaro's dissertation, sections 4.1 and 4.2. In stock PySyncObj, the check for a change in flight is dead code,
changes are made and undone on a set kept outside the log, a removed node never learns of its removal, and a leader
cannot remove itself.
"""

from typing import Any, Literal

from consensus.raft.log_record import Entry
from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import FAIL_REASON, Callback, Node

from .voter_set import VoterChange, decode_change, encode_voter_change, make_voter_change


class VoterChangeMixin(SyncObjBase):
    """Mixin that adds and removes voters, and keeps PySyncObj's node sets in sync with the log's voter set."""

    def __init__(self, **parts: Any) -> None:
        super().__init__(**parts)
        self.journal.added = self._on_entry_added
        self.journal.cut = self._on_log_truncated

    def propose_voter_change(self, kind: Literal["add", "rem"], node_id: str, callback: Callback) -> None:
        """Queue a membership change. `callback` gets REQUEST_DENIED if the change is not possible now."""
        change = make_voter_change(self.voter_history.latest, kind, node_id)
        if change is None:
            callback(None, FAIL_REASON.REQUEST_DENIED)
        else:
            self.queue_command(encode_voter_change(change), callback)

    def has_applied_own_term(self) -> bool:
        """Whether the leader has applied an entry of its own term.

        Before that, a change could overtake an older one that is not committed: the bug in single-server changes that
        Ongaro reported on raft-dev in 2015.
        """
        return self.last_applied >= (self.noop_index or 0)

    def sync_peers_with_voter_set(self) -> None:
        """Update PySyncObj's node sets to match the newest voter set in the log."""
        wanted = {Node(voter) for voter in self.voter_history.latest} - {Node(self.node_id)}
        for node in wanted - self.other_voters:
            self._add_voter_peer(node)
        for node in self.other_voters - wanted:
            self._remove_voter_peer(node)

    def _add_voter_peer(self, node: Node) -> None:
        self.other_voters.add(node)
        self.learners.discard(node)
        self.next_index.setdefault(node, self.journal.last.index + 1)
        self.match_index.setdefault(node, 0)
        self.transport.addNode(node)

    def _remove_voter_peer(self, node: Node) -> None:
        self.other_voters.discard(node)
        self.transport.dropNode(node)
        if self.is_leader():
            # The leader still replicates to it as a learner, so that it receives the entry of its own removal.
            self.learners.add(node)
            self.transport.add_learner(node)

    def _on_entry_added(self, entry: Entry) -> None:
        change = decode_change(entry.command)
        if change is not None:
            self.voter_history.append(entry.index, change.voters)
            self.sync_peers_with_voter_set()

    def _on_log_truncated(self, last_index: int) -> None:
        self.voter_history.truncate_after(last_index)
        self.sync_peers_with_voter_set()

    def may_append_voter_change(self, change: VoterChange) -> bool:
        """Whether the leader may append this change now."""
        if not self.has_applied_own_term():
            return False
        if self.voter_history.latest_index > self.commit_index:
            return False
        return change == make_voter_change(self.voter_history.latest, change.kind, change.node_id)
