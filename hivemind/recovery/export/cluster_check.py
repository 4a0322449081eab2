"""Decides whether the backups in a location pass ``backup export --verify``, once their recovery points were read.

A cluster's newest inventory decides for its part of a repository. Damage to newer objects does not count, because a
copy of a live repository has only some of them. Without an inventory, completeness is inferred from what is present.
"""

import math
from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct

from consensus.model.recovery_point import parse_time_from_point_id
from consensus.queries.backups.stack_backups import list_stacks_covered_by_policy
from hivemind.recovery.export.exportable_point import ArchiveGap, ExportablePoint
from runtime.backups.clusters.incarnations import list_current_clusters
from runtime.backups.clusters.saved_states import read_incarnations, read_state, verify_newest_state
from runtime.backups.completeness.check import Scope, check_repository
from runtime.backups.repository.inventories import Inventory, make_point_key
from runtime.backups.repository.object_names import make_wal_owner_prefix
from runtime.backups.repository.repository import Repository
from runtime.stores.store import StoreError


class Findings(Struct, frozen=True):
    """What reading a location's recovery points has found.

    Attributes:
        failures: the error of each point that cannot be read.
        problems: the errors of the manifests and folders that cannot be read.
    """

    failures: Mapping[ExportablePoint, str]
    gaps: Collection[ArchiveGap]
    problems: Collection[str]

    @property
    def is_clean(self) -> bool:
        return not (self.failures or self.problems or any(gap.fails_verification for gap in self.gaps))


class Verdict(Struct, frozen=True):
    """The result of a verification, with the `notes` and `errors` that its table does not show."""

    has_passed: bool
    notes: Sequence[str] = ()
    errors: Sequence[str] = ()


async def judge_repository(repository: Repository, stack: str | None, findings: Findings) -> Verdict:
    """Decide whether a repository is complete, or with `stack` only that stack's part of it."""
    try:
        return await _judge(repository, stack, findings)
    except StoreError as error:
        return Verdict(False, errors=[f"a disaster recovery would be incomplete: {error}"])


async def _judge(repository: Repository, stack: str | None, findings: Findings) -> Verdict:
    failed = {point: error for point, error in findings.failures.items() if point.cluster}
    scope = Scope(
        stack=stack,
        reads_small_objects=True,
        # The export has read the WAL, so this only locates damage.
        reads_wal=any(each.summary.first_s is not None for each in failed),
        unreadable={make_point_key(each.summary.name, each.summary.point): error for each, error in failed.items()},
    )
    results = await check_repository(repository, scope)
    inventories = {each.cluster: each.inventory for each in results if each.inventory is not None}
    covered = set[str]()
    for cluster in inventories:
        covered.update((await repository.list_points(stack, cluster)).manifest_errors)
    uncovered = Findings(
        {point: error for point, error in findings.failures.items() if point.cluster not in inventories},
        [gap for gap in findings.gaps if not _is_after_inventory(gap, inventories)],
        [each for each in findings.problems if each not in covered],
    )
    errors = [each.describe(stack) for each in results if each.losses]
    if stack is None and not errors and (problem := await _find_missing_part(repository, inventories)):
        errors.append(f"a disaster recovery would be incomplete: {problem}")
    has_passed = not errors and uncovered.is_clean
    notes = [each.describe(stack) for each in results if not each.losses and (has_passed or each.inventory is None)]
    if has_passed and not findings.is_clean:
        notes.append("what cannot be read is not in the newest inventory, as in a copy of a live repository")
    return Verdict(has_passed, notes, errors)


def _is_after_inventory(gap: ArchiveGap, inventories: Mapping[str, Inventory]) -> bool:
    """Return whether a gap is in WAL that was archived after its cluster's newest inventory."""
    for cluster, inventory in inventories.items():
        if (marker := gap.marker) is not None and marker.history.owner == make_wal_owner_prefix(cluster):
            positions = (each.position for each in inventory.wal if each.history == marker.history and each.bases)
            return (marker.timeline, marker.start) >= max(positions, default=(0, 0))
    return False


async def _find_missing_part(repository: Repository, inventories: Mapping[str, Inventory]) -> str:
    """Return why a disaster recovery would fail or miss a whole stack, or "". Only a repository with points counts."""
    if not (points := (await repository.list_points()).points):
        return ""
    current = list_current_clusters((await read_incarnations(repository))[0])
    # The loop reads the states of the current clusters.
    if all(each.lineage.id != points[0].incarnation for each in current):
        await verify_newest_state(repository, points[0].incarnation)
    for cluster in current:
        lineage = cluster.lineage
        if (inventory := inventories.get(lineage.id)) is not None and inventory.states_s:
            await read_state(repository, lineage.id, inventory.states_s[0])
            continue
        state = (await read_state(repository, lineage.id, cluster.times_s[0]))[1].state
        present = {each.name for each in points if each.incarnation == lineage.id}
        for name in sorted(set(list_stacks_covered_by_policy(state)) - present):
            last = state.stack_backups[name].last_good if name in state.stack_backups else None
            # Any point suffices, because a copy of a live repository may have a newer state than points.
            is_recorded = last is not None and parse_time_from_point_id(last.point) + 1 > lineage.created_at_s
            if is_recorded or await repository.warn_of_absent(name, lineage.id, "", math.inf):
                return f"cluster {lineage.id} has backed up stack {name}, but none of those recovery points is here"
    return ""
