"""Tracks the nodes that gossip considers dead, which is known seconds before the leader moves their tasks."""

import structlog

from membership import Membership, MemberState

log = structlog.get_logger()


class DeadNodes:
    """The ids of dead and departed nodes. The `ids` set is replaced only when a node dies, leaves or returns."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self.ids: frozenset[str] = frozenset()

    async def run(self) -> None:
        """Keep `ids` up to date until cancelled."""
        async with self._membership.changes(vitals=False) as changes:
            self._refresh()
            async for _ in changes:
                self._refresh()

    def _refresh(self) -> None:
        gone = (MemberState.DEAD, MemberState.LEFT)
        ids = frozenset(name for name, member in self._membership.members.items() if member.state in gone)
        if ids != self.ids:
            log.info("nodes_gone", nodes=sorted(ids))
            self.ids = ids
