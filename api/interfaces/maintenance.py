"""The API's interface for cluster maintenance: leadership transfer, node removal and state backups.

`hivemind/api_server/maintenance.py` implements it.
"""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol


class LeadershipKept(Exception):
    """Leadership cannot be transferred to the requested node. The message says why."""


class LeaveRefused(Exception):
    """The node refused to leave the cluster. The message says why."""


class ClusterMaintenance(Protocol):
    """Cluster-wide maintenance operations, executed by the leader or by this node."""

    async def transfer_leadership(self, to: str | None) -> str:
        """Transfer the leadership to the node `to`, or to the most up-to-date voter. Returns the new leader's id.

        Raises:
            LeadershipKept: the node cannot lead, or leads already.
            consensus.errors.Unavailable: there is no leader, or no node took over in time.
        """
        ...

    async def ask_node_to_leave(self, node_id: str) -> None:
        """Ask a node to drain, leave the cluster and remove all of Hivemind. Returns once the node has agreed.

        Raises NodeUnreachable, LeaveRefused.
        """
        ...

    def stream_state_backup(self) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a backup of the replicated state at one log index, as a file for `hivemind admin restore`.

        Raises:
            consensus.errors.Unavailable: on entering the context, if the backup cannot be made now.
        """
        ...
