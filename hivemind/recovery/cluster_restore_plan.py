"""Plan a cluster restore: choose a saved state and each stack's recovery point from a backup repository."""

import math
import platform
from collections.abc import Collection, Sequence

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.encoding.timestamp import format_utc
from consensus.model.architecture import normalize_architecture
from consensus.model.mounts import normalize_path
from consensus.model.recovery_point import NoSuchPoint, RecoveryPoint, VolumeEntry, parse_selector_cutoff, select_point
from consensus.model.restore import VolumeRestore
from consensus.model.stack_backup_contents import StackContents, decode_contents
from consensus.queries.backups.backup_images import describe_missing_contents, list_external_images, list_images
from consensus.queries.backups.recovery_options import find_archived_until_s
from consensus.queries.backups.restores import find_volume, make_volume_restores_from_point
from consensus.queries.backups.stack_backups import (
    list_stacks_covered_by_policy,
    list_volumes_to_back_up,
    list_workloads,
)
from consensus.queries.namespace_ownership import is_other_owners_point
from consensus.queries.volumes.architecture_warnings import warn_of_cross_architecture_restore
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.replica.snapshot import StateSnapshot
from consensus.store.state import State
from consensus.store.tables import list_keys
from hivemind.recovery.damaged_stacks import DamagedStack, inspect_damaged_stack
from runtime.backups.clusters import saved_states
from runtime.backups.clusters.incarnations import (
    choose_cluster,
    drop_clusters_without_backups,
    format_time,
    list_cluster_and_ancestors,
)
from runtime.backups.clusters.saved_states import Incarnation, SavedState
from runtime.backups.completeness.check import Completeness, Scope, check_repository
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.image_blobs import ImageBlobReader
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.wal_base_backups import describe_missing_archive
from runtime.backups.restore.recovery_point_replay import has_wal_archive

History = Sequence[tuple[Incarnation, float]]
"""A cluster and its ancestors, each with the Unix time up to which its backups apply. See
`list_cluster_and_ancestors`.
"""


class StackRestorePlan(Struct, frozen=True):
    """The restore plan for one stack.

    `contents` is None if the stack keeps the specs and secrets from the cluster state, rather than those of the
    recovery point.
    """

    point: RecoveryPoint
    volumes: tuple[VolumeRestore, ...]
    contents: StackContents | None
    host_paths: tuple[VolumeEntry, ...] = ()


class ClusterRestorePlan(Struct, frozen=True, kw_only=True):
    """The plan for restoring a whole cluster.

    Attributes:
        saved_at_s: the Unix time at which the state was saved.
        blobs: the digests of the image blobs in the repository.
        damaged: the stacks that are skipped.
        notes: the time up to which each cluster's backups are complete, unless `warnings` lists what they lack.
    """

    saved: SavedState
    image: StateSnapshot
    saved_at_s: float
    stacks: list[StackRestorePlan]
    blobs: frozenset[str]
    warnings: list[str]
    damaged: list[DamagedStack] = []
    notes: Sequence[str] = ()


