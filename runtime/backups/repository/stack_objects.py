"""Lists one stack's objects in the backup repository, and classifies those that no manifest refers to.

A missing manifest does not prove that data may be deleted: it may have been lost, or not copied yet. The decision to
delete is therefore stored as an empty *tombstone* object in the stack's data folder. The tombstone is written before
the manifest is deleted, and removed after the data.

    POINT.expired     retention or a user has expired this recovery point
    POINT.failed      the cluster has recorded this backup as failed
    OBJECT.expired    an expired point used this `.blocks` object from an earlier backup

A manifest or a pin overrides a tombstone. Data with neither a manifest nor a tombstone is an *orphan*, which is deleted
only at a user's request.
"""

import math
import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from consensus.model.recovery_point import POINT_ID, RecoveryPoint, parse_time_from_point_id
from runtime.backups.repository.encrypted_store import EncryptedStore
from runtime.backups.repository.inventories import InventoryStore, ListedPoint
from runtime.backups.repository.manifests import Manifests, PointListing
from runtime.backups.repository.restic.store import SNAPSHOTS, ResticStore, Snapshot, run_each_concurrently
from runtime.stores.retries import ignore_rejected_write

EXPIRED, FAILED = ".expired", ".failed"
DAMAGED = ".damaged"
"""The name suffix of the empty marker with which a reader records that an object is corrupt."""
EXPECTED = ".expected"
"""The name suffix of the empty marker for a recovery point that the cluster remembers but that has no manifest."""
_SHORT_ID_LENGTH = 8
"""The length of IDs in the output of `restic snapshots`."""


def parse_point_id(name: str) -> str:
    """Return the recovery point ID at the start of an object's name, or ""."""
    return match[0] if (match := re.match(POINT_ID, name)) else ""


def backup_began_before(run: str, before_s: float) -> bool:
    """Return whether a backup began before a time. IDs have whole seconds, so the same second does not count."""
    return parse_time_from_point_id(run) + 1 <= before_s


@dataclass
class OrphanedBackupData:
    """The names of an orphan's objects in the data folder, and of its restic snapshots."""

    objects: list[str] = field(default_factory=list)
    snapshots: list[str] = field(default_factory=list)

    @property
    def was_completed(self) -> bool:
        """Whether the backup probably wrote its manifest, which is written right after the `.contents` object."""
        return any(each.endswith((".contents", EXPECTED)) for each in self.objects)


@dataclass
class StackObjects:
    """The listing of a stack's objects in the repository.

    Attributes:
        objects, snapshots: the sizes of the data folder's objects, excluding markers, and of the restic snapshots.
        marked: the objects that a reader has found corrupt.
        strays: the snapshots that no manifest refers to; the value is None for a damaged one.
    """

    listing: PointListing
    objects: dict[str, int]
    tombstones: set[str]
    marked: set[str]
    snapshots: dict[str, int] = field(default_factory=dict)
    strays: dict[str, Snapshot | None] = field(default_factory=dict)

    def list_tombstoned(self) -> set[str]:
        """Return the point IDs and object names whose tombstones are in effect."""
        return {each.rpartition(".")[0] for each in self.tombstones} - self.listing.ids - self.listing.pinned

    def list_lost_points(self, points: Iterable[ListedPoint]) -> list[ListedPoint]:
        """Return the stack's `points` from an inventory whose manifests are missing, although no prune deleted them.

        An older version's prune writes no inventory. It leaves a tombstone, or nothing at all of an expired point.
        """
        explained, orphans = self.listing.ids | self.list_tombstoned(), self.map_orphans_by_point(math.inf)
        return [each for each in points if each.id not in explained and (each.id in orphans or not each.is_expired)]

    def map_orphans_by_point(self, before_s: float) -> dict[str, OrphanedBackupData]:
        """Return the orphans by point ID, except for backups that began after `before_s` and may still be running.

        A snapshot that is damaged, or that a user made or changed with restic, is keyed by its short ID.
        """
        listed, pinned, needed = self.listing.ids, self.listing.pinned, list_needed_objects(self.listing.points)
        explained = listed | self.list_tombstoned()
        orphans = defaultdict(OrphanedBackupData, {run: OrphanedBackupData() for run in pinned - listed})
        for name in sorted(self.objects.keys() - needed - explained):
            if (run := parse_point_id(name)) and run not in explained:
                orphans[run].objects.append(name)
        for name, snapshot in sorted(self.strays.items()):
            if snapshot is None or not snapshot.run or (snapshot.original and snapshot.run not in listed):
                orphans[name[:_SHORT_ID_LENGTH]].snapshots.append(name)
            elif snapshot.run not in explained:
                orphans[snapshot.run].snapshots.append(name)
        return {
            key: orphan
            for key, orphan in sorted(orphans.items())
            if key in pinned or orphan.was_completed or not parse_point_id(key) or backup_began_before(key, before_s)
        }


