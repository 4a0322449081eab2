"""The Raft core: combines PySyncObj with the protocol mixins, dispatches messages and runs ticks.

Each mixin implements one part of Raft, in a module of that name. A tick is one pass over pending messages, proposals,
replication and applying.
"""

from collections import deque
from typing import Any

import structlog

from consensus.raft.leadership_transfer import LeadershipTransfer
from consensus.raft.learner_discovery import LearnerDiscovery
from consensus.raft.pysyncobj_types import FAIL_REASON, LEADER, Callback, Message, Node

from .applying import ApplyMixin
from .commitment import CommitAndQuorumMixin
from .elections import Elections
from .log_compaction import Compaction
from .log_matching import AppendEntriesReceiver
from .messages import is_well_formed
from .voter_set import VoterSet, decode_change

_log = structlog.get_logger()
_INBOX_MAX = 10_000


class Core(
    Elections,
    AppendEntriesReceiver,
    LearnerDiscovery,
    CommitAndQuorumMixin,
    LeadershipTransfer,
    ApplyMixin,
    Compaction,
):
    """One node's non-blocking Raft logic. Consumes messages and commands, sends messages, applies entries."""

    def __init__(
        self, *, applied_index: int, committed_voters: tuple[int, VoterSet], commit_index: int = 0, **parts: Any
    ) -> None:
        self._inbox: deque[tuple[str, Message]] = deque()
        self._batch_entries = 0
        """Size of the most recent batch of appended commands."""
        self._chores_s = 0.0
        super().__init__(**parts)
        self.committed_voters_index, self.committed_voters = committed_voters
        self.last_applied = applied_index
        self.commit_index = max(applied_index, commit_index)

    def receive(self, node_id: str, body: Any) -> None:
        """Queue a received message for the next tick. Drop it if it is malformed or the queue is full."""
        if not is_well_formed(body) or len(self._inbox) >= _INBOX_MAX:
            _log.warning("raft_message_dropped", node_id=self.node_id, peer=node_id)
            return
        self._inbox.append((node_id, body))

    def on_link_refused(self, node_id: str) -> None:
        """Handle a refused reconnection to a node. If it is the leader, suspect that its process has exited."""
        if Node(node_id) == self.leader:
            self.schedule_early_election()

    def tick(self) -> None:
        """Run one tick: handle messages, commit, replicate, and apply entries.

        Applying is limited by a time budget. The caller starts an fdatasync afterwards, so messages to followers leave
        before the sync.
        """
        self.wants_pump = False
        if self._inbox:
            self._handle_queued_messages()
        self.start_election_if_due()
        self.advance_commit()
        if self.has_commands:
            self._append_queued_commands()
        if self.role == LEADER:
            self.replicate()
            self.check_quorum()
            self.transfer_if_caught_up()
        if self.last_applied < self.commit_index:
            if self.role != LEADER and self.is_voter():
                # Start the sync before applying: the leader needs it to commit new entries, but does not wait for this
                # node to apply older ones.
                self.durability.start_flush()
            self.apply_committed_entries()
            self.compact_if_due()
        if self.role == LEADER:
            self.adopt_learners()
            if self.learners:
                self.replicate_to_learners()
        self._run_maintenance()

    def _handle_queued_messages(self) -> None:
        """Handle queued messages within a time budget, because hundreds of learners may respond at once."""
        end_s = self.clock() + self.settings.inbox_slice_s
        while self._inbox:
            node_id, message = self._inbox.popleft()
            self._dispatch(Node(node_id), message)
            if self._inbox and self.clock() >= end_s:
                self.wants_pump = True
                return

    def next_tick_s(self) -> float:
        """Return the `clock` time at which the next tick is due, unless a message or command arrives first."""
        due_s = self._chores_s + 2 * self.settings.look_around_s
        if self.is_leader():
            return min(due_s, self.next_heartbeat_s(), self.next_round_s(), self.next_adoption_s())
        return min(due_s, self.next_election_s())

    def _run_maintenance(self) -> None:
        """Run periodic maintenance: find relays, announce this node to the leader, and update the links to non-voters.

        This is due every `look_around_s`. It is not urgent, so it waits for a tick that runs anyway, and forces a tick
        only after twice that interval.
        """
        now_s = self.clock()
        if now_s >= self._chores_s + self.settings.look_around_s:
            self._chores_s = now_s
            self.request_relays()
            self.announce_if_due(self.leader_contact_age_s)
            self.maintain_learner_links()
            self.transport.expire_silent_non_voters(now_s, self.settings.guest_expiry_s)
            self.transport.close_links_of_removed_nodes(now_s, self.settings.guest_expiry_s)

    def _dispatch(self, node: Node, message: Message) -> None:
        """Dispatch a peer's message to the mixin that handles its type.

        `messages` lists the fields of each type, and `receive` has validated them. PySyncObj handles a message itself
        only when a mixin calls `pass_to_pysyncobj`.
        """
        kind = message["type"]
        if kind not in ("learner", "relay_request"):
            # Learner and relay requests open a return link only if this node leads, or can relay for the sender.
            self.transport.record_contact(node)
        match kind:
            # From the leader to a follower.
            case "append_entries":
                if self.accept_leader(node, message):
                    self.record_leader_durable_index(node, message)
                    self.on_append_entries(node, message)
                    self.meet_new_leader(node)
            case "snapshot_chunk":
                if self.accept_leader(node, message):
                    self.on_snapshot_chunk(node, message)
            case "timeout_now":
                self.on_timeout_now(node, message)
            # From a follower to the leader.
            case "next_node_idx":
                if (progress := self.record_response(node, message)) is not None:
                    self.on_append_response(node, progress, message)
            case "snapshot_answer":
                if (progress := self.record_response(node, message)) is not None:
                    self.on_snapshot_response(node, progress, message)
            case "learner":
                self.on_learner_announcement(node, message)
            # Between voters, for elections.
            case "pre_vote":
                self.on_pre_vote(node, message)
            case "pre_vote_answer":
                self.on_pre_vote_response(node, message)
            case "request_vote":
                self.on_request_vote(node, message)
            case "response_vote":
                self.on_vote(node.id, message["term"])
            # To the sender of a message with an old term.
            case "stale":
                self.on_stale_term(message)
            # In a partial partition.
            case "relay_request":
                self.on_relay_request(node, message)
            case "relay_offer":
                self.on_relay_offer(node, message)
            case "relay":
                self.forward_relay_message(node, message)
            case "relayed":
                self.on_relayed_message(message)
            case _:
                raise AssertionError(f"no case handles messages of type {kind}")

    def _append_queued_commands(self) -> None:
        """Append queued commands to the log, within a time budget. A non-leader fails them with NOT_LEADER.

        During a leadership transfer, commands stay queued until another node leads or the transfer ends.
        """
        if self.is_leader() and self.transferring:
            return
        leads, before = self.is_leader() and not self.storage_full, self.journal.last.index
        end_s = self.clock() + self.settings.inbox_slice_s
        while (queued := self.take_command()) is not None:
            if leads:
                self._append_command(*queued)
            else:
                self.call_proposal_callback(queued[1], None, FAIL_REASON.NOT_LEADER)
            if self.clock() >= end_s:
                self.wants_pump = True
                break
        self._batch_entries = self.journal.last.index - before

    def _append_command(self, command: bytes, callback: Callback) -> None:
        change = decode_change(command)
        if change is not None and not self.may_append_voter_change(change):
            self.call_proposal_callback(callback, None, FAIL_REASON.REQUEST_DENIED)
            return
        index, term = self.journal.last.index + 1, self.term
        self.journal.add(command, index, term)
        self.awaiting_commit[index].append((term, callback))

    def is_quiet(self) -> bool:
        """Return whether the node is idle enough to send a new proposal immediately instead of batching it.

        A sole voter always batches, because it would otherwise sync the log for each command.
        """
        if self._batch_entries > 1 or self.durability.flushing or not self.other_voters:
            return False
        return not self.is_awaiting_responses()

    def set_storage_full(self, full: bool) -> None:
        """Record whether the disk is full. A leader with a full disk steps down."""
        if self.storage_full != full:
            self.pump_soon()
        self.storage_full = full
        if full and self.is_leader():
            self.step_down(self.term, "no room on disk")

    def has_follower_without(self, index: int) -> bool:
        """Return whether this node leads, and a connected follower has not acknowledged the entry `index`."""
        connected = self.followers() & self.connected if self.is_leader() else ()
        return any(self.match_index.get(node, 0) < index for node in connected)

    def follower_lags(self) -> dict[str, int]:
        """Return how many committed entries each follower is known to lack. Empty unless this node is the leader."""
        if not self.is_leader():
            return {}
        commit = self.commit_index
        return {node.id: max(0, commit - self.match_index.get(node, 0)) for node in self.followers()}
