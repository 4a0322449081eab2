"""Node scoring for the scheduler: ranks the nodes that can run a task. The highest score wins.

Scores decide only among the nodes with the fewest replicas of the task's app. A node's booked share is the fraction of
its capacity that tasks have reserved. Its busy share is its measured usage. The score is a weighted sum:

    load           weight_load · (1 − busy)
    network        weight_network · how near the apps of the service affinity are
    affinity       weight_affinity · the share of the wanted apps that are on the node
    anti_affinity  −weight_anti_affinity · the share of the unwanted apps that are on the node
    strategy       weight_strategy · the strategy's value for the node's booked share

With WorstFit, busy is the larger of the measured and the booked share, because tasks often begin to use what they
requested some time after their start. The other strategies already account for the booked share in the strategy term,
so with them busy is only the measured share.
"""

import hashlib
from collections.abc import Callable, Mapping, Sequence

from msgspec import Struct

from consensus.model.scheduler_settings import SchedulerSettings
from hivemind.orchestrator.scheduler.capacity import CandidateNode
from hivemind.orchestrator.scheduler.service_affinity import AffinityMatch


class Score(Struct, frozen=True, kw_only=True):
    """The weighted components of a node's score. `total` is their sum."""

    load: float
    network: float
    affinity: float
    anti_affinity: float
    strategy: float

    @property
    def total(self) -> float:
        return self.load + self.network + self.affinity + self.anti_affinity + self.strategy


class NodeScorer:
    """Scores the nodes of one batch.

    Attributes:
        improves: whether the score of a node may rise when it gets a task. Queues then have to track changes.
    """

    def __init__(self, settings: SchedulerSettings, node_ids: Sequence[str]) -> None:
        self._settings = settings
        self._node_ids = node_ids
        self.improves = settings.strategy in ("BestFit", "Random")
        self._strategy_value = self._make_strategy_score_function()

    def make_base_cost_function(self) -> Callable[[CandidateNode], float]:
        """Return a function that computes a node's cost (negated score) from its load, without affinity."""
        settings, strategy_value = self._settings, self._strategy_value
        load_weight, strategy_weight = settings.weight_load, settings.weight_strategy
        if settings.strategy == "WorstFit":
            best = load_weight + strategy_weight

            def by_booked(candidate: CandidateNode) -> float:
                booked, busy = candidate.booked, candidate.busy
                return load_weight * (busy if busy > booked else booked) + strategy_weight * booked - best

            return by_booked
        return lambda candidate: load_weight * (candidate.busy - 1) - strategy_weight * strategy_value(candidate)

    def affinity_costs(self, affinity: AffinityMatch) -> dict[str, float]:
        """Return the affinity part of the cost, by node id. Missing entries are 0."""
        settings = self._settings
        costs: dict[str, float] = {}
        for weight, shares in (
            (-settings.weight_network, affinity.nearness),
            (-settings.weight_affinity, affinity.met),
            (settings.weight_anti_affinity, affinity.violated),
        ):
            for node_id, share in shares.items():
                costs[node_id] = costs.get(node_id, 0.0) + weight * share
        return costs

    def score(self, candidate: CandidateNode, affinity: AffinityMatch) -> Score:
        settings, node_id = self._settings, candidate.node.id
        busy = max(candidate.busy, candidate.booked) if settings.strategy == "WorstFit" else candidate.busy
        return Score(
            load=settings.weight_load * (1 - busy),
            network=settings.weight_network * affinity.nearness.get(node_id, 0.0),
            affinity=settings.weight_affinity * affinity.met.get(node_id, 0.0),
            anti_affinity=-settings.weight_anti_affinity * affinity.violated.get(node_id, 0.0),
            strategy=settings.weight_strategy * self._strategy_value(candidate),
        )

    def _make_strategy_score_function(self) -> Callable[[CandidateNode], float]:
        match self._settings.strategy:
            case "WorstFit":
                return lambda candidate: 1 - candidate.booked
            case "BestFit":
                return lambda candidate: candidate.booked
            case "FirstFit":
                values = _score_by_node_order(self._node_ids)
                return lambda candidate: values[candidate.node.id]
            case "Random":
                seed = self._settings.random_seed
                # The number of tasks is part of the hashed text, so that the same node does not win every time.
                return lambda candidate: hash_to_unit_interval(f"{seed}/{candidate.node.id}/{candidate.tasks}")


def _score_by_node_order(node_ids: Sequence[str]) -> Mapping[str, float]:
    return {node_id: 1 - number / len(node_ids) for number, node_id in enumerate(sorted(node_ids))}


def hash_to_unit_interval(text: str) -> float:
    """Return a pseudo-random number from 0 to 1 that depends only on `text`."""
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=6).digest(), "big") / float(1 << 48)
