"""Checks a stack's backups for damaged recovery points and orphaned data, without downloading intact file data."""

import math
from collections import defaultdict
from collections.abc import Sequence

from consensus.model.recovery_point import RecoveryPoint
from runtime.backups.repository.encrypted_store import MAX_OBJECT_BYTES
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.image_blobs import ImageBlobReader
from runtime.backups.repository.integrity_check_cache import LastCheck, is_due
from runtime.backups.repository.integrity_findings import IntegrityFindings
from runtime.backups.repository.restic.blobs import open_blobs
from runtime.backups.repository.restic.lost_blobs import map_lost_packs_by_tree
from runtime.backups.repository.restic.store import SNAPSHOTS, run_each_concurrently
from runtime.backups.repository.stack_objects import StackFolders, StackObjects
from runtime.stores.retries import ignore_rejected_write


class StackIntegrityCheck:
    """One integrity check of a stack's backups. Methods raise StoreError."""

    def __init__(self, folders: StackFolders, images: ImageBlobReader, last: LastCheck, before_s: float) -> None:
        self._folders, self._images, self._last, self._before_s = folders, images, last, before_s
        self._damaged: dict[str, set[str]] = defaultdict(set)

    async def run(self, *, rereads: bool) -> IntegrityFindings:
        """Run the check. With `rereads`, also download each point's manifest, small records and snapshot files."""
        folders, damaged = self._folders, self._damaged
        found = await folders.list_stack_objects(reread=rereads)
        points = found.listing.points
        if rereads:
            await self._verify_metadata_objects(found)
            await self._repair_snapshots(points)
            self._last.read_s = self._before_s
        intact = self._last.intact
        corrupt = {name for name in (*found.marked, *intact) if not intact.get(name)}
        for point_id in found.listing.damaged:
            damaged[point_id].add(folders.manifests.describe_location(f"{folders.name}.{point_id}"))
        digests = sorted({digest for point in points for digest in point.image_blobs})
        lost_blobs = {digest: await self._images.list_damaged_objects(digest) for digest in digests}
        for point in points:
            wrong = (name for name, size in point.objects.items() if found.objects.get(name) != size or name in corrupt)
            damaged[point.id].update(map(folders.data.describe, wrong))
            # An incomplete point may refer to images that were never stored.
            damaged[point.id].update(*(lost_blobs[each] for each in point.image_blobs if point.complete))
        await self._check_restic_directory_trees([each for each in points if each.snapshots])
        # A point that was deleted in the meantime is not damaged, and one that was completed is not an orphan.
        listed = (await folders.manifests.read_all(folders.name)).ids
        orphans = {key: names for key, names in self._describe_orphans(found).items() if key not in listed}
        vanished = set(await folders.list_lost_points()) - orphans.keys()
        for point_id in vanished:
            damaged[point_id].add(folders.manifests.describe_location(f"{folders.name}.{point_id}"))
        checked = (found.listing.ids & listed) | vanished
        return IntegrityFindings(
            checked=frozenset(checked),
            damaged={key: tuple(sorted(names)) for key, names in sorted(damaged.items()) if names and key in checked},
            orphans=orphans,
        )

    def _describe_orphans(self, found: StackObjects) -> dict[str, tuple[str, ...]]:
        data, restic = self._folders.data, self._folders.restic
        return {
            key: (
                *(restic.describe_location(SNAPSHOTS, name) for name in each.snapshots),
                *map(data.describe, each.objects),
            )
            for key, each in found.map_orphans_by_point(self._before_s).items()
        }

    async def _verify_metadata_objects(self, found: StackObjects) -> None:
        """Read the specs and checksums of all recovery points, and the objects marked as damaged.

        The damaged objects may have become readable again.
        """
        points, intact = found.listing.points, dict[str, bool]()
        records = (each for point in points for each in (point.contents, *(v.sync_base for v in point.volumes)))
        names = {*(each.name for each in records if each is not None), *found.marked}

        async def read(name: str) -> None:
            try:
                async with self._folders.data.read(name) as pieces:
                    async for _ in pieces:
                        pass
            except RepositoryDamaged:
                intact[name] = False
            else:
                # An object that is marked later must not count as intact.
                if name in found.marked:
                    intact[name] = True

        await run_each_concurrently(
            read, sorted(name for name in names if found.objects.get(name, math.inf) <= MAX_OBJECT_BYTES), 8
        )
        self._last.intact = intact

    async def _repair_snapshots(self, points: Sequence[RecoveryPoint]) -> None:
        """Rewrite damaged snapshot files from their manifests. Only restic itself needs these files."""
        folders, store = self._folders, self._folders.restic

        async def repair(point: RecoveryPoint) -> None:
            intact = [name for name in point.snapshots if await store.read_snapshot(name) is not None]
            if len(intact) < len(point.snapshots) and point.id in (await folders.manifests.read_all(folders.name)).ids:
                with ignore_rejected_write(str(store)):
                    await store.write_missing_snapshots([point], intact)

        await run_each_concurrently(repair, points)

    async def _check_restic_directory_trees(self, points: Sequence[RecoveryPoint]) -> None:
        last, store = self._last, self._folders.restic
        if not points:
            return
        if not is_due(last.walked_s, self._before_s, points):
            await last.invalidate_if_damage_suspected(store)
            if last.whole.issuperset(each.id for each in points):
                return
        async with open_blobs(store, self._folders.scratch) as blobs:
            blobs.uses_cached_trees = True
            losses = await map_lost_packs_by_tree(
                blobs, {data.tree for each in points for data in each.snapshots.values()}
            )
            whole = []
            for point in points:
                if lost := {name for data in point.snapshots.values() for name in losses.get(data.tree, ())}:
                    self._damaged[point.id] |= lost
                else:
                    whole.append(point.id)
            last.record_full_check(self._before_s, whole, blobs.pack_sizes)
