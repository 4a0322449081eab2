"""Decides which replicated volumes a stopping daemon hands over to other nodes. The stop itself is never refused.

The systemd unit is ordered after the container engine and the network, and the storage pool is unmounted after all
services, so all three still work while the daemon stops. A plain daemon restart moves nothing, because the containers
keep running.
"""

from collections.abc import Awaitable, Callable

import trio

from consensus.model.volume_group import VolumeGroup
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.lifecycle.writer_handover import WriterHandover, list_groups_that_fail_over, list_replicated_groups
from hivemind.observability import systemd_notify

MAX_HANDOVER_S = 90.0
"""How long shutdown waits for all handovers. This allows for a database that takes a minute to stop."""
LEADERLESS_S = 10.0
"""How long shutdown waits without a leader, as when all machines shut down at once."""
_REST_OF_STOP_S = 60.0
"""The unit's `TimeoutStopSec`, which the handovers must not use up."""


class ShutdownHandover:
    """Hands this node's volumes over at shutdown. `hand_over` is the first step when the daemon stops.

    Args:
        has_leader: returns whether this node knows a leader.
        is_final: returns whether the machine or the service is stopping, so that no new daemon will start soon.
        is_replaced: returns whether the next daemon will be another version, which may fail to start.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        *,
        has_leader: Callable[[], bool],
        is_final: Callable[[], Awaitable[bool]],
        is_replaced: Callable[[], bool] = lambda: False,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._is_final = is_final
        self._is_replaced = is_replaced
        self._handover = WriterHandover(
            node_id, fsm, proposer, reason="shutdown", has_leader=has_leader, leaderless_s=LEADERLESS_S
        )

    async def hand_over(self) -> None:
        """Move replicated volume groups to other writers, unless the same daemon is merely restarting.

        Return when every group has moved or cannot move in time.
        """
        # Fix the list now: another node that is also shutting down must not get its own volumes back.
        if groups := await self._list_groups_to_move():
            status = "handing volumes over to their replicas"
            systemd_notify.extend_stop_timeout(status, MAX_HANDOVER_S + _REST_OF_STOP_S)
            await self._handover.hand_over(groups, trio.move_on_after(MAX_HANDOVER_S))

    async def _list_groups_to_move(self) -> list[VolumeGroup]:
        if not list_replicated_groups(self._fsm.state, self._node_id):
            return []
        if await self._is_final():
            return list_replicated_groups(self._fsm.state, self._node_id)
        return list_groups_that_fail_over(self._fsm.state, self._node_id) if self._is_replaced() else []
