"""Implements PySyncObj's `Transport` on `RaftLinks`, with node ids for addresses and without pickle.

It opens no listening socket. A node keeps links to the other voters and to its *guests*: nodes that send it messages
but are not in its voter set. Guests are learners, or voters that are not in this node's log yet. A guest's link is
closed after a period of silence, unless `keep_guests` renews it.
"""

from collections.abc import Callable
from typing import Any, Protocol

from pysyncobj.transport import Transport

from consensus.raft.group_commit import GroupCommitter
from consensus.raft.interfaces import RaftLinks
from consensus.raft.pysyncobj_types import Message, Node
from consensus.raft.relay_routes import RelayRoutes

from .journal import Journal

_DURABLE_MESSAGE_TYPES = frozenset({"response_vote", "request_vote"})
"""Message types that are held back until the sender's term and vote are durable."""


class RaftCoreView(Protocol):
    """The part of the Raft core that the transport reads and notifies."""

    node_id: str
    journal: Journal
    durability: GroupCommitter
    clock: Callable[[], float]
    term: int
    leader: Node | None
    other_voters: set[Node]
    learners: set[Node]

    def on_voter_connected(self, node: Node) -> None: ...
    def on_learner_connected(self, node: Node) -> None: ...
    def on_disconnected(self, node: Node) -> None: ...
    def forget_learner(self, node: Node) -> None: ...
    def announce_to(self, node_id: str) -> None: ...


