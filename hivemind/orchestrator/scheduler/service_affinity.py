"""Service affinity: how well each node matches an app's preference for running near other apps, or away from them.

``app=api`` prefers nodes with or near replicas of that app, ``app!=batch`` prefers nodes without them. Neither excludes
a node. Keys are labels of apps; `app` matches an app's name and `service` its service.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec import Struct

from consensus.model.affinity import AffinityTerm, parse_affinity
from consensus.model.app import App
from consensus.store.state import State
from hivemind.orchestrator.scheduler.node_load_and_distance import Coordinate

HALF_NEAR_S = 0.010
"""The round trip at which nearness is 0.5: within a rack nearness is close to 1, between continents close to 0."""
MAX_RELATED_NODES = 16
"""Distances are measured to at most this many nodes: those with the most related tasks."""


class AffinityMatch(Struct, frozen=True, kw_only=True):
    """How well each node, by id, matches one service affinity. Missing entries are 0.

    Attributes:
        met: the share of the terms ``key=value`` whose apps have replicas on the node, 0 to 1.
        violated: the share of the terms ``key!=value`` whose apps have replicas on the node, 0 to 1.
        nearness: how close the replicas of the preferred apps are by round-trip time, 0 to 1.
    """

    met: Mapping[str, float] = {}
    violated: Mapping[str, float] = {}
    nearness: Mapping[str, float] = {}

    def value(self, node_id: str) -> float:
        """Return the share of terms that the node meets minus the share that it violates, from -1 to 1."""
        return self.met.get(node_id, 0.0) - self.violated.get(node_id, 0.0)


NO_AFFINITY = AffinityMatch()


def match_affinity(state: State, text: str, coordinates: Mapping[str, Coordinate]) -> AffinityMatch:
    """Match all nodes against the affinity in `text`. A text that cannot be parsed matches nothing."""
    try:
        terms = parse_affinity(text)
    except ValueError:
        return NO_AFFINITY
    wanted = [term for term in terms if not term.negated]
    related: Counter[str] = Counter()
    for term in wanted:
        related.update(_count_matching_tasks_by_node(state, term))
    return AffinityMatch(
        met=_compute_match_fractions(state, wanted),
        violated=_compute_match_fractions(state, [term for term in terms if term.negated]),
        nearness=_compute_nearness_by_node(sorted(state.nodes), related, coordinates),
    )


def _compute_match_fractions(state: State, terms: Sequence[AffinityTerm]) -> dict[str, float]:
    """Return, by node id, the share of `terms` whose apps have replicas on that node."""
    matches: Counter[str] = Counter()
    for term in terms:
        matches.update(set(_count_matching_tasks_by_node(state, term)))
    return {node_id: count / len(terms) for node_id, count in matches.items()}


def _count_matching_tasks_by_node(state: State, term: AffinityTerm) -> Counter[str]:
    """Count the replicas of the apps that `term` matches, by node."""
    counts: Counter[str] = Counter()
    for app in state.apps.values():
        if _get_affinity_labels(app).get(term.key) in term.values:
            tasks = (state.tasks[task_id] for task_id in state.task_ids_by_app.get(app.name, ()))
            counts.update(
                task.node_id
                for task in tasks
                if task.node_id is not None and task.wanted and not state.is_outdated(task)
            )
    return counts


def _get_affinity_labels(app: App) -> dict[str, str]:
    return {**app.spec.labels, "app": app.name, "service": app.service_name}


def _compute_nearness_by_node(
    node_ids: Sequence[str], related: Counter[str], coordinates: Mapping[str, Coordinate]
) -> dict[str, float]:
    """Return the nearness by node id. Nodes without a network coordinate get the average of the others."""
    targets = sorted(related.items(), key=lambda item: (-item[1], item[0]))
    targets = [(node_id, count) for node_id, count in targets if node_id in coordinates][:MAX_RELATED_NODES]
    total = sum(count for _, count in targets)
    if not total:
        return {}
    known: dict[str, float] = {}
    for node_id in node_ids:
        own = coordinates.get(node_id)
        if own is not None:
            sum_s = sum(
                0.0 if target == node_id else own.distance_s(coordinates[target]) * count for target, count in targets
            )
            known[node_id] = 1 / (1 + sum_s / total / HALF_NEAR_S)
    average = sum(known.values()) / len(known) if known else 0.0
    return {node_id: known.get(node_id, average) for node_id in node_ids}
