"""The interface for maintenance of the whole cluster; `hivemind/api_server/upkeep.py` implements it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol


class LeadershipKept(Exception):
    """The leadership cannot be transferred to the requested node; the text says why."""


class LeaveRefused(Exception):
    """The node refused to leave the cluster; the text says why."""


class ClusterUpkeep(Protocol):
    """Maintenance of the whole cluster, by the leader or by this node."""

    async def transfer_leadership(self, to: str | None) -> str:
        """Transfer the leadership to the node `to`, or to the most up-to-date voter. Returns the new leader's id.

        Raises:
            LeadershipKept: the node cannot lead, or leads already.
            consensus.errors.Unavailable: there is no leader, or no node took over in time.
        """
        ...

    async def request_leave(self, node_id: str) -> None:
        """Ask a node to drain, leave and remove everything of Hivemind's. Return when the node has agreed.

        Raises NodeUnreachable, LeaveRefused.
        """
        ...

    def backup(self) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Open the replicated state at one log index, as a file for `hivemind admin restore`.

        Raises:
            consensus.errors.Unavailable: on entering the context, if the backup cannot be made now.
        """
        ...
