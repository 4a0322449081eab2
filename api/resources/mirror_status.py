"""Queries nodes for the replication lag of their volume mirrors, which the replicated state does not record."""

from collections.abc import Mapping

import trio

from api.deps import MemberView
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.store.state import State
from runtime.peers.rpc import NodeRpc
from runtime.volumes.mirrors.services import MIRROR_STATUS, MirrorStatus
from runtime.volumes.results import VolumeError

LIST_TIMEOUT_S = 0.5
"""How long a node that has just died may delay a list response.

For a single volume, the RPC's own timeout applies.
"""


class MirrorStatusFetcher:
    """Collects the status of volume mirrors for one API response.

    The response is built twice. In the first pass, `read` records the volume groups that the response shows. `fetch`
    then queries each of their nodes once, and the second pass uses the results. A response without mirrors therefore
    queries no node.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._wanted: dict[str, dict[str, None]] = {}
        self._answers: dict[str, dict[str, MirrorStatus]] = {}

    @property
    def is_wanted(self) -> bool:
        return bool(self._wanted)

    def read(self, group: VolumeGroup) -> Mapping[str, Mapping[str, MirrorStatus]]:
        """Mark a group's mirrors as needed, and return the statuses fetched so far, keyed by node and volume key."""
        for node_id in group.mirror_ids:
            if not is_node_lost_or_removed(self._state, node_id):
                self._wanted.setdefault(node_id, {}).update(dict.fromkeys(group.keys.values()))
        return self._answers

    async def fetch(self, nodes: NodeRpc, members: Mapping[str, MemberView], timeout_s: float) -> None:
        """Query the nodes that `read` asked about, except those that gossip does not consider alive.

        Nodes that fail or time out are left without a status.
        """

        async def ask(node_id: str, keys: list[str]) -> None:
            try:
                self._answers[node_id] = await nodes.call(node_id, MIRROR_STATUS, keys)
            except VolumeError:
                return  # The response shows the mirror as unknown.

        with trio.move_on_after(min(timeout_s, MIRROR_STATUS.timeout_s)):
            async with trio.open_nursery() as nursery:
                for node_id, keys in self._wanted.items():
                    if node_id not in members or members[node_id].state == "alive":
                        nursery.start_soon(ask, node_id, list(keys))
