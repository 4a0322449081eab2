"""Tells the lost nodes whose machine is off from those that only lack a daemon, and whose containers still serve."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping

import trio

from consensus.model.network import OverlayMode
from consensus.model.node import Node, NodeStatus
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.network.overlay.plan import gateway

PERIOD_S = 0.5
_MISSES = 4
"""The unanswered pings in a row after which a machine counts as off."""
_OFF_PERIOD_S = 3.0

Ping = Callable[[Collection[str], float], Awaitable[Collection[str]]]
"""Returns those of some addresses that answer within some seconds."""


class LostMachines:
    """Pings lost nodes through the overlay. Without it, their containers are out of reach anyway.

    Attributes:
        off: the ids of the lost nodes that do not answer. It is replaced when it changes.
    """

    def __init__(self, fsm: StateMachine, node_id: str, ping: Ping) -> None:
        self._fsm = fsm
        self._node_id = node_id
        self._ping = ping
        self._misses: dict[str, int] = {}
        self._changed = trio.Event()
        self._lost: tuple[Mapping[str, Node], list[Node]] = {}, []
        self.off: frozenset[str] = frozenset()

    def _list_lost(self, state: State) -> list[Node]:
        """Return the lost nodes that share the overlay with this one. It is called for each entry of the log."""
        if self._lost[0] is not state.nodes:
            lost = [node for node in state.nodes.values() if node.status is NodeStatus.LOST and _is_in_overlay(node)]
            self._lost = state.nodes, lost if _is_in_overlay(state.nodes.get(self._node_id)) else []
        return self._lost[1]

    def find_serving(self, state: State) -> frozenset[str]:
        """Return the ids of the lost nodes that have tasks, and are not known to be off. This node may be one."""
        with_tasks = (node.id for node in self._list_lost(state) if state.task_ids_by_node.get(node.id))
        return frozenset(with_tasks) - self.off

    async def wait_changed(self, off: frozenset[str]) -> None:
        """Return when `self.off` is no longer `off`."""
        while self.off is off:
            await self._changed.wait()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            nodes, began_s = self._fsm.state.nodes, trio.current_time()
            lost = (node for node in self._list_lost(self._fsm.state) if node.id != self._node_id)
            addresses = {node.id: gateway(str(node.subnet)) for node in lost}
            answered = await self._ping(list(addresses.values()), PERIOD_S) if addresses else ()
            self._misses = {
                node_id: 0 if address in answered else self._misses.get(node_id, 0) + 1
                for node_id, address in addresses.items()
            }
            off = frozenset(node_id for node_id, misses in self._misses.items() if misses >= _MISSES)
            if off != self.off:
                self.off = off
                self._changed.set()
                self._changed = trio.Event()
            if addresses.keys() - off:
                await trio.sleep_until(began_s + PERIOD_S)
            else:
                with trio.move_on_after(_OFF_PERIOD_S if off else float("inf")):
                    await self._fsm.wait_for_change(nodes=nodes)


def _is_in_overlay(node: Node | None) -> bool:
    return node is not None and node.subnet is not None and node.facts.overlay is not OverlayMode.OFF
