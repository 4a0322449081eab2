"""Raft leader election with pre-vote, leader stickiness, and timeouts that adapt to slow disks.

The goal is that elections never disrupt a working cluster. In stock PySyncObj, a returning node drives the term up by
eleven, a rejected candidate gets no reply, and a repeated vote counts twice. The pre-vote follows Ongaro's
dissertation, section 9.6, and etcd's raft.

The election timeout is suspended while this node syncs its term and vote to disk. The next timeout is extended in
proportion to that sync, because the other voters need about as long. Timeouts also double with each term that ends
without a leader. So elections are quick on fast disks, and still complete on slow ones.
"""

import math
from typing import Any

import structlog

from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import CANDIDATE, FOLLOWER, Message, Node
from consensus.raft.voter_set import Admission

_log = structlog.get_logger()
_MAX_DOUBLINGS = 3
_SYNC_ALLOWANCE = 1.5
"""Extra wait for the other voters' syncs, as a multiple of this node's own sync time."""
_MAX_ALLOWANCE_S = 10.0
"""Cap on that wait: a sync delayed by a full disk or a paused process says nothing about other voters."""


class Elections(SyncObjBase):
    """Mixin that moves this node between the follower, candidate and leader roles."""

    def __init__(self, *, admission: Admission, **parts: Any) -> None:
        self._admission = admission
        clock = parts["clock"]
        self._contact_s: float = clock()
        self._timeout_s: float = parts["config"].election_timeout_max_s
        self._deadline_s: float = clock() + self._timeout_s
        self._pre_votes: set[str] | None = None
        """The voters that granted a pre-vote, or None if no pre-vote is in progress."""
        self._votes: set[str] = set()
        self._suspicion_s: float | None = None
        """When to start an early pre-vote because the leader refused a reconnection. Infinite once started."""
        self._syncing: object | None = None
        """A token for the term and vote that are being synced to disk, or None."""
        self._undisturbed_until_s = 0.0
        """The time before which no new election should start, because other voters may still be syncing."""
        self._leaderless_terms = 0
        self._leader_commit_index = 0
        """The commit index in the last message from a leader."""
        self.elections = 0
        super().__init__(**parts)

    @property
    def leader_contact_age_s(self) -> float:
        """Time since this node last heard from a leader."""
        return self.clock() - self._contact_s

    def predates_admission(self, index: int) -> bool:
        """Return whether the log's entry `index` is from before this node joined."""
        return not self._admission.is_reached_by(self.journal.entry_at(index).term, index)

    def start_election_if_due(self) -> None:
        """Forget a silent leader, and start an election after the timeout. Does nothing on the leader."""
        if self.is_leader():
            return
        if self.leader is not None and self.leader_contact_age_s > self.settings.leader_fallback_s:
            self.leader = None
        if not self._may_campaign():
            return
        if self.is_quorum({self.node_id}):
            if self.role != CANDIDATE or self.clock() >= self._deadline_s:
                self.campaign(transfer=False)
        elif self.clock() >= self._deadline_s:
            self._reset_election_timer()
            self.leader = None
            self._request_pre_votes()
        elif self._suspicion_s is not None and self.clock() >= self._suspicion_s:
            self._suspicion_s = math.inf
            self._request_pre_votes()

    def schedule_early_election(self) -> None:
        """Schedule an early election because the leader refused a reconnection, as when its process was killed.

        Voters that are still connected to the leader reject the pre-vote. The elections of the other voters are
        staggered by node id, so that they do not split the vote.
        """
        turn = sum(voter < self.node_id and voter != self.leader for voter in self.voter_history.latest)
        self._suspicion_s = self.clock() + (turn + 0.25) * self.settings.heartbeat_s / 2

    def next_election_s(self) -> float:
        """Return when `start_election_if_due` must next run unless the leader makes contact.

        Return infinity if it need not run.
        """
        campaign_s = min(self._deadline_s, self._suspicion_s or math.inf) if self._may_campaign() else math.inf
        if self.leader is None:
            return campaign_s
        return min(campaign_s, self._contact_s + self.settings.leader_fallback_s)

    def campaign(self, *, transfer: bool) -> None:
        """Start a new term and request votes. `transfer` is true if the leader asked for this election."""
        self.elections += 1
        self._pre_votes = None
        self._reset_election_timer()
        self.leader = None
        self.role = CANDIDATE
        self._persist_term_and_vote(self.term + 1, self.node_id)
        self._votes = set()
        term = self.term
        self._request_votes("request_vote", term, transfer=transfer)
        self.durability.call_when_durable(lambda: self.on_vote(self.node_id, term))

    def step_down(self, term: int, why: str) -> None:
        """Become a follower, in `term` if that is newer than the current one."""
        if self.is_leader():
            _log.info("raft_stepped_down", node_id=self.node_id, term=self.term, why=why)
            self.transport.forget_learners()
            # This node heard from a quorum within `leader_fallback_s`, or it would have stepped down earlier.
            self._contact_s = max(self._contact_s, self.clock() - self.settings.leader_fallback_s)
        if self.is_leader() or term > self.term:
            self.leader = None
        if term > self.term:
            self._persist_term_and_vote(term, None)
        self.role = FOLLOWER
        self._reset_election_timer()

    # Messages from a leader.

    def accept_leader(self, node: Node, message: Message) -> bool:
        """Accept the sender as leader and reset the election timer, unless its term is stale.

        For a stale term, reply with the current term and return False.
        """
        if message["term"] < self.term:
            self.transport.send(node, {"type": "stale", "term": self.term})
            return False
        if message["term"] > self.term or self.is_leader():
            self.step_down(message["term"], "a newer leader exists")
        self._contact_s = now_s = self.clock()
        self._leader_commit_index = message["commit_index"]
        self._pre_votes = self._suspicion_s = None
        if self._leaderless_terms or self._undisturbed_until_s or self._syncing:
            self._end_election()
        self._deadline_s = now_s + self._timeout_s
        return True

    def follow_leader(self, node: Node, message: Message, verified_index: int) -> None:
        """Record the leader and its commit index in PySyncObj, capping the index at `verified_index`."""
        commit_index = min(message.get("commit_index", 0), verified_index)
        self.pass_to_pysyncobj(node, {"type": "append_entries", "term": message["term"], "commit_index": commit_index})

    # Election messages.

    def on_pre_vote(self, node: Node, message: Message) -> None:
        """Respond to a pre-vote request with whether this node would vote for `node`.

        There is no response during an election: a rejection would make `node` sync the new term, which would delay its
        vote.
        """
        if self._syncing is not None or self.clock() < self._undisturbed_until_s:
            return
        term = message["term"]
        granted = term > self.term and not self._has_recent_leader_contact() and self._is_candidate_log_current(message)
        answer = {"type": "pre_vote_answer", "term": term, "granted": granted, "current": self.term}
        self.transport.send(node, answer)

    def on_pre_vote_response(self, node: Node, message: Message) -> None:
        """Count a pre-vote response, and start a real election once a quorum has granted its pre-vote."""
        if not message["granted"]:
            if message["current"] > self.term and not self.is_leader():
                self.step_down(message["current"], "a newer term exists")
        elif self._pre_votes is not None and message["term"] == self.term + 1:
            self._pre_votes.add(node.id)
            if self.is_quorum(self._pre_votes):
                self.campaign(transfer=False)

    def on_request_vote(self, node: Node, message: Message) -> None:
        """Vote for `node`, unless this node has a leader, has voted in that term, or has a newer log."""
        term = message["term"]
        if term > self.term:
            if self._has_recent_leader_contact() and not message["transfer"]:
                return
            self.step_down(term, "another node seeks votes")
        if term < self.term:
            self.transport.send(node, {"type": "stale", "term": self.term})
            return
        if self.is_leader() or self.voted_for not in (None, node.id):
            return
        if self._is_candidate_log_current(message):
            if self.voted_for is None:
                self._persist_term_and_vote(term, node.id)
            self._reset_election_timer()
            self.transport.send(node, {"type": "response_vote", "term": term})

    def on_vote(self, voter: str, term: int) -> None:
        """Count a vote, and become leader on reaching a quorum.

        This node's own vote counts once it is durable. Otherwise a sole voter could lead the same term again after a
        crash.
        """
        if self.role == CANDIDATE and term == self.term:
            self._votes.add(voter)
            if self.is_quorum(self._votes):
                # Late responses to pre-votes must not begin another term.
                self._pre_votes = None
                self._end_election()
                self.become_leader()

    def on_stale_term(self, message: Message) -> None:
        """Step down if a peer reports a newer term in response to one of this node's messages."""
        if message["term"] > self.term:
            self.step_down(message["term"], "a newer term exists")

    def on_timeout_now(self, node: Node, message: Message) -> None:
        """Campaign at once if the current leader asks for it."""
        if message["term"] == self.term and node == self.leader and self.is_voter():
            self.campaign(transfer=True)

    def _persist_term_and_vote(self, term: int, voted_for: str | None) -> None:
        """Change the term or the vote, and suspend the election timeout until they are durable."""
        self._leaderless_terms += term > self.term
        self.set_term_and_vote(term, voted_for)
        self._pre_votes = self._suspicion_s = None
        self._syncing = token = object()
        began_s = self.clock()

        def resume() -> None:
            if self._syncing is token:
                self._syncing, now_s = None, self.clock()
                self._undisturbed_until_s = now_s + min(_MAX_ALLOWANCE_S, _SYNC_ALLOWANCE * (now_s - began_s))
                self._reset_election_timer()
                self.pump_soon()

        self.durability.call_when_durable(resume)

    def _end_election(self) -> None:
        self._syncing, self._undisturbed_until_s, self._leaderless_terms = None, 0.0, 0
        self._reset_election_timer()

    def _may_campaign(self) -> bool:
        return self._syncing is None and not self.storage_full and self._is_eligible_for_leadership()

    def _is_eligible_for_leadership(self) -> bool:
        """Return whether this node is a voter, or its removal may still be uncommitted.

        A node being removed may be the only one that has the removal entry, and then no other node can be elected
        (Ongaro's dissertation, 4.2.2).

        A node that lacks committed entries must never lead. The current voters would refuse it, but its log may name
        former ones: a replacement machine replays the time when its name was the only voter. The stored
        admission shows this even after a restart. The leader's commit index covers admissions by older versions.
        """
        last = self.journal.last.index
        if self.predates_admission(last) or last < self._leader_commit_index:
            return False
        history = self.voter_history
        if self.is_voter():
            return True
        known_committed = max(self.commit_index, self.committed_voters_index)
        return history.latest_index > known_committed and self.node_id in history.at(history.latest_index - 1)

    def _reset_election_timer(self) -> None:
        """Draw a new random election timeout. For speed, heartbeats reuse the timeout and only move the deadline."""
        settings = self.settings
        # One split vote is bad luck. More of them mean that the timeout is too short.
        stretch = 2 ** min(_MAX_DOUBLINGS, max(0, self._leaderless_terms - 1))
        self._timeout_s = stretch * self.rng.uniform(settings.election_timeout_min_s, settings.election_timeout_max_s)
        self._deadline_s = max(self.clock(), self._undisturbed_until_s) + self._timeout_s

    def _request_votes(self, kind: str, term: int, *, transfer: bool = False) -> None:
        last = self.journal.last
        for node in self.other_voters:
            message = {"type": kind, "term": term, "last_log_index": last.index, "last_log_term": last.term}
            self.transport.send(node, message | {"transfer": transfer})

    def _request_pre_votes(self) -> None:
        self._pre_votes = {self.node_id}
        self._request_votes("pre_vote", self.term + 1)

    def _has_recent_leader_contact(self) -> bool:
        if self.is_leader():
            return True
        if self.leader is None or self._suspicion_s is not None:
            return False
        return self.leader_contact_age_s < self.settings.election_timeout_min_s

    def _is_candidate_log_current(self, message: Message) -> bool:
        last = self.journal.last
        return (message["last_log_term"], message["last_log_index"]) >= (last.term, last.index)