async def plan_cluster_restore(
    repository: Repository, *, point: str | None, cluster: str | None, host_paths: Collection[str] = ()
) -> ClusterRestorePlan:
    """Choose the cluster state and the recovery points to restore. A damaged stack is skipped with a warning.

    Args:
        point: ``latest``, a time or a recovery point's ID. None means the latest, and also replays the WAL of
            databases.
        host_paths: host paths to restore as well. If several stacks share a path, the first stack's backup is used.

    Raises:
        StoreError: the repository cannot be read.
        ValueError: `point`, `cluster` or a host path matches nothing.
    """
    ids, listing = await repository.list_incarnations(), await repository.list_points()
    found = [one for each in ids if (one := await saved_states.read_incarnation(repository, each))]
    with_state = {each.lineage.id for each in found}
    if cluster is None and not listing.damaged:
        found = drop_clusters_without_backups(found, {each.incarnation for each in listing.points})
    history = list_cluster_and_ancestors(found, choose_cluster(found, cluster))
    ends_s = {each.lineage.id: end_s for each, end_s in history}
    points = [each for each in listing.points if each.at_s <= ends_s.get(each.incarnation, -math.inf)]
    until_s, nearest = _resolve_restore_time(point, points)
    history = [(each, min(end_s, until_s)) for each, end_s in history if each.lineage.created_at_s <= until_s]
    points = [each for each in points if each.at_s <= until_s]
    if not any(points or min(each.times_s) <= end_s for each, end_s in history):
        raise ValueError(f"--point: the cluster has no backup at or before {format_time(until_s)}")

    warnings: list[str] = []
    if cluster is None and (others := sorted({each.lineage.id for each in found} - {history[0][0].lineage.id})):
        warnings.append(f"restoring cluster {history[0][0].lineage.id}; --cluster can select {', '.join(others)}")
    warnings += _warn_of_clusters_without_state(listing.points, with_state, points)
    checked = await check_repository(repository, Scope())
    warnings += (each.describe() for each in checked if each.losses)
    saved_at_s, saved, image = await _read_newest_state(repository, *history[0], warnings)
    state, blobs, stacks = image.state, frozenset(await ImageBlobReader(repository).list_digests()), []

    wanted, damaged = set(map(normalize_path, host_paths)), list[DamagedStack]()

    def is_later(made: RecoveryPoint) -> bool:
        own = history[0][0]
        return made.incarnation == own.lineage.id and saved_states.is_point_after_state(
            own.times_s, made.at_s, saved_at_s
        )

    # A stack was deleted if it is not in the saved state and all its recovery points are older than that state.
    for name in sorted({*list_stacks_covered_by_policy(state), *(each.name for each in points if is_later(each))}):
        try:
            chosen = nearest.get(name) or await _find_newest_point(repository, name, history, checked, warnings)
            for own, end_s in () if name in nearest else history:
                warnings += await repository.warn_of_absent(name, own.lineage.id, chosen.id if chosen else "", end_s)
            if chosen is None or (not is_later(chosen) and await _is_point_of_deleted_stack(repository, state, chosen)):
                continue
            if is_later(chosen) and is_other_owners_point(state, chosen):
                warnings.append(
                    f"stack {name} is not restored: its newest recovery point has another owner than tenant"
                    f" {state.tenant_by_namespace[name]!r}. Once the namespace has the right tenant,"
                    f" `hivemind backup restore {name} --point {chosen.id}` restores it"
                )
                continue
            await repository.check_point(chosen)
            changes = warn_of_cross_architecture_restore(chosen, lambda _: [normalize_architecture(platform.machine())])
            warnings += (f"stack {name}: {each}" for each in changes)
            volumes = await _plan_volumes(repository, chosen, warnings, replays_wal=point is None)
            paths = tuple(each for each in chosen.volumes if each.host_path in wanted)
            if is_later(chosen) or _needs_specs_from_point(state, chosen, volumes, blobs):
                contents = decode_contents(await repository.read_contents(chosen))
                stacks.append(StackRestorePlan(chosen, volumes, contents, paths))
                images = list_external_images(contents)
            else:
                if (volumes := tuple(each for each in volumes if find_volume(state, name, each.name))) or paths:
                    stacks.append(StackRestorePlan(chosen, volumes, None, paths))
                images = list_images(each.spec for each in list_workloads(state, name))
                images = [each for each in images if state.find_registry_image(each, name) is None]
            wanted.difference_update(each.host_path for each in paths)
            warnings += (f"stack {name}: {each}" for each in describe_missing_contents(chosen, images))
        except (RepositoryDamaged, msgspec.MsgspecError) as error:
            own_points = [each for each in points if not is_other_owners_point(state, each)]
            damaged.append(await inspect_damaged_stack(repository, name, str(error), own_points))
            warnings.append(damaged[-1].describe())
    if until_s != math.inf:
        warnings += _warn_of_later_commits(state)
    if wanted:
        known = ", ".join(sorted({each.host_path for own in points for each in own.volumes} - {""})) or "none has any"
        raise ValueError(
            f"--host-path: expected a host path of the selected recovery points ({known}), got {min(wanted)!r}"
        )
    notes = [each.describe() for each in checked if each.cluster in ends_s and not each.losses]
    return ClusterRestorePlan(
        saved=saved,
        image=image,
        saved_at_s=saved_at_s,
        stacks=stacks,
        blobs=blobs,
        warnings=warnings,
        damaged=damaged,
        notes=notes,
    )


