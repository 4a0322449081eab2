"""Decides which cluster's backups a command refers to when it selects a recovery point by time.

A repository can hold the backups of several clusters, because each disaster recovery creates a new one. A cluster that
reads its own repository uses its own backups and its ancestors'. For any other repository, a command uses the backups
of the clusters that no restore has replaced (`incarnations.list_current_clusters`). If the choice is ambiguous, the
command's output mentions the other clusters.
"""

import math
from collections.abc import Sequence

from msgspec import Struct

from consensus.model.cluster import Cluster
from consensus.model.recovery_point import RecoveryPoint
from runtime.backups.clusters.incarnations import format_time, list_cluster_and_ancestors, list_current_clusters
from runtime.backups.clusters.saved_states import ClusterLineage, Incarnation, read_incarnations
from runtime.backups.repository.repository import Repository


class ClusterChoice(Struct, frozen=True):
    """The clusters found in a repository, and the cluster running the command if the repository is its own."""

    found: Sequence[Incarnation] = ()
    own: Incarnation | None = None

    def filter_points(self, points: Sequence[RecoveryPoint]) -> list[RecoveryPoint]:
        """Return the stack's recovery points that belong to the chosen cluster's history.

        Returns all of its recovery points if none does.
        """
        if self.own is not None and (history := self._filter_points_by_history(self.own, points)):
            return history
        known = {each.lineage.id for each in self.found}
        current = {
            point.id
            for each in list_current_clusters(self.found)
            for point in self._filter_points_by_history(each, points)
        }
        # Without a readable state, nothing shows that a cluster was replaced.
        return [each for each in points if each.id in current or each.incarnation not in known] or list(points)

    def describe_diverging_clusters(self, chosen: RecoveryPoint, points: Sequence[RecoveryPoint]) -> str:
        """Return a note that names the chosen cluster and the newest point of each diverging cluster.

        Returns "" if there is only one history.
        """
        alternatives: dict[str, RecoveryPoint] = {}
        for point in points:
            if point.complete and not self._share_history(chosen, point):
                alternatives.setdefault(point.incarnation, point)
        if not alternatives:
            return ""
        others = ", ".join(
            f"{each.id} of cluster {each.incarnation} ({format_time(each.at_s)})" for each in alternatives.values()
        )
        return (
            f"several clusters have backed up stack {chosen.name}: selected {chosen.id} of cluster"
            f" {chosen.incarnation}; --point can select {others}"
        )

    def _share_history(self, one: RecoveryPoint, other: RecoveryPoint) -> bool:
        if one.incarnation == other.incarnation:
            return True
        meant = list_current_clusters(self.found) if self.own is None else [self.own]
        return len(meant) == 1 and self._filter_points_by_history(meant[0], [one, other]) == [one, other]

    def _filter_points_by_history(self, cluster: Incarnation, points: Sequence[RecoveryPoint]) -> list[RecoveryPoint]:
        # An ancestor without a saved state was replaced at the latest when `cluster` was restored.
        ends_s = dict.fromkeys(cluster.lineage.earlier_ids, cluster.lineage.created_at_s)
        ends_s |= {each.lineage.id: end_s for each, end_s in list_cluster_and_ancestors(self.found, cluster)}
        return [each for each in points if each.at_s <= ends_s.get(each.incarnation, -math.inf)]


async def read_cluster_choice(
    repository: Repository, points: Sequence[RecoveryPoint], own: Cluster | None = None
) -> ClusterChoice:
    """Build a `ClusterChoice`, reading the clusters only if more than one has written `points`. Raises StoreError."""
    if len({each.incarnation for each in points}) <= 1:
        return ClusterChoice()
    # A damaged cluster state must not prevent the restore of a stack. Its cluster is named as an alternative.
    found, _ = await read_incarnations(repository, exact=False)
    return ClusterChoice(found, None if own is None else Incarnation(ClusterLineage.of(own), [math.inf]))
