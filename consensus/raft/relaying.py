"""Relays Raft messages through a third voter when two nodes cannot connect (a partial partition).

Stock PySyncObj needs a direct link between the leader and each follower. `relay_routes` explains how routes are found.
Relayed messages may overtake direct ones, which Raft tolerates.
"""

from collections.abc import Callable
from typing import Any

from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import Message, Node

from .messages import RELAY_MESSAGE_TYPES


class Relaying(SyncObjBase):
    """Mixin that requests relays for this node, and relays messages for other nodes."""

    def __init__(self, **parts: Any) -> None:
        self.may_relay: Callable[[], bool] = lambda: True
        """Returns whether every node's version supports the relay messages."""
        super().__init__(**parts)

    def request_relays(self) -> None:
        """Request relays to the nodes that this node needs but cannot connect to."""
        transport = self.transport
        unlinked = self._list_unlinked_nodes()
        if not self.is_voter() and (leader := self.leader) is not None:
            # Learners ask only about the leader, so that hundreds of them do not all ask about a voter that is down.
            unlinked &= {leader.id}
        transport.expire_relay_routes()
        if targets := transport.relays.choose_targets_needing_relay(unlinked, self.clock()):
            self.send_relay_request(targets)

    def send_relay_request(self, targets: list[str]) -> None:
        """Ask the linked voters to relay to `targets`."""
        if self.may_relay():
            for node_id in self.transport.list_linked_voters():
                self.transport.send(Node(node_id), {"type": "relay_request", "targets": targets})

    def _list_unlinked_nodes(self) -> set[str]:
        """Return the nodes that this node needs but has no link to. The leader may not be in its voter set yet."""
        unlinked, leader = self.transport.list_unlinked_nodes(), self.leader
        if leader is not None and leader.id != self.node_id and not self.transport.is_linked(leader.id):
            unlinked.add(leader.id)
        return unlinked

    def on_relay_request(self, node: Node, message: Message) -> None:
        """Offer to relay to the targets to which this node has a link."""
        transport = self.transport
        targets = [each for each in message["targets"] if isinstance(each, str) and each != self.node_id]
        if node == self.leader:
            # Open links to the targets that have none to this node.
            for target in targets:
                transport.record_contact(Node(target))
        if linked := [target for target in targets if transport.is_linked(target)]:
            transport.record_contact(node)
            transport.send(node, {"type": "relay_offer", "targets": linked})

    def on_relay_offer(self, node: Node, message: Message) -> None:
        unlinked = self._list_unlinked_nodes()
        for target in message["targets"]:
            if isinstance(target, str) and target in unlinked:
                self.transport.add_relay_route(target, node.id)

    def forward_relay_message(self, node: Node, message: Message) -> None:
        """Forward a message to its target, but only over a direct link: routes have a single hop."""
        if self.transport.is_linked(message["to"]):
            self.transport.send(Node(message["to"]), {"type": "relayed", "sender": node.id, "body": message["body"]})

    def on_relayed_message(self, message: Message) -> None:
        if message["body"].get("type") not in RELAY_MESSAGE_TYPES and message["sender"] != self.node_id:
            self.receive(message["sender"], message["body"])

    def list_broken_links(self) -> set[tuple[str, str]]:
        """Return the (source, target) pairs of responsive nodes that cannot connect. Empty on a non-leader.

        Each node has links to the voters, and the leader also to learners. Other pairs are not observed.
        """
        if not self.is_leader():
            return set()
        responding = {node.id for node in self.followers() if self.answers(node)}
        broken = {(self.node_id, each) for each in responding if not self.transport.is_linked(each)}
        for source in responding:
            broken.update(
                (source, target)
                for target in self.progress[Node(source)].unlinked
                if target in responding or target == self.node_id
            )
        return broken
