"""How a leader finds its learners, which are not recorded in the Raft log.

Every node keeps links to the voters, and each voter keeps links back. A new leader therefore knows its learners and
needs no handshake to reach them. The other voters offer it their links as relays, which covers the learners that cannot
reach the leader or do not know it yet. A node also announces itself on each new link, and periodically while it hears
no leader.

Only a node that has itself connected to a member becomes a learner. The members in the replicated state are no
substitute: after a restore, they may be running in another cluster.
"""

import itertools
import math
from collections.abc import Iterable
from typing import Any

from consensus.raft.config import RaftConfig
from consensus.raft.pysyncobj_types import Message, Node

from .learner_replication import LearnerReplication
from .membership_changes import VoterChangeMixin
from .relaying import Relaying

_ADOPTIONS_PER_TICK = 16
_NEW_LINKS_PER_ROUND = 32
"""Limits the TLS handshakes that one round of maintenance starts."""


def is_announcement_due(
    config: RaftConfig, *, announced_age_s: float, contact_age_s: float, is_voter: bool, knows_leader: bool
) -> bool:
    """Return whether a follower must announce itself to the voters, because it is not hearing from a leader.

    A voter does so after a longer silence: it may have been removed while it was unreachable.
    """
    if announced_age_s < config.learner_heartbeat_s:
        return False
    if is_voter:
        return contact_age_s >= config.leader_fallback_s
    return not knows_leader or contact_age_s >= 2 * config.learner_heartbeat_s


class LearnerDiscovery(LearnerReplication, VoterChangeMixin, Relaying):
    """Mixin that brings learners and the leader together."""

    def __init__(self, **parts: Any) -> None:
        self._announced_s = 0.0
        self._announcers: set[str] = set()
        """The nodes that have announced themselves to this follower since the last maintenance."""
        self._met_term = 0
        """The term of the last leader that `meet_new_leader` has handled."""
        self._adoptions: dict[str, str | None] = {}
        """The nodes to which this leader has yet to start replicating, each with a relay if one was offered."""
        self._next_adoption_s = -math.inf
        super().__init__(**parts)

    # On a follower.

    def announce_to(self, node_id: str) -> None:
        """Ask a node that may be the leader for replication."""
        if not self.is_leader():
            self.transport.send(Node(node_id), {"type": "learner", "last_log_index": self.journal.last.index})

    def announce_if_due(self, contact_age_s: float) -> None:
        """Announce this node to every reachable voter, if it is not hearing from a leader."""
        now_s = self.clock()
        if is_announcement_due(
            self.settings,
            announced_age_s=now_s - self._announced_s,
            contact_age_s=contact_age_s,
            is_voter=self.is_voter(),
            knows_leader=self.leader is not None,
        ):
            self._announced_s = now_s
            for node_id in self.transport.list_reachable_voters():
                self.announce_to(node_id)

    def meet_new_leader(self, leader: Node) -> None:
        """Once per term, offer the leader this voter's learners, and ask for a relay if it has no link to it."""
        if self._met_term == self.term:
            return
        self._met_term = self.term
        self.transport.relays.last_leader = leader.id
        if not self.transport.is_linked(leader.id):
            self.send_relay_request([leader.id])
        elif self.is_voter():
            self._offer_to_leader(self.transport.list_incoming_non_voters())

    def maintain_learner_links(self) -> None:
        """Keep links to the nodes that the next leader will need, and pass announcements on to the current one."""
        announcers, self._announcers = self._announcers, set()
        if not self.is_leader():
            linked = self.transport.list_incoming_non_voters() if self.is_voter() else set()
            self.transport.keep_guests(linked | announcers, _NEW_LINKS_PER_ROUND)
            self._offer_to_leader(announcers)

    def _offer_to_leader(self, node_ids: Iterable[str]) -> None:
        leader, transport = self.leader, self.transport
        targets = sorted(each for each in node_ids if transport.is_linked(each) and not self.is_other_voter(each))
        if targets and leader is not None and transport.is_linked(leader.id) and self.may_relay():
            transport.send(leader, {"type": "relay_offer", "targets": targets})

    # On the leader.

    def on_learner_announcement(self, node: Node, message: Message) -> None:
        """Replicate to the sender if this node leads. Otherwise remember the sender for the leader."""
        if not self.is_leader():
            self._announcers.add(node.id)
            return
        self.transport.add_learner(node)
        if node not in self.learners:
            return
        if message["last_log_index"] < self.match_index.get(node, 0):
            # The node has lost entries that it acknowledged: it returned under the same name with an empty disk.
            self.match_index[node] = 0
            self.next_index[node] = self.journal.last.index + 1
        self.repeat_first_request(node)

    def on_relay_offer(self, node: Node, message: Message) -> None:
        """Use the offered routes, and on the leader queue the targets that are not its followers yet."""
        super().on_relay_offer(node, message)
        if self.is_leader():
            for target in message["targets"]:
                if isinstance(target, str) and target != self.node_id and not self.is_follower(Node(target)):
                    self._adoptions[target] = node.id
                    self.wants_pump = True

    def adopt_learners(self) -> None:
        """Start replicating to the next batch of queued nodes, if it is due."""
        now_s = self.clock()
        if now_s < self.next_adoption_s():
            return
        batch = list(itertools.islice(self._adoptions, _ADOPTIONS_PER_TICK))
        for node_id in batch:
            relay = self._adoptions.pop(node_id)
            if not self.transport.is_removed(node_id):
                self.transport.add_learner(Node(node_id))
                if relay is not None:
                    self.transport.add_relay_route(node_id, relay)
        self._next_adoption_s = now_s + len(batch) * self.settings.learner_adoption_s
        # An inline tick does not schedule the next batch.
        self.wants_pump = True

    def next_adoption_s(self) -> float:
        """Return when `adopt_learners` must next run, or infinity.

        A leader knows of all removals only once it has applied an entry of its own term.
        """
        return self._next_adoption_s if self._adoptions and self.has_applied_own_term() else math.inf

    def become_leader(self) -> None:
        self._adoptions = dict.fromkeys(sorted(self.transport.list_incoming_non_voters()))
        super().become_leader()