def _warn_of_later_commits(state: State) -> list[str]:
    """Return a warning if git stacks will poll their repositories, and so leave the code of an earlier point."""
    polled = (each for each in state.pipelines.values() if each.spec.stack_config and each.poll_interval_s is not None)
    names = ", ".join(sorted(each.namespace for each in polled if each.preview_of is None))
    return [
        f"once restored, these stacks deploy the newest commit of their repositories: {names}. Revert any commit that"
        " must not run again, such as a bad migration"
    ] * bool(names)


def _warn_of_clusters_without_state(
    newest_first: Sequence[RecoveryPoint], with_state: Collection[str], usable: Sequence[RecoveryPoint]
) -> list[str]:
    """Return a warning for each cluster that has newer points than the `usable` ones, but no saved state."""
    usable_s = max((each.at_s for each in usable), default=-math.inf)
    newest_s = {each.incarnation: each.at_s for each in reversed(newest_first) if each.incarnation not in with_state}
    return [
        f"cluster {name} has newer recovery points, until {format_time(at_s)}, which are not restored, because its"
        f" folder clusters/{name}/state is missing. If the repository is an unfinished copy, finish copying it"
        for name, at_s in newest_s.items()
        if at_s > usable_s
    ]


async def _plan_volumes(
    repository: Repository, point: RecoveryPoint, warnings: list[str], *, replays_wal: bool
) -> tuple[VolumeRestore, ...]:
    """Plan the restore of a point's volumes, and add a warning for each database whose WAL archive is absent."""
    planned = []
    for volume in make_volume_restores_from_point(point, replays_wal=replays_wal):
        if volume.replays_wal and not await has_wal_archive(repository, point, volume.name):
            planned.append(replace(volume, replays_wal=False, wal_gap=describe_missing_archive(point, volume.name)))
            warnings.append(f"stack {point.name}: {planned[-1].wal_gap}")
        else:
            planned.append(volume)
    return tuple(planned)


def _resolve_restore_time(
    wanted: str | None, points: Sequence[RecoveryPoint]
) -> tuple[float, dict[str, RecoveryPoint]]:
    """Return the Unix time to restore to and, if `wanted` is a point's ID, each stack's nearest recovery point.

    The nearest point is used because one backup run processes the stacks one after another.
    """
    if (limit_s := parse_selector_cutoff(wanted)) is not None:
        # Round up, because listings show whole seconds.
        return math.inf if limit_s == math.inf else math.floor(limit_s) + 0.999, {}
    named = select_point(points, wanted)
    nearest_last = sorted(points, key=lambda each: -abs(each.at_s - named.at_s))
    return named.at_s, {each.name: each for each in nearest_last if each.complete} | {named.name: named}


async def _read_newest_state(
    repository: Repository, cluster: Incarnation, until_s: float, warnings: list[str]
) -> tuple[float, SavedState, StateSnapshot]:
    newest_s = saved_states.select_state_time_s(cluster.times_s, until_s)
    for at_s in cluster.times_s[cluster.times_s.index(newest_s) :]:
        try:
            return at_s, *await saved_states.read_state(repository, cluster.lineage.id, at_s)
        except RepositoryDamaged as error:
            warnings.append(f"the cluster state of {format_time(at_s)} was skipped: {error}")
    raise RepositoryDamaged(f"no cluster state is readable; {warnings[0]}")


