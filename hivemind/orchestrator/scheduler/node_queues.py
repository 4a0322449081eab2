"""The scheduler's priority queues of candidate nodes, which avoid scanning every node for every task.

The queues are heaps that are updated lazily. While a batch is placed, an app's replica count on a node only increases,
and a full node stays full. If node costs also only rise, a stale heap entry can only rank too well. It is corrected
when it reaches the top, so the entry returned is always the true minimum. If costs can fall (`Scoring.improves`), each
queue reads from `NodeAssignmentLog` which nodes received tasks since it last checked, and pushes new entries for those
nodes.
"""

import heapq
from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Iterable, Mapping
from typing import Any

from hivemind.orchestrator.scheduler.capacity import CandidateNode

Rank = tuple[float, int, str]
"""The sort key of a node, as in `CandidateNode.rank`: (cost, number of tasks, node id)."""
Entry = tuple[int, float, Rank]
"""A heap entry: (the app's replicas on the node, cost including affinity, rank)."""


class NodeAssignmentLog:
    """A log of the nodes that were assigned tasks, in order. Nothing is recorded unless `kept` is true."""

    def __init__(self, *, kept: bool) -> None:
        self.kept = kept
        self.taken: list[CandidateNode] = []

    def record_assignment(self, candidate: CandidateNode) -> None:
        if self.kept:
            self.taken.append(candidate)


class _NodeQueue[E: tuple[Any, ...]](ABC):
    """Base class for a heap of candidate nodes.

    `affinity_costs` maps node ids to the part of the cost that stays the same for the whole batch.
    """

    def __init__(
        self,
        candidates: Iterable[CandidateNode],
        fits: Callable[[CandidateNode], bool],
        affinity_costs: Mapping[str, float],
        changes: NodeAssignmentLog,
    ) -> None:
        self._candidates = {candidate.node.id: candidate for candidate in candidates}
        self._fits = fits
        self._affinity_costs = affinity_costs
        self._changes = changes
        self._seen = len(changes.taken)
        self._heap: list[E] = [self._make_sort_key(candidate) for candidate in self._candidates.values()]
        heapq.heapify(self._heap)

    @abstractmethod
    def _make_sort_key(self, candidate: CandidateNode) -> E:
        """Return the node's current sort key."""

    def _push_changed_nodes(self) -> None:
        taken = self._changes.taken
        for candidate in dict.fromkeys(taken[self._seen :]):
            if candidate.node.id in self._candidates:
                heapq.heappush(self._heap, self._make_sort_key(candidate))
        self._seen = len(taken)

    def _refresh_stale_top_entry(self, candidate: CandidateNode) -> None:
        """Replace the outdated top entry.

        If changes are recorded, `_push_changed_nodes` has already added the current one.
        """
        if self._changes.kept:
            heapq.heappop(self._heap)
        else:
            heapq.heapreplace(self._heap, self._make_sort_key(candidate))


class LowestCostNodeQueue(_NodeQueue[tuple[float, Rank]]):
    """A queue of nodes ordered by cost, shared by all apps with the same scheduling requirements.

    It suits apps that have replicas on only a few of the nodes.
    """

    def _make_sort_key(self, candidate: CandidateNode) -> tuple[float, Rank]:
        rank = candidate.rank
        return rank[0] + self._affinity_costs.get(rank[2], 0.0), rank

    def find_best_node(self, excluded: Container[str]) -> CandidateNode | None:
        """Return the lowest-cost node that has enough free capacity and whose id is not in `excluded`."""
        if self._changes.kept:
            self._push_changed_nodes()
        heap, passed_over, best = self._heap, [], None
        while heap and best is None:
            rank = heap[0][1]
            candidate = self._candidates[rank[2]]
            if not self._fits(candidate):
                heapq.heappop(heap)
            elif candidate.rank is not rank:
                self._refresh_stale_top_entry(candidate)
            elif rank[2] in excluded:
                passed_over.append(heapq.heappop(heap))
            else:
                best = candidate
        for entry in passed_over:
            heapq.heappush(heap, entry)
        return best


class FewestReplicasNodeQueue(_NodeQueue[Entry]):
    """A queue of nodes ordered by their number of replicas of one app, then by cost.

    The caller updates the counts in `spread`.
    """

    def __init__(
        self,
        candidates: Iterable[CandidateNode],
        fits: Callable[[CandidateNode], bool],
        affinity_costs: Mapping[str, float],
        spread: Mapping[str, int],
        changes: NodeAssignmentLog,
    ) -> None:
        self._spread = spread
        super().__init__(candidates, fits, affinity_costs, changes)

    def _make_sort_key(self, candidate: CandidateNode) -> Entry:
        rank = candidate.rank
        node_id = rank[2]
        return self._spread.get(node_id, 0), rank[0] + self._affinity_costs.get(node_id, 0.0), rank

    def find_best_node(self) -> CandidateNode | None:
        if self._changes.kept:
            self._push_changed_nodes()
        heap = self._heap
        while heap:
            count, _, rank = heap[0]
            candidate = self._candidates[rank[2]]
            if not self._fits(candidate):
                heapq.heappop(heap)
            elif rank is not candidate.rank or count != self._spread.get(rank[2], 0):
                self._refresh_stale_top_entry(candidate)
            else:
                return candidate
        return None

    @property
    def best_node_sort_key(self) -> Entry:
        """The sort key of the node that `best` has just returned."""
        return self._heap[0]


class ZoneSpreadNodeQueue:
    """A two-level queue: picks the zone with the fewest replicas of one app, then a node in that zone.

    Each zone has its own FewestReplicasNodeQueue, so placing a replica changes the zone's count without invalidating
    the entries of all of the zone's nodes. The caller updates `in_zone`.
    """

    def __init__(self, queues: Mapping[str, FewestReplicasNodeQueue], in_zone: Mapping[str, int]) -> None:
        self._queues = dict(queues)
        self._in_zone = in_zone

    def find_best_node(self) -> CandidateNode | None:
        while self._queues:
            least = min(self._in_zone.get(zone, 0) for zone in self._queues)
            best: tuple[Entry, CandidateNode] | None = None
            for zone in [zone for zone in self._queues if self._in_zone.get(zone, 0) == least]:
                queue = self._queues[zone]
                candidate = queue.find_best_node()
                if candidate is None:
                    del self._queues[zone]
                elif best is None or queue.best_node_sort_key < best[0]:
                    best = queue.best_node_sort_key, candidate
            if best is not None:
                return best[1]
        return None
