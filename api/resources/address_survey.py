"""Asks nodes which floating addresses they hold, which the replicated state does not say."""

from __future__ import annotations

from collections.abc import Mapping

import trio

from api.deps import MemberView
from consensus.model.node import NodeStatus
from consensus.store.state import State
from runtime.addresses.services import ADDRESS_STATUS, AddressStatus
from runtime.container_access import GatewayError
from runtime.peers.nodes import Nodes


class AddressSurvey:
    """The answers of the nodes for one response, which is made twice, as with a `MirrorSurvey`.

    Attributes:
        is_wanted: whether the response shows a floating address.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._answers: dict[str, dict[str, AddressStatus]] = {}
        self.is_wanted = False

    def read(self) -> Mapping[str, Mapping[str, AddressStatus]]:
        """Return the statuses by node and address, of the nodes that have answered."""
        self.is_wanted = True
        return self._answers

    async def fetch(self, nodes: Nodes, members: Mapping[str, MemberView], timeout_s: float) -> None:
        """Ask all nodes that gossip does not doubt: one that is no candidate any more may still have an address.

        Gossip decides, because the replicated status of a node stays as it is while there is no leader.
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
