"""Prunes a stack's backups: deletes expired recovery points, and then the data that they no longer need.

Data is deleted only if a tombstone, a marker for an expired or failed backup, releases it. See `stack_objects`.
"""

import math
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from msgspec import Struct

from consensus.model.recovery_point import (
    PointRetention,
    RecoveryPoint,
    list_expired_points,
    make_point_id,
    parse_time_from_point_id,
)
from runtime.backups.repository.errors import PointPinned, RepositoryDamaged, suggest_point_removal_commands
from runtime.backups.repository.integrity_check_cache import LastCheck, is_due
from runtime.backups.repository.inventories import make_point_key
from runtime.backups.repository.legacy_file_backups import require_objects_present
from runtime.backups.repository.manifests import PointListing
from runtime.backups.repository.restic.blobs import open_blobs
from runtime.backups.repository.restic.pruning import PackPruner
from runtime.backups.repository.restic.store import SNAPSHOTS
from runtime.backups.repository.stack_objects import (
    DAMAGED,
    EXPIRED,
    FAILED,
    OrphanedBackupData,
    StackFolders,
    StackObjects,
    backup_began_before,
    list_needed_objects,
    parse_point_id,
)
from runtime.stores.retries import ignore_rejected_write
from runtime.stores.store import StoreError

RESUMABLE_S = 7 * 86400.0
"""How long the uploads of failed backups are kept for the next attempt."""
_BLOCKS = ".blocks"
_OLD_FORMAT = (_BLOCKS, ".index", ".dump")


class PruneResult(Struct, frozen=True):
    """The result of a prune: the IDs of the deleted `points`, and a `warning` if damage prevented deleting packs."""

    points: list[str]
    freed_bytes: int
    warning: str = ""


def require_intact_manifests(stack: str, listing: PointListing) -> list[RecoveryPoint]:
    """Return the listed points, or raise RepositoryDamaged if any manifest is damaged.

    Nothing may be deleted then, because a damaged manifest could refer to any of the stack's data.
    """
    for point_id, problem in sorted(listing.damaged.items()):
        raise RepositoryDamaged(
            f"{problem}; no data of {stack} is deleted until that object is restored, or its recovery point, which"
            f" restic may still be able to read, is deleted with {suggest_point_removal_commands(stack, point_id)}"
        )
    return listing.points


async def _list_intact_points(folders: StackFolders, *, reread: bool = False) -> list[RecoveryPoint]:
    return require_intact_manifests(folders.name, await folders.manifests.read_all(folders.name, reread=reread))


@asynccontextmanager
async def open_restic_pruner(folders: StackFolders, at_s: float) -> AsyncIterator[PackPruner]:
    """Load the index of a stack's restic repository for a prune. Raises StoreError."""
    async with open_blobs(folders.restic, folders.scratch) as blobs:
        blobs.uses_cached_trees = True
        yield PackPruner(blobs, partial(_list_intact_points, folders), make_point_id(at_s, ""))


def _make_tombstone_names(points: Sequence[RecoveryPoint]) -> set[str]:
    shared = (name for point in points for name in point.objects if parse_point_id(name) != point.id)
    return {name + EXPIRED for name in (*(each.id for each in points), *shared)}


async def delete_unpinned_points(folders: StackFolders, points: Sequence[RecoveryPoint]) -> list[RecoveryPoint]:
    """Delete the manifests and snapshots of the unpinned `points`, and return those points. Raises StoreError."""
    if not points:
        return []
    async with folders.inventories.releasing(make_point_key(each.name, each.id) for each in points):
        await folders.write_tombstones(_make_tombstone_names(points))
        expired = await folders.manifests.remove_unpinned(points)
        await folders.data.remove_many([each.id + EXPIRED for each in points if each not in expired])
        # Only the manifest records which point a damaged snapshot belongs to.
        if not await folders.restic.describe_held_restic_lock(exclusive_only=False):
            await folders.restic.remove_many(SNAPSHOTS, sorted(name for each in expired for name in each.snapshots))
    return expired


