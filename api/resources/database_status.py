"""Queries nodes for the live status of their database servers, which the replicated state does not record."""

from collections.abc import Mapping

import trio

from api.deps import MemberView
from runtime.databases.peer_calls import STATUS, ServerStatus
from runtime.peers.rpc import NodeRpc
from runtime.volumes.results import VolumeError


class DatabaseStatusFetcher:
    """Collects the status of database servers for one API response.

    The response is built twice: the first pass records what it needs, and the second
    uses the fetched data.
    """

    def __init__(self) -> None:
        self._wanted: dict[str, dict[str, None]] = {}
        self._answers: dict[tuple[str, str], ServerStatus] = {}

    @property
    def is_wanted(self) -> bool:
        return bool(self._wanted)

    def read(self, node_id: str, app: str) -> ServerStatus | None:
        """Mark a database server's status as needed, and return the status.

        Return None if the node has not responded or runs no such server.
        """
        self._wanted.setdefault(node_id, {})[app] = None
        return self._answers.get((node_id, app))

    async def fetch(self, nodes: NodeRpc, members: Mapping[str, MemberView], timeout_s: float) -> None:
        """Query the nodes that `read` asked about, except those that gossip does not consider alive."""

        async def ask(node_id: str, apps: list[str]) -> None:
            try:
                answer = await nodes.call(node_id, STATUS, apps)
            except VolumeError:
                return  # The API response shows the database's replication status as unknown.
            self._answers |= {(node_id, app): status for app, status in answer.items()}

        with trio.move_on_after(min(timeout_s, STATUS.timeout_s)):
            async with trio.open_nursery() as nursery:
                for node_id, apps in self._wanted.items():
                    if node_id not in members or members[node_id].state == "alive":
                        nursery.start_soon(ask, node_id, list(apps))
