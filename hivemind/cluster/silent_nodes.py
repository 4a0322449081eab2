"""Tracks silent nodes: nodes that gossip does not consider alive, but that no leader has declared lost yet.

This node sends no traffic to their containers, because without a quorum no leader ever declares them lost. A node is
silent once gossip considers it dead. In a cluster with a floating IP address, a suspicion is enough: the address moves
within seconds, and its new holder must stop sending clients to the dead machine immediately.
"""

import math
from collections.abc import Awaitable, Callable, Mapping

import trio

from consensus.model.node import NodeStatus
from consensus.replica.state_machine import StateMachine
from hivemind.cluster import gossip_meta
from hivemind.cluster.gossip_meta import DaemonIntent
from membership import Member, MemberState

SETTLE_S = 5.0
"""The minimum time for which a node that returns with a new daemon still counts as silent.

Its containers may have died with the machine, but the cluster state shows them as running until the node reports.
"""


class SilentNodes:
    """Finds the nodes that are alive in the cluster state, but not in gossip.

    Args:
        members: returns the gossip members, by node id.
        changed: waits for the next change of a member.
        restart_grace_s: how long a daemon that has announced its restart may be unreachable. Its containers keep
            running in the meantime.
    """

    def __init__(
        self,
        fsm: StateMachine,
        members: Callable[[], Mapping[str, Member]],
        changed: Callable[[], Awaitable[None]],
        *,
        restart_grace_s: float,
    ) -> None:
        self._fsm = fsm
        self._members = members
        self._changed = changed
        self._restart_grace_s = restart_grace_s
        self._silent_boots: dict[str, str] = {}
        """The boot ID of the daemon that went silent, by node id."""

    def find_silent_node_ids(self) -> frozenset[str]:
        """Return the ids of the nodes that are silent now."""
        now_s, members = trio.current_time(), self._members()
        away = {
            node_id: _read_boot_id(members[node_id])
            for node_id, from_s in self._map_silent_since().items()
            if from_s <= now_s
        }
        settling = {
            node_id: boot_id
            for node_id, boot_id in self._silent_boots.items()
            if (member := members.get(node_id)) is not None
            and _read_boot_id(member) != boot_id
            and (now_s < member.state_since_s + SETTLE_S or self._is_rejoining(node_id, member))
        }
        self._silent_boots = settling | away
        return frozenset(self._silent_boots)

    def _is_rejoining(self, node_id: str, member: Member) -> bool:
        """Return whether the node's new daemon has not reached a leader yet."""
        node = self._fsm.state.nodes.get(node_id)
        return node is not None and node.tasks_count_as_alive and node.boot_id != _read_boot_id(member)

    async def wait_for_silent_node(self) -> None:
        """Wait until at least one node is silent."""
        while (first_s := min(self._map_silent_since().values(), default=math.inf)) > trio.current_time():
            with trio.move_on_at(first_s):
                await self._changed()

    def _map_silent_since(self) -> dict[str, float]:
        """Return the time from which each unreachable node counts as silent, on trio's clock."""
        state, times = self._fsm.state, {}
        for node_id, member in self._members().items():
            node = state.nodes.get(node_id)
            if member.state is MemberState.ALIVE or node is None or not node.tasks_count_as_alive:
                continue
            if member.state is MemberState.SUSPECT and not state.addresses:
                continue
            meta = gossip_meta.unpack(member.meta)
            restarts = node.status is NodeStatus.RESTARTING or (
                meta is not None and meta.intent is DaemonIntent.RESTARTING
            )
            times[node_id] = member.state_since_s + (self._restart_grace_s if restarts else 0.0)
        return times


def _read_boot_id(member: Member) -> str:
    meta = gossip_meta.unpack(member.meta)
    return "" if meta is None else meta.boot_id
