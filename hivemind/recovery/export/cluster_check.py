"""Checks that a backup repository has what a disaster recovery needs besides its recovery points."""

from __future__ import annotations

import math

from consensus.model.recovery_point import parse_time_from_point_id
from consensus.queries.backups.stack_backups import list_stacks_covered_by_policy
from hivemind.recovery.export.unlocking import PassphraseCandidates
from runtime.backups.clusters.incarnations import list_current_clusters
from runtime.backups.clusters.saved_states import read_incarnations, read_state, verify_newest_state
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.location import Location
from runtime.volumes.backups.store import StoreError


async def check_disaster_recovery(location: Location, passphrase: PassphraseCandidates) -> str:
    """Return why a disaster recovery would fail or miss a whole stack, or "". Only a repository with points counts."""
    try:
        repository = await passphrase.unlock_repository(location)
        problem = "" if repository is None else await _find_missing_part(repository)
    except StoreError as error:
        problem = str(error)
    return problem and f"a disaster recovery would be incomplete: {problem}"


async def _find_missing_part(repository: Repository) -> str:
    if not (points := (await repository.list_points()).points):
        return ""
    current = list_current_clusters((await read_incarnations(repository))[0])
    # The loop reads the states of the current clusters.
    if all(each.lineage.id != points[0].incarnation for each in current):
        await verify_newest_state(repository, points[0].incarnation)
    for cluster in current:
        lineage = cluster.lineage
        state = (await read_state(repository, lineage.id, cluster.times_s[0]))[1].state
        present = {each.name for each in points if each.incarnation == lineage.id}
        for name in sorted(set(list_stacks_covered_by_policy(state)) - present):
            last = state.stack_backups[name].last_good if name in state.stack_backups else None
            # Any point suffices, because a copy of a live repository may have a newer state than points.
            is_recorded = last is not None and parse_time_from_point_id(last.point) + 1 > lineage.created_at_s
            if is_recorded or await repository.warn_of_absent(name, lineage.id, "", math.inf):
                return f"cluster {lineage.id} has backed up stack {name}, but none of those recovery points is here"
    return ""