class LinkTransport(Transport):  # type: ignore[misc]
    """Manages a Raft node's links and routes its messages. PySyncObj creates it through `make_transport_factory`."""

    def __init__(self, links: RaftLinks, raft: RaftCoreView, others: set[Node]) -> None:
        super().__init__(raft, None, others)
        self._links = links
        self._raft = raft
        self._voters: set[str] = set()
        self._guests: dict[str, float] = {}
        """When each guest was last heard from."""
        self._learners: set[str] = set()
        self._up: set[str] = set()
        self._hints: set[str] = set()
        self._removed_since_s: dict[str, float] = {}
        self.relays = RelayRoutes()

    @property
    def ready(self) -> bool:
        return True

    def start(self) -> None:
        """Open the links to the other voters. The receiver must be listening already."""
        for node in self._raft.other_voters:
            self.addNode(node)

    def addNode(self, node: Node) -> None:
        """Keep a link to a voter."""
        if node.id == self._raft.node_id:
            return
        self._voters.add(node.id)
        self._learners.discard(node.id)
        if node.id in self._guests:
            del self._guests[node.id]
        else:
            self._links.connect(node.id)
        if self._is_reachable(node.id):
            self._raft.on_voter_connected(node)

    def dropNode(self, node: Node) -> None:
        """Keep the link to a removed voter open until it falls silent, so that the node still learns of its removal."""
        if node.id in self._voters:
            self._voters.discard(node.id)
            self._guests[node.id] = self._raft.clock()

    def send(self, node: Node, message: Message) -> bool:
        """Send `message`, and return False if it was dropped.

        Votes, vote requests and append acknowledgements are held until the state that they report is durable.
        """
        message["from_term"] = term = self._raft.term
        kind = message["type"]
        if kind == "next_node_idx" and not self._voters <= self._up:
            message["unlinked"] = sorted(self._voters - self._up)
        if kind in _DURABLE_MESSAGE_TYPES or (kind == "next_node_idx" and self._acks_unsynced_entries(message)):
            self._raft.durability.call_when_durable(lambda: self._send_if_term_unchanged(term, node, message))
            return True
        return self._send_directly_or_by_relay(node.id, message)

    def _send_directly_or_by_relay(self, node_id: str, message: Message) -> bool:
        if (relay := self.relays.by_target.get(node_id)) is None:
            return self._links.send(node_id, message)
        envelope = {"type": "relay", "to": node_id, "body": message, "from_term": message["from_term"]}
        return self._links.send(relay, envelope)

    def _acks_unsynced_entries(self, message: Message) -> bool:
        # Heartbeat responses cover only durable entries, so a follower can send them during an fdatasync.
        return bool(message["success"]) and message["next_node_idx"] - 1 > self._raft.journal.durable_index

    def _send_if_term_unchanged(self, term: int, node: Node, message: Message) -> None:
        if self._raft.term == term:
            self._send_directly_or_by_relay(node.id, message)

    def destroy(self) -> None:
        """Close all links."""
        for node_id in (*self._voters, *self._guests, *self._hints):
            self._links.disconnect(node_id)

    # Links to non-voters: guests, and hints (nodes that may know the leader).

    def record_contact(self, node: Node) -> None:
        """Record a message from `node`, and keep a link open for responding to it."""
        if node.id in self._voters:
            return
        if node.id not in self._guests:
            self._links.connect(node.id)
        self._guests[node.id] = self._raft.clock()

    def keep_guests(self, node_ids: set[str], max_new: int) -> None:
        """Keep the links to the non-voters among `node_ids` open. At most `max_new` become guests in one call."""
        self._guests.update(dict.fromkeys(node_ids & self._guests.keys(), self._raft.clock()))
        for node_id in sorted(node_ids - self._guests.keys() - self._voters)[:max_new]:
            self.record_contact(Node(node_id))

    def list_incoming_non_voters(self) -> set[str]:
        """Return the non-voters that have a link to this node, and have not been removed from the cluster."""
        incoming = self._links.list_incoming_links() - self._voters - {self._raft.node_id}
        return {node_id for node_id in incoming if not self.is_removed(node_id)}

    def is_removed(self, node_id: str) -> bool:
        return self._links.is_removed(node_id)

    def add_learner(self, node: Node) -> None:
        """Replicate to `node`, unless it is a voter."""
        if node.id in self._voters:
            return
        self.record_contact(node)
        self._learners.add(node.id)
        if self._is_reachable(node.id) and node not in self._raft.learners:
            self._raft.on_learner_connected(node)

    def add_leader_hints(self, voters: set[str]) -> None:
        """Keep links to the nodes in `voters` too, because they may know the leader."""
        for node_id in voters - self._hints - {self._raft.node_id}:
            if node_id not in self._voters and node_id not in self._guests:
                self._links.connect(node_id)
        self._hints |= voters - {self._raft.node_id}

    def list_reachable_voters(self) -> set[str]:
        """Return the voters and hinted nodes that are reachable, directly or through a relay."""
        return {node_id for node_id in self._voters | self._hints if self._is_reachable(node_id)}

    def expire_silent_non_voters(self, now_s: float, silence_s: float) -> None:
        """Forget the nodes outside the voter set that have been silent for more than `silence_s`."""
        for node_id in [guest for guest, heard_s in self._guests.items() if now_s - heard_s > silence_s]:
            del self._guests[node_id]
            self._forget_learner(node_id)
            if node_id not in self._hints:
                self._links.disconnect(node_id)
                self._up.discard(node_id)

    def close_links_of_removed_nodes(self, now_s: float, grace_s: float) -> None:
        """Close the link of each non-voter that was removed more than `grace_s` ago. Its next handshake is rejected.

        Until then, a new leader can still send it the entry of its removal, for which a leaving node waits.
        """
        removed = filter(self.is_removed, self._links.list_incoming_links() - self._voters)
        self._removed_since_s = {node_id: self._removed_since_s.get(node_id, now_s) for node_id in removed}
        for node_id, since_s in self._removed_since_s.items():
            if now_s - since_s > grace_s:
                self._links.close_incoming_link(node_id)

    def forget_learners(self) -> None:
        """Stop replicating to learners after losing leadership."""
        for node_id in list(self._learners):
            self._forget_learner(node_id)

    def _forget_learner(self, node_id: str) -> None:
        self._learners.discard(node_id)
        if Node(node_id) in self._raft.learners:
            self._raft.forget_learner(Node(node_id))

    # Routes through other voters.

    def is_linked(self, node_id: str) -> bool:
        return node_id in self._up

    def list_linked_voters(self) -> list[str]:
        return sorted(self._voters & self._up)

    def list_unlinked_nodes(self) -> set[str]:
        """Return the voters and learners to which this node has no link."""
        return (self._voters | self._learners) - self._up

    def add_relay_route(self, node_id: str, relay: str) -> None:
        """Send to `node_id` through `relay`, if that is linked and `node_id` is not."""
        if (
            node_id not in self._up
            and relay in self._up
            and self.relays.accept_offer(node_id, relay, self._raft.clock())
        ):
            self._report_connected(node_id)

    def expire_relay_routes(self) -> None:
        for node_id in self.relays.expire(self._up, self._raft.clock()):
            if node_id not in self._up:
                self._raft.on_disconnected(Node(node_id))

    def _is_reachable(self, node_id: str) -> bool:
        return node_id in self._up or node_id in self.relays.by_target

    # Events of the links.

    def link_up(self, node_id: str) -> None:
        self._up.add(node_id)
        self.expire_relay_routes()
        self._report_connected(node_id)

    def _report_connected(self, node_id: str) -> None:
        if node_id in self._voters:
            self._raft.on_voter_connected(Node(node_id))
        elif node_id in self._learners:
            self._raft.on_learner_connected(Node(node_id))
        if node_id in self._voters or node_id in self._hints or Node(node_id) == self._raft.leader:
            self._raft.announce_to(node_id)

    def link_down(self, node_id: str) -> None:
        self._up.discard(node_id)
        self.expire_relay_routes()
        if not self._is_reachable(node_id):
            self._raft.on_disconnected(Node(node_id))


def make_transport_factory(links: RaftLinks) -> Callable[[Any, Node, set[Node]], LinkTransport]:
    """Return a factory of `LinkTransport`s on `links`, to pass to SyncObj as `transportClass`."""

    def make(raft: Any, _self_node: Node, others: set[Node]) -> LinkTransport:
        return LinkTransport(links, raft, others)

    return make
