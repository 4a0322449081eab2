"""Decides which clusters in a backup repository are current, and detects two running copies of a cluster.

Each disaster recovery creates a new cluster, called an incarnation, in the same repository.
"""

import math
from collections.abc import Container, Iterable, Sequence

from consensus.encoding.timestamp import format_utc
from consensus.model.alert import Severity
from consensus.queries.alert_reconciliation import ObservedProblem
from runtime.backups.clusters.saved_states import ClusterLineage, Incarnation

SAVE_INTERVAL_S = 3600.0
"""A running cluster saves its state at least this often, which also shows other clusters that it is alive."""
ALIVE_S = 1.5 * SAVE_INTERVAL_S


def format_time(at_s: float) -> str:
    return f"{format_utc(at_s)[:19].replace('T', ' ')} UTC"


def drop_clusters_without_backups(found: Sequence[Incarnation], with_points: Container[str]) -> list[Incarnation]:
    """Filter out clusters that have never backed up a stack, such as a fresh install that ran `backup init`."""
    roots = {each.lineage.original_cluster_id for each in found if each.lineage.id in with_points}
    return [each for each in found if each.lineage.original_cluster_id in roots or not roots]


def choose_cluster(found: Sequence[Incarnation], wanted: str | None) -> Incarnation:
    """Return the cluster with the id `wanted`, or by default the only current cluster.

    Raises:
        ValueError: there is no such cluster, or the user must choose which one has the right data.
    """
    if not found:
        raise ValueError(
            "the repository has no cluster state; in a new cluster, `hivemind backup restore STACK --from LOCATION`"
            " restores single stacks"
        )
    if wanted is None and len(current := list_current_clusters(found)) == 1:
        return current[0]
    if chosen := next((each for each in found if each.lineage.id == wanted), None):
        return chosen
    problem = "the repository has several clusters" if wanted is None else f"there is no cluster {wanted!r}"
    raise ValueError(
        "\n  ".join([f"--cluster: {problem}; expected one of", *map(_describe_cluster, _sort_by_creation(found))])
    )


def list_current_clusters(found: Sequence[Incarnation]) -> list[Incarnation]:
    """Return the clusters that no later restore has replaced. All commands use this rule.

    A cluster that keeps saving its state after it was restored elsewhere, as in a recovery drill, stays current.
    """
    current: list[Incarnation] = []
    for cluster in reversed(_sort_by_creation(found)):
        if not any(_has_replaced_cluster(newer, cluster) for newer in current):
            current.append(cluster)
    return current


def _sort_by_creation(found: Sequence[Incarnation]) -> list[Incarnation]:
    created_s = {each.lineage.id: each.lineage.created_at_s for each in found}

    def rank(cluster: Incarnation) -> tuple[float, int]:
        """Rank a restored cluster after its ancestors, even if its clock was wrong."""
        ids = (*cluster.lineage.earlier_ids, cluster.lineage.id)
        return max(created_s[each] for each in ids if each in created_s), len(ids)

    return sorted(found, key=rank)


def _has_replaced_cluster(newer: Incarnation, older: Incarnation) -> bool:
    """Return whether `newer` is a restore of the same cluster as `older`, and `older` is no longer running.

    An old server that came back and was shut down again does not make the choice ambiguous.
    """
    has_ended = older.times_s[0] <= max(newer.lineage.created_at_s, newer.times_s[0] - ALIVE_S)
    return has_ended and newer.lineage.original_cluster_id == older.lineage.original_cluster_id


def _describe_cluster(cluster: Incarnation) -> str:
    lineage = cluster.lineage
    origin = f"restored from {lineage.earlier_ids[-1]}" if lineage.earlier_ids else "founded"
    return f"{lineage.id}  {origin} {format_time(lineage.created_at_s)}, last saved {format_time(cluster.times_s[0])}"


def list_cluster_and_ancestors(found: Iterable[Incarnation], chosen: Incarnation) -> list[tuple[Incarnation, float]]:
    """Return `chosen` and its ancestors, newest first, each with the time at which it was replaced.

    Anything that an ancestor wrote after that time belongs to a different history.
    """
    by_id, history = {each.lineage.id: each for each in found}, [(chosen, math.inf)]
    for earlier in filter(by_id.__contains__, reversed(chosen.lineage.earlier_ids)):
        history.append((by_id[earlier], history[-1][0].lineage.created_at_s))
    return history


def detect_duplicate_running_cluster(
    own: ClusterLineage, others: Iterable[Incarnation], now_s: float
) -> ObservedProblem | None:
    """Return the alert about another running copy of the cluster `own`, or None if there is none."""
    for other in sorted(others, key=lambda each: each.lineage.id):
        since_s = max(own.created_at_s, now_s - ALIVE_S)
        # A time far in the future is from a wrong clock, and says nothing about when the state was saved.
        if other.lineage.original_cluster_id != own.original_cluster_id or not any(
            since_s < at_s < now_s + ALIVE_S for at_s in other.times_s
        ):
            continue
        if other.lineage.id in own.earlier_ids:
            fact = f"cluster {other.lineage.id}, from which this one was restored, is still running"
        else:
            at = format_time(other.lineage.created_at_s)
            fact = f"this cluster was restored elsewhere at {at} as cluster {other.lineage.id}, which is running too"
        advice = "Both may serve your apps, each with its own data: shut down the one that is not in use"
        return ObservedProblem(Severity.CRITICAL, "cluster", f"{fact}. {advice} (`hivemind help disaster-recovery`)")
    return None
