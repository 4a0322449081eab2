"""What the nodes say about floating addresses."""

from collections.abc import Callable

import trio

from consensus.queries.network.floating_addresses import list_candidate_nodes
from consensus.store.state import State
from runtime.addresses.rpcs import AddressStatus, ProbeRequest, ProbeResult
from runtime.container_access import NodeUnreachable

FREE = ProbeResult(interface="eth0", subnet="10.0.0.0/24")


class FakeAddresses:
    """By default every address is free, and its first candidate holds it.

    Attributes:
        results: by node, in place of FREE.
        statuses: by node and address, in place of the default.
        silent: the nodes that do not answer.
        probes: node and request of each probe.
    """

    def __init__(self, get_state: Callable[[], State]) -> None:
        self._get_state = get_state
        self.results: dict[str, ProbeResult] = {}
        self.statuses: dict[str, dict[str, AddressStatus]] = {}
        self.silent: set[str] = set()
        self.probes: list[tuple[str, ProbeRequest]] = []

    async def probe(self, node_id: str, request: ProbeRequest) -> ProbeResult:
        await self._reach(node_id)
        self.probes.append((node_id, request))
        return self.results.get(node_id, FREE)

    async def read_status(self, node_id: str, request: None) -> dict[str, AddressStatus]:
        await self._reach(node_id)
        state, found = self._get_state(), {}
        for address, row in state.addresses.items():
            if node_id in (candidates := [node.id for node in list_candidate_nodes(state, row)]):
                found[address] = AddressStatus(held=node_id == candidates[0], interface="eth0")
        return self.statuses.get(node_id, found)

    async def _reach(self, node_id: str) -> None:
        await trio.lowlevel.checkpoint()
        if node_id in self.silent:
            raise NodeUnreachable(f"node {node_id} does not respond: timeout")
