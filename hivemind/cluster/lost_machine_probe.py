"""Distinguishes lost nodes that are powered off from those whose containers still serve without a daemon."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial

import trio

from consensus.model.node import Node, NodeStatus
from consensus.model.overlay_network import OverlayMode
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cluster.silent_nodes import SilentNodes
from runtime.network.overlay.plan import gateway
from runtime.waiting import wait_first

PERIOD_S = 0.5
_MAX_MISSED_PINGS = 4
"""The number of consecutive missed pings after which a machine counts as powered off."""
_OFF_PERIOD_S = 3.0

Ping = Callable[[Collection[str], float], Awaitable[Collection[str]]]
"""Pings the given addresses, and returns those that respond within the given number of seconds."""


class LostMachineProber:
    """Pings lost nodes over the overlay network to find out whether their machines are still running.

    Nodes outside the overlay are not pinged, because their containers are unreachable anyway. In a cluster with
    floating addresses, the `silent` nodes, which gossip does not consider alive, are pinged too: without a quorum, as
    in a two-node cluster, no leader ever declares them lost.

    Attributes:
        off: the ids of the nodes that do not respond. The set is replaced on every change.
    """

    def __init__(self, fsm: StateMachine, node_id: str, ping: Ping, silent: SilentNodes) -> None:
        self._silent = silent
        self._fsm = fsm
        self._node_id = node_id
        self._ping = ping
        self._misses: dict[str, int] = {}
        self._changed = trio.Event()
        self._lost: tuple[Mapping[str, Node], list[Node]] = {}, []
        self.off: frozenset[str] = frozenset()

    def _list_lost_overlay_nodes(self, state: State) -> list[Node]:
        """Return the lost nodes that share the overlay with this node.

        Cached, since it is called for each log entry.
        """
        if self._lost[0] is not state.nodes:
            lost = [node for node in state.nodes.values() if node.status is NodeStatus.LOST and _is_in_overlay(node)]
            self._lost = state.nodes, lost if _is_in_overlay(state.nodes.get(self._node_id)) else []
        return self._lost[1]

    def find_lost_nodes_still_serving(self, state: State) -> frozenset[str]:
        """Return the ids of the lost nodes that have tasks and are not known to be off. May include this node."""
        with_tasks = (node.id for node in self._list_lost_overlay_nodes(state) if state.task_ids_by_node.get(node.id))
        return frozenset(with_tasks) - self.off

    async def wait_changed(self, off: frozenset[str]) -> None:
        """Wait until `self.off` is no longer `off`."""
        while self.off is off:
            await self._changed.wait()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            nodes, began_s = self._fsm.state.nodes, trio.current_time()
            addresses = {node.id: gateway(str(node.subnet)) for node in self._list_nodes_to_ping(self._fsm.state)}
            answered = await self._ping(list(addresses.values()), PERIOD_S) if addresses else ()
            self._misses = {
                node_id: 0 if address in answered else self._misses.get(node_id, 0) + 1
                for node_id, address in addresses.items()
            }
            off = frozenset(node_id for node_id, misses in self._misses.items() if misses >= _MAX_MISSED_PINGS)
            if off != self.off:
                self.off = off
                self._changed.set()
                self._changed = trio.Event()
            if addresses.keys() - off:
                await trio.sleep_until(began_s + PERIOD_S)
            elif off:
                with trio.move_on_after(_OFF_PERIOD_S):
                    await self._fsm.wait_for_change(nodes=nodes)
            else:
                await wait_first(partial(self._fsm.wait_for_change, nodes=nodes), self._silent.wait_for_silent_node)
                # Not every silent node is pinged.
                await trio.sleep_until(began_s + PERIOD_S)

    def _list_nodes_to_ping(self, state: State) -> list[Node]:
        """Return the other nodes on the overlay that are lost, or that gossip does not consider alive."""
        # Connections to a node that is off are reset, although they might survive a short partition.
        pings_silent = state.addresses and _is_in_overlay(state.nodes.get(self._node_id))
        silent = self._silent.find_silent_node_ids() if pings_silent else ()
        nodes = (
            *self._list_lost_overlay_nodes(state),
            *(node for node in map(state.nodes.get, silent) if node is not None),
        )
        return [node for node in nodes if node.id != self._node_id and _is_in_overlay(node)]


def _is_in_overlay(node: Node | None) -> bool:
    return node is not None and node.subnet is not None and node.facts.overlay is not OverlayMode.OFF
