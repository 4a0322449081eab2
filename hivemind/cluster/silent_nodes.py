"""The nodes to whose replicas this node sends no traffic, although no leader has declared them lost.

A floating address moves within seconds and without a quorum. Its new holder must not wait for an election and a
verdict, or in a cluster of two for a leader that never comes, before it stops sending clients to a dead machine.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping

import trio

from consensus.model.node import NodeStatus
from consensus.replica.state_machine import StateMachine
from hivemind.cluster import gossip_meta
from hivemind.cluster.gossip_meta import Intent
from membership import Member, MemberState

SETTLE_S = 5.0
"""How long a silent node that returns with a new daemon stays silent at least. Its containers may have ended with the
machine, and the state has them as running until the node reports them."""


class SilentNodes:
    """Finds the nodes that hold tasks and that gossip does not hold alive, in a cluster with floating addresses.

    Args:
        members: returns gossip's members, by node id.
        changed: returns at the next change of a member.
        restart_grace_s: how long a daemon that has announced its restart may be away. Its containers go on meanwhile.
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
        """The run of the daemon that has fallen silent, by node id."""

    def find(self) -> frozenset[str]:
        """Return the ids of the nodes that are silent now."""
        now_s, members = trio.current_time(), self._members()
        away = {
            node_id: _read_boot(members[node_id]) for node_id, from_s in self._list_times().items() if from_s <= now_s
        }
        settling = {
            node_id: boot_id
            for node_id, boot_id in self._silent_boots.items()
            if (member := members.get(node_id)) is not None
            and _read_boot(member) != boot_id
            and (now_s < member.state_since_s + SETTLE_S or self._is_awaited(node_id, member))
        }
        self._silent_boots = settling | away
        return frozenset(self._silent_boots)

    def _is_awaited(self, node_id: str, member: Member) -> bool:
        """Return whether the node's new daemon has not reached a leader yet."""
        node = self._fsm.state.nodes.get(node_id)
        return node is not None and node.holds_tasks and node.boot_id != _read_boot(member)

    async def wait_any(self) -> None:
        """Return when a node is silent."""
        while (first_s := min(self._list_times().values(), default=math.inf)) > trio.current_time():
            with trio.move_on_at(first_s):
                await self._changed()

    def _list_times(self) -> dict[str, float]:
        """Return from when each node that is away counts as silent, by trio's clock."""
        state, times = self._fsm.state, {}
        for node_id, member in self._members().items() if state.addresses else ():
            node = state.nodes.get(node_id)
            if member.state is MemberState.ALIVE or node is None or not node.holds_tasks:
                continue
            meta = gossip_meta.unpack(member.meta)
            restarts = node.status is NodeStatus.RESTARTING or (meta is not None and meta.intent is Intent.RESTARTING)
            times[node_id] = member.state_since_s + (self._restart_grace_s if restarts else 0.0)
        return times


def _read_boot(member: Member) -> str:
    meta = gossip_meta.unpack(member.meta)
    return "" if meta is None else meta.boot_id
