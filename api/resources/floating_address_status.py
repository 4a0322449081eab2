"""Queries nodes for the floating addresses that they currently hold, which the replicated state does not record."""

from collections.abc import Mapping

import trio

from api.deps import MemberView
from consensus.model.node import NodeStatus
from consensus.store.state import State
from runtime.addresses.rpcs import ADDRESS_STATUS, AddressStatus
from runtime.container_access import GatewayError
from runtime.peers.rpc import NodeRpc


class AddressStatusFetcher:
    """Collects the nodes' floating address statuses for one API response.

    The response is built twice: the first pass records what it needs, and the second
    uses the fetched data.

    Attributes:
        is_wanted: whether the response shows a floating address.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._answers: dict[str, dict[str, AddressStatus]] = {}
        self.is_wanted = False

    def read(self) -> Mapping[str, Mapping[str, AddressStatus]]:
        """Mark the statuses as needed, and return those fetched so far, keyed by node and address."""
        self.is_wanted = True
        return self._answers

    async def fetch(self, nodes: NodeRpc, members: Mapping[str, MemberView], timeout_s: float) -> None:
        """Query every node that gossip considers alive.

        A node that is no longer eligible may still hold an address. Gossip is used because a node's replicated status
        does not change while there is no leader.
        """

        async def ask(node_id: str) -> None:
            try:
                self._answers[node_id] = await nodes.call(node_id, ADDRESS_STATUS, None)
            except GatewayError:
                return  # The response shows the node as unknown.

        with trio.move_on_after(min(timeout_s, ADDRESS_STATUS.timeout_s)):
            async with trio.open_nursery() as nursery:
                for node in self._state.nodes.values():
                    member = members.get(node.id)
                    if node.status is not NodeStatus.LEFT if member is None else member.state == "alive":
                        nursery.start_soon(ask, node.id)