async def _find_newest_point(
    repository: Repository, name: str, history: History, checked: Sequence[Completeness], warnings: list[str]
) -> RecoveryPoint | None:
    """Return a stack's newest complete point. Raises RepositoryDamaged instead of skipping one of an inventory."""
    for cluster, end_s in history:
        own = next(each for each in checked if each.cluster == cluster.lineage.id)
        chosen = await _find_copied_point(repository, name, own, end_s, warnings)
        lost = {each.key: each.message for each in own.losses}
        for each in own.inventory.points if own.inventory is not None else ():
            is_wanted = each.stack == name and each.complete and each.at_s <= end_s
            if is_wanted and each.key in lost and (chosen is None or each.sequence > chosen.sequence):
                raise RepositoryDamaged(lost[each.key])
        if chosen is not None:
            return chosen
    return None


async def _find_copied_point(
    repository: Repository, name: str, cluster: Completeness, end_s: float, warnings: list[str]
) -> RecoveryPoint | None:
    """Return a cluster's newest complete point of a stack up to `end_s`.

    A copy of a live repository may have only part of a point that is newer than its inventory. That point is skipped.
    """
    try:
        chosen = await repository.find_point(name, None if end_s == math.inf else format_utc(end_s), cluster.cluster)
    except NoSuchPoint:
        return None
    if (inventory := cluster.inventory) is None:
        return chosen
    newest_first = (await repository.list_points(name, cluster.cluster)).points
    for point in (each for each in newest_first[newest_first.index(chosen) :] if each.complete):
        if inventory.lists_point(name, point.id):
            return point
        try:
            await repository.check_point(point)
        except RepositoryDamaged as error:
            warnings.append(
                f"recovery point {point.id} of stack {name} was skipped: it is not in the newest inventory, and {error}"
            )
        else:
            return point
    return None


async def _is_point_of_deleted_stack(repository: Repository, state: State, point: RecoveryPoint) -> bool:
    """Return whether a recovery point belongs to a deleted stack whose name was later reused."""
    volumes, workloads = list_volumes_to_back_up(state, point.name), list_workloads(state, point.name)
    created_s = [*(each.created_at_s for each in volumes), *(each.created_at_s for each in workloads)]
    if point.at_s >= min(created_s, default=0.0) and not is_other_owners_point(state, point):
        return False
    # Times alone may mislead, if a clock was ahead when the stack was created. Compare the volumes, which their
    # creation times identify.
    saved = decode_contents(await repository.read_contents(point)).volumes.values()
    return {each.created_at_s for each in volumes}.isdisjoint(each.created_at_s for each in saved)


def _needs_specs_from_point(
    state: State, point: RecoveryPoint, volumes: Sequence[VolumeRestore], blobs: Collection[str]
) -> bool:
    """Return whether to restore the recovery point's specs and secrets instead of the saved state's newer ones.

    The newer specs may not work with the older data, or their images may be missing. However, a database that replays
    its WAL regains its later migrations and passwords, and so needs the newer specs.
    """
    if not list_workloads(state, point.name):
        return False  # The user has removed the stack, and kept its volumes.
    images = (state.cluster_images[key].current for key in list_keys(state, "cluster_images", point.name))
    if any(digest not in blobs for image in images if image is not None for digest in image.blobs):
        return True
    return bool(volumes) and not any(
        _has_continuous_wal(state, point, each.name) for each in volumes if each.replays_wal
    )


def _has_continuous_wal(state: State, point: RecoveryPoint, name: str) -> bool:
    """Return whether a volume's WAL is continuous from the recovery point to the saved state.

    A restore or a major upgrade breaks the continuity.
    """
    volume = find_volume(state, point.name, name)
    if volume is None or find_archived_until_s(state, volume) != math.inf:
        return False
    copy = find_live_copy(state, volume.name, volume.node_id)
    return copy is not None and any((each.name, each.line) == (name, copy.line) for each in point.volumes)
