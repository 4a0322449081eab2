"""Resolves node ids to the addresses of their peer channels (node-to-node RPC).

Gossip has the newest addresses. Until this node gossips, the addresses come from the replicated state. Until it has
that state, they come from the member that admitted it or from the `known_peers` file. The address of a seed node that
has responded overrides a stored address.
"""

from collections.abc import Iterable, Mapping

from consensus.replica.state_machine import StateMachine
from hivemind.cluster.known_peers import KnownPeer
from membership import Address, Member


class AddressBook:
    """Resolves node ids for the peer channel.

    Args:
        known_peers: the addresses that are known at the start.
    """

    def __init__(self, fsm: StateMachine, known_peers: Iterable[KnownPeer] = ()) -> None:
        self._fsm = fsm
        self.known_peers = tuple(known_peers)
        self._at_start: dict[str, Address] = {node_id: (host, port) for node_id, host, port in self.known_peers}
        self._members: Mapping[str, Member] = {}
        self._suggested: dict[str, Address] = {}

    def use_gossip_addresses(self, members: Mapping[str, Member]) -> None:
        """Start resolving addresses from `members`, the live view of the gossip membership."""
        self._members = members

    def set_override(self, node_id: str, address: Address) -> None:
        """Use `address` for the node until `clear_override` is called, unless gossip has a live address for it."""
        self._suggested[node_id] = address

    def clear_override(self, node_id: str) -> None:
        self._suggested.pop(node_id, None)

    def find_stored(self, node_id: str) -> Address | None:
        """Return the node's address from the replicated state, or else the address that was known at startup."""
        node = self._fsm.state.nodes.get(node_id)
        return self._at_start.get(node_id) if node is None else (node.facts.address, node.facts.peer_port)

    def resolve(self, node_id: str) -> Address | None:
        member = self._members.get(node_id)
        if member is not None and member.is_live:
            return member.endpoint
        if node_id in self._suggested:
            return self._suggested[node_id]
        node = self._fsm.state.nodes.get(node_id)
        if node is not None:
            return node.facts.address, node.facts.peer_port
        return member.endpoint if member is not None else self._at_start.get(node_id)

    def map_other_node_addresses(self, node_id: str) -> dict[str, Address]:
        """Return the stored addresses of all nodes except `node_id`, for joining gossip."""
        addresses = dict(self._at_start)
        for node in self._fsm.state.nodes.values():
            addresses[node.id] = (node.facts.address, node.facts.peer_port)
        addresses.pop(node_id, None)
        return addresses