async def delete_orphan_or_damaged(folders: StackFolders, key: str) -> None:
    """Delete an orphan, or a point with a damaged or lost manifest, at a user's request. Raises PointPinned."""
    found = await folders.list_stack_objects(reread=True)
    if key in found.listing.pinned:
        raise PointPinned(folders.name, key)
    orphan = found.map_orphans_by_point(math.inf).get(key)
    if orphan is None and key not in found.listing.damaged and key not in await folders.list_lost_points():
        raise StoreError(f"{key} of stack {folders.name} has changed meanwhile: try again")
    async with folders.inventories.releasing([make_point_key(folders.name, key)]):
        # A foreign snapshot has no point ID, but its packs are freed only after a tombstone.
        await folders.data.create_empty_marker((parse_point_id(key) or make_point_id(0, key)) + EXPIRED)
        await folders.manifests.remove_damaged(f"{folders.name}.{key}")
        await folders.restic.remove_many(SNAPSHOTS, [] if orphan is None else orphan.snapshots)


class StackBackupPruner:
    """Deletes a stack's expired backups and their unused data.

    `Repository.prune` is the caller, and documents the arguments. Methods raise StoreError.
    """

    def __init__(self, folders: StackFolders, last: LastCheck, before_s: float, *, resumes: bool) -> None:
        self._folders, self._last, self._before_s, self._resumes = folders, last, before_s, resumes
        self._points: list[RecoveryPoint] = []
        self._completed: set[str] = set()
        self._newest: RecoveryPoint | None = None
        self._pruner: PackPruner | None = None
        self._resources = AsyncExitStack()

    async def run(self, keep: PointRetention, protect: Collection[str], failed: Collection[str]) -> PruneResult:
        folders = self._folders
        async with self._resources:
            needs_repair = await self._last.invalidate_if_damage_suspected(folders.restic)
            expired = await self._expire_due_points(keep, protect)
            found = await folders.list_stack_objects()
            # This listing also includes any point that a former leader has completed in the meantime.
            found.listing = await folders.manifests.read_all(folders.name)
            require_intact_manifests(folders.name, found.listing)
            # A full store may have refused the tombstones.
            found.tombstones |= _make_tombstone_names(expired) | {run + FAILED for run in failed}
            self._last.deferred |= _make_tombstone_names(expired)
            self._completed = found.listing.ids | {each.removesuffix(EXPIRED) for each in found.tombstones}
            orphans, released = (
                found.map_orphans_by_point(self._before_s),
                set(filter(self._has_backup_ended, found.list_tombstoned())),
            )
            freed_bytes, pending = await self._remove_unused_data_objects(found, released, orphans.values())
            freed_bytes += await self._prune_and_repair_snapshots(found, released)
            effective = {each for each in found.tombstones if each.rpartition(".")[0] in released}
            pending |= await self._prune_and_repair_packs(effective, orphans, needs_repair=needs_repair)
            overridden = {run + kind for run in found.listing.ids for kind in (EXPIRED, FAILED)} & found.tombstones
            await folders.data.remove_many(sorted(overridden | (effective - pending)))
        if self._pruner is None:
            return PruneResult([each.id for each in expired], freed_bytes)
        return PruneResult([each.id for each in expired], freed_bytes + self._pruner.freed_bytes, self._pruner.blocker)

    def _has_backup_ended(self, name: str) -> bool:
        return (
            name in self._completed
            or parse_point_id(name) in self._completed
            or backup_began_before(name, self._before_s)
        )

    def _is_failed_upload_resumable(self, run: str) -> bool:
        since_s = max(self._before_s - RESUMABLE_S, parse_time_from_point_id(self._newest.id) if self._newest else 0.0)
        return self._resumes and run not in self._completed and parse_time_from_point_id(run) >= since_s

    async def _open_restic_pruner(self) -> PackPruner:
        if self._pruner is None:
            self._pruner = await self._resources.enter_async_context(open_restic_pruner(self._folders, self._before_s))
        return self._pruner

    async def _expire_due_points(self, keep: PointRetention, protect: Collection[str]) -> list[RecoveryPoint]:
        folders, last = self._folders, self._last
        listing = await folders.manifests.read_all(folders.name)
        await folders.manifests.add_redundant_pin_markers({f"{folders.name}.{each}" for each in listing.pinned})
        if any(each.id not in protect for each in list_expired_points(listing.points, keep)):
            # A cached manifest that has since been damaged must not displace an intact one.
            listing = await folders.manifests.read_all(folders.name, reread=True)
        points = require_intact_manifests(folders.name, listing)
        self._newest = next((each for each in points if each.complete), None)
        if due := [each for each in list_expired_points(points, keep) if each.id not in {*protect, *listing.pinned}]:
            # Check the newest point first, because the older ones may be the only ones that can still be restored.
            newest = self._newest or points[0]
            require_objects_present(folders.data, newest.objects, await folders.data.list_sizes())
            if newest.snapshots and (newest.id not in last.whole or is_due(last.collected_s, self._before_s, points)):
                await (await self._open_restic_pruner()).check_point_complete(newest)
        expired = await delete_unpinned_points(folders, due)
        self._points = [each for each in points if each not in expired]
        return expired

    async def _remove_unused_data_objects(
        self, found: StackObjects, released: set[str], orphans: Iterable[OrphanedBackupData]
    ) -> tuple[int, set[str]]:
        """Delete unused objects from the data folder.

        Return the freed bytes, and the tombstones that are still needed.
        """
        decided = released | found.listing.ids
        unneeded = found.objects.keys() - list_needed_objects([*self._points, *found.listing.points])
        unused = {name for name in unneeded if name in released or parse_point_id(name) in decided}
        # In the old format, an orphan may use the blocks of any other backup.
        held = {name for name in unused if name.endswith(_BLOCKS)} if any(not o.snapshots for o in orphans) else set()
        obsolete = found.marked - (found.objects.keys() - (unused - held))
        await self._folders.data.remove_many(sorted({*(unused - held), *(name + DAMAGED for name in obsolete)}))
        await self._folders.data.clear([], self._has_backup_ended)
        await self._folders.write_tombstones((pending := {name + EXPIRED for name in held}) - found.tombstones)
        return sum(found.objects[name] for name in unused - held), pending

    async def _prune_and_repair_snapshots(self, found: StackObjects, released: set[str]) -> int:
        """Delete the released restic snapshots, rewrite missing ones, and return the freed bytes."""
        store, listed = self._folders.restic, found.listing.ids
        if problem := await store.describe_held_restic_lock(exclusive_only=False):
            raise StoreError(problem)
        unused = [name for name, each in found.strays.items() if each and each.run in released and not each.original]
        await store.remove_many(SNAPSHOTS, sorted(unused))
        with ignore_rejected_write(str(store)):
            await store.write_missing_snapshots([each for each in self._points if each.id in listed], found.snapshots)
        return sum(found.snapshots[name] for name in unused)

    async def _prune_and_repair_packs(
        self, tombstones: set[str], orphans: dict[str, OrphanedBackupData], *, needs_repair: bool
    ) -> set[str]:
        """Delete and repair restic packs if necessary, and return the tombstones that are still needed."""
        last, now_s = self._last, self._before_s
        failed = {parse_point_id(each) for each in tombstones if each.endswith(FAILED)}
        expired = {each for each in tombstones if each.endswith(EXPIRED)}
        if not needs_repair:
            if not tombstones or not last.packs:
                return set()
            if tombstones <= last.deferred and not is_due(last.collected_s, now_s, self._points):
                return tombstones

        def is_released(run: str) -> bool:
            if run == make_point_id(now_s, ""):
                # This prune itself indexed the pack, which an interrupted backup left behind.
                return bool(tombstones)
            # An expired point may have been the last user of any earlier pack.
            return run in failed or (bool(expired) and (not run or self._has_backup_ended(run)))

        pruner = await self._open_restic_pruner()
        await pruner.prune(
            self._points, is_released, self._is_failed_upload_resumable, _make_orphan_pack_filter(orphans)
        )
        last.record_full_check(now_s, (each.id for each in self._points if pruner.is_whole), pruner.pack_sizes)
        # Keep one tombstone (deletion marker), which is enough to make a later prune delete the packs that could not be
        # deleted now.
        last.collected_s, last.deferred = now_s, set(sorted(expired)[-1:] if orphans or pruner.blocker else ())
        return last.deferred | {run + FAILED for run in failed if self._is_failed_upload_resumable(run)}


def _make_orphan_pack_filter(orphans: dict[str, OrphanedBackupData]) -> Callable[[str], bool]:
    """Return a predicate for whether a backup's packs must be kept because orphaned data may need them.

    The orphans' snapshots may be missing too, so their needs cannot be determined exactly.
    """
    runs = {
        key: orphan
        for key, orphan in orphans.items()
        if parse_point_id(key) and (orphan.snapshots or not any(name.endswith(_OLD_FORMAT) for name in orphan.objects))
    }
    holds_all, newest = any(not each.snapshots for each in runs.values()), max(runs, default=None)
    return lambda run: (
        holds_all
        or (newest is not None and parse_time_from_point_id(run or newest) <= parse_time_from_point_id(newest))
    )
