"""Detects that this node was removed from the cluster, from its Raft log or because all members reject it.

The log alone is not enough. A removed node receives no more entries, so it may never see the entry that removed it, and
its containers would keep running alongside their replacements.
"""

from collections.abc import Awaitable, Callable

import trio

from consensus.replica.state_machine import StateMachine
from hivemind.cluster.view import ClusterView
from hivemind.lifecycle.leaving import LeaveHandler
from hivemind.peer.removal_notices import RemovalRejectionTracker

MIN_REJECTED_S = 5.0
"""How long all members must reject this node. A lagging member may not know yet that the node has rejoined."""
_POLL_S = 2.0


class RemovalWatcher:
    """Watches for this node's removal from the cluster. `wait_for_removal` waits for it."""

    def __init__(
        self, fsm: StateMachine, cluster: ClusterView, leaving: LeaveHandler, notices: RemovalRejectionTracker
    ) -> None:
        self._fsm = fsm
        self._cluster = cluster
        self._leaving = leaving
        self._notices = notices

    async def wait_for_removal(self) -> str:
        """Wait until this node has been removed, and return the reason for the user.

        Does not return while the node is leaving voluntarily.
        """
        reasons: list[str] = []
        async with trio.open_nursery() as nursery:
            for source in (self._wait_for_removal_in_log, self._wait_for_peer_rejections):
                nursery.start_soon(self._await_reason_and_cancel_others, source, reasons, nursery.cancel_scope)
        return reasons[0]

    async def _await_reason_and_cancel_others(
        self, source: Callable[[], Awaitable[str]], reasons: list[str], scope: trio.CancelScope
    ) -> None:
        reasons.append(await source())
        scope.cancel()

    async def _wait_for_removal_in_log(self) -> str:
        """Wait for the removal to appear in the Raft log.

        Catches up with the leader first, because the log replayed at startup may contain an earlier removal.
        """
        await self._cluster.caught_up()

        def find_reason() -> str | None:
            return None if self._leaving.under_way else self._cluster.explain_node_removal(self._cluster.node_id)

        while (reason := find_reason()) is None:
            await self._fsm.watch.wait_until(find_reason)
        return reason

    async def _wait_for_peer_rejections(self) -> str:
        """Wait until the members keep rejecting this node as removed.

        Rejections count only while there is no known leader, because a leader that accepts this node is authoritative.
        """
        while True:
            await trio.sleep(_POLL_S)
            away_s = self._notices.rejected_duration_s(trio.current_time())
            if away_s >= MIN_REJECTED_S and self._cluster.leader_id is None and not self._leaving.under_way:
                return self._notices.reason