@dataclass(frozen=True)
class StackFolders:
    """The folders of one stack in one incarnation (one cluster's part of the repository). Methods raise StoreError."""

    name: str
    manifests: Manifests
    data: EncryptedStore
    restic: ResticStore
    scratch: Path | None
    inventories: InventoryStore

    async def list_stack_objects(self, *, reread: bool = False, with_snapshots: bool = True) -> StackObjects:
        """List the manifests, tombstones and snapshots.

        They are listed in this order, so that a concurrent prune causes no false orphans.
        """
        listing, sizes = await self.manifests.read_all(self.name, reread=reread), await self.data.list_sizes()
        tombstones = {name for name in sizes if name.endswith((EXPIRED, FAILED)) and parse_point_id(name)}
        marked = {name.removesuffix(DAMAGED) for name in sizes if name.endswith(DAMAGED)}
        objects = {name: size for name, size in sizes.items() if not name.endswith((EXPIRED, FAILED, DAMAGED))}
        found = StackObjects(listing, objects, tombstones, marked)

        async def read_stray(name: str) -> None:
            snapshot = await self.restic.read_snapshot(name)
            if snapshot is not None or name in await self.restic.list_sizes(SNAPSHOTS):
                found.strays[name] = snapshot

        if with_snapshots:
            found.snapshots = await self.restic.list_sizes(SNAPSHOTS)
            named = {name for point in listing.points for name in point.snapshots}
            await run_each_concurrently(read_stray, sorted(found.snapshots.keys() - named))
        return found

    async def list_lost_points(self) -> list[str]:
        """Return the IDs of the stack's points that the newest inventory names, but whose manifests are missing."""

        async def read_points() -> list[ListedPoint]:
            inventory = (await self.inventories.read_newest()).inventory
            return [each for each in (inventory.points if inventory else ()) if each.stack == self.name]

        points = await read_points()
        if not points or (await self.manifests.read_all(self.name)).ids.issuperset(each.id for each in points):
            return []
        lost = (await self.list_stack_objects()).list_lost_points(points)
        # A prune that has deleted a point meanwhile has released it first.
        return sorted({each.id for each in lost} & {each.id for each in await read_points()})

    async def warn_of_absent(self, after: str, until_s: float) -> list[str]:
        """Return a warning if a point newer than the ID `after`, up to `until_s`, has lost its manifest."""
        orphans = (await self.list_stack_objects(with_snapshots=False)).map_orphans_by_point(math.inf)
        lost = (*await self.list_lost_points(), *(key for key, each in orphans.items() if each.was_completed))
        absent = [key for key in lost if parse_time_from_point_id(key) <= until_s]
        if (newest := max(absent, default="")) <= after:
            return []
        return [
            f"the {'newer ' if after else ''}recovery point {newest} of stack {self.name} was skipped, because its"
            " manifest is missing. If the repository is an unfinished copy, finish copying it to use that point"
        ]

    async def write_tombstones(self, names: Iterable[str]) -> None:
        """Write tombstones, ignoring a refusal, because a full store must still be prunable."""
        with ignore_rejected_write(self.data.describe("")):
            await run_each_concurrently(self.data.create_empty_marker, sorted(names))


def list_needed_objects(points: Iterable[RecoveryPoint]) -> set[str]:
    """Return the objects that these points need in their stack's data folder."""
    return {name for point in points for name in point.objects}
