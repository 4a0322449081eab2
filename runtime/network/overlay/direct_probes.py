"""Determine which nodes can be reached without the overlay's tunnel, by probing the direct path. Does no I/O.

Nodes on the same network need no tunnel, and direct routes to containers are a third faster. But the network may drop
packets with containers' addresses, as clouds do with addresses that they did not assign. So a direct route is used only
after the node has responded to a probe on that path, and only while it keeps responding.
"""

from collections.abc import Callable, Iterable, Sequence

from runtime.network.overlay.plan import Peer
from runtime.network.overlay.probe_tracker import ProbeTracker

PROBES_PER_ROUND = 32
MAX_MISSES = 2
"""The number of consecutive unanswered probes after which the tunnel is used again.

This is lower than the threshold for reporting a node as unreachable, since using the tunnel needlessly does no harm.
"""


class DirectProbes:
    """Tracks which nodes can be reached without a tunnel.

    Attributes:
        reachable: the ids of the nodes that respond on the direct path.
    """

    def __init__(self) -> None:
        self.reachable: frozenset[str] = frozenset()
        self._tracker: ProbeTracker[str] = ProbeTracker()
        self._last_round: dict[str, int] = {}
        self._round = 0

    def assume_reachable(self, node_ids: Iterable[str]) -> None:
        """Mark the nodes that had direct routes before this daemon started as initially reachable."""
        self.reachable |= frozenset(node_ids)

    def start_probe_round(self, adjacent: Sequence[Peer], should_answer: Callable[[str], bool]) -> list[Peer]:
        """Start a probe round, and return the nodes to probe.

        Reachable nodes that missed their last probe come first, followed by the nodes probed least recently.

        Args:
            adjacent: the nodes that have a direct path.
            should_answer: returns whether a node is up. The status of the other nodes is left unchanged.
        """
        self._round += 1
        names = {peer.node_id for peer in adjacent}
        self._tracker.end_round(names.__contains__)
        self._last_round = {name: number for name, number in self._last_round.items() if name in names}
        self.reachable = frozenset(
            name for name in self.reachable & names if self._tracker.count_misses(name) < MAX_MISSES
        )
        candidates = [peer for peer in adjacent if should_answer(peer.node_id)]
        peers = sorted(candidates, key=self._compute_probe_priority)[:PROBES_PER_ROUND]
        probed = [peer.node_id for peer in peers]
        self._tracker.begin_round(probed)
        self._last_round |= dict.fromkeys(probed, self._round)
        return peers

    def record_response(self, node_id: str) -> None:
        if self._tracker.record_response(node_id):
            self.reachable |= {node_id}

    def _compute_probe_priority(self, peer: Peer) -> tuple[bool, int, str]:
        is_doubtful = peer.node_id in self.reachable and self._tracker.count_misses(peer.node_id) > 0
        return not is_doubtful, self._last_round.get(peer.node_id, 0), peer.node_id
