"""Asks nodes how old their copies of volumes are, which the replicated state does not say."""

from __future__ import annotations

from collections.abc import Mapping

import trio

from api.deps import MemberView
from consensus.model.volume_group import VolumeGroup
from consensus.queries.copy_records import is_away
from consensus.store.state import State
from runtime.peers.nodes import Nodes
from runtime.volumes.mirrors.services import MIRROR_STATUS, MirrorStatus
from runtime.volumes.results import VolumeError

LIST_TIMEOUT_S = 0.5
"""How long a node that has just died may delay a list. For a single volume, the service's own timeout applies."""


class MirrorSurvey:
    """The answers of mirrors for one response.

    A response is made twice. The first time, `read` notes the groups that it shows; `fetch` then asks each of their
    nodes once. So responses without copies ask no node.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._wanted: dict[str, dict[str, None]] = {}
        self._answers: dict[str, dict[str, MirrorStatus]] = {}

    @property
    def is_wanted(self) -> bool:
        return bool(self._wanted)

    def read(self, group: VolumeGroup) -> Mapping[str, Mapping[str, MirrorStatus]]:
        """Return, by node and key, the rounds of the mirrors that have answered."""
        for node_id in group.mirror_ids:
            if not is_away(self._state, node_id):
                self._wanted.setdefault(node_id, {}).update(dict.fromkeys(group.keys.values()))
        return self._answers

    async def fetch(self, nodes: Nodes, members: Mapping[str, MemberView], timeout_s: float) -> None:
        """Ask the wanted nodes, except those that gossip doubts. Nodes that fail or are late stay without an answer."""

        async def ask(node_id: str, keys: list[str]) -> None:
            try:
                self._answers[node_id] = await nodes.call(node_id, MIRROR_STATUS, keys)
            except VolumeError:
                return  # The response shows the copy as unknown.

        with trio.move_on_after(min(timeout_s, MIRROR_STATUS.timeout_s)):
            async with trio.open_nursery() as nursery:
                for node_id, keys in self._wanted.items():
                    if node_id not in members or members[node_id].state == "alive":
                        nursery.start_soon(ask, node_id, list(keys))
