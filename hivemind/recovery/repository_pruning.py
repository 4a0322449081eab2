"""Prune a backup repository from outside its cluster, for a cluster whose own S3 key may not delete.

The cluster keeps running meanwhile. The cluster's newest saved state determines what to keep. Any backup that was
started after that state was saved is kept. Deleting pack files (bundles of backup data) is safe during a running
backup, for the same reason that a former leader may safely keep pruning.
"""

import math
import sys
from collections.abc import AsyncGenerator, Collection, Sequence, Set

import trio
from msgspec import Struct

from consensus.model.namespace import qualify_name
from consensus.model.recovery_point import PointRetention, RecoveryPoint, list_expired_points
from consensus.queries.backups.restores import may_prune_recovery_points
from consensus.queries.backups.stack_backups import (
    get_stack_backup_state,
    is_covered_by_policy,
    list_points_being_restored,
    list_workloads,
)
from consensus.queries.volumes.copy_records import list_live_copies
from consensus.store.state import State
from hivemind.backups.inventory_recording import accept_losses, record_inventory
from hivemind.backups.retention_safeguards import list_points_exempt_from_pruning
from runtime.backups.clusters import saved_states
from runtime.backups.clusters.incarnations import ALIVE_S, format_time, list_current_clusters
from runtime.backups.repository.errors import PointPinned, RepositoryDamaged
from runtime.backups.repository.image_blobs import BlobFolder, ImageBlobReader
from runtime.backups.repository.manifests import PointListing
from runtime.backups.repository.pruning import require_intact_manifests
from runtime.backups.repository.repository import PROBE_PREFIX, OrphanOrDamagedPoint, Repository
from runtime.backups.repository.wal_base_backups import (
    WAL,
    list_snapshot_consistent_backups,
    remove_stack_wal,
    select_base_backups,
)
from runtime.databases.wal_catalog import Catalog, Chunk, DamageMarker, Entry, History, parse_damage_marker, parse_entry
from runtime.stores.store import StoreError
from runtime.volumes.backups.naming_and_retention import BackupName

_KEEP_ALL = PointRetention(last=sys.maxsize)


class PruneResult(Struct, frozen=True, kw_only=True):
    """The result of pruning one stack or, if `stack` is empty, the cluster's saved states and images."""

    cluster: str
    stack: str = ""
    kept: int = 0
    deleted: list[str] = []
    freed_bytes: int = 0
    message: str = ""
    has_failed: bool = False


async def prune_repository(
    repository: Repository, *, delete: Collection[str] = (), accepts_loss: bool = False, dry_run: bool = False
) -> AsyncGenerator[PruneResult]:
    """Prune the backups of each cluster that has not been replaced by a restore, yielding a result per stack.

    An error in one stack does not stop the others.

    Args:
        delete: the IDs of recovery points to delete even if they have not expired.
        accepts_loss: whether to first remove what is missing from the inventories of all clusters.

    Raises:
        StoreError: the repository is unusable, or the credentials are not allowed to delete.
        ValueError: `delete` contains an unknown recovery point.
    """
    listing = await repository.list_points() if delete else PointListing([], {})
    points: list[RecoveryPoint | OrphanOrDamagedPoint] = [*listing.points]
    if not {each.id for each in points}.issuperset(delete):
        points += await repository.find_orphans_and_damaged()
    if pinned := next((each for each in points if each.id in delete and each.id in listing.pinned), None):
        raise PointPinned(pinned.name, pinned.id)
    if unknown := set(delete).difference(each.id for each in points):
        raise ValueError(f"--delete: expected the ID of a recovery point, got {min(unknown)!r:.80}")
    if not dry_run:
        await repository.probe()
    for name in await repository.list_clusters_with_inventories() if accepts_loss else ():
        for loss in await accept_losses(repository, name, dry_run=dry_run):
            yield PruneResult(cluster=name, message=f"{'would give' if dry_run else 'gave'} up: {loss.message}")
    found, errors = await saved_states.read_incarnations(repository)
    if errors:
        # Stop, because a cluster whose state is unreadable might be restoring another cluster's recovery points.
        raise RepositoryDamaged("; ".join(f"cluster {name}: {error}" for name, error in errors.items()))
    prunes, in_use = [], set[str]()
    for cluster in list_current_clusters(found):
        _, image = await saved_states.read_state(repository, cluster.lineage.id, cluster.times_s[0])
        own = Repository(repository.location, repository.key, cluster.lineage.id)
        in_use.update(list_points_being_restored(image.state))
        prunes.append(_ClusterPruner(own, image.state, cluster.times_s[0], delete, dry_run=dry_run))
    if not prunes:
        raise StoreError(f"{repository.location} has no cluster state, which says what to keep")
    if busy := in_use.intersection(delete):
        raise ValueError(f"--delete: recovery point {min(busy)} is being restored")
    current = {each.repository.incarnation for each in prunes}
    for cluster in (each for each in found if each.lineage.id not in current):
        reason = f"a restore has replaced it, and it last saved its state at {format_time(cluster.times_s[0])}"
        yield PruneResult(cluster=cluster.lineage.id, message=f"not pruned: {reason}")
    for point in (each for each in points if each.id in delete):
        if point.incarnation in current and not isinstance(point, OrphanOrDamagedPoint):
            continue
        if not dry_run:
            await repository.remove_point(point)
        yield PruneResult(cluster=point.incarnation, stack=point.name, deleted=[point.id])
    for prune in prunes:
        listing = await prune.repository.list_points(incarnation=prune.repository.incarnation)
        named = (each for each in points if each.id in delete and each.incarnation == prune.repository.incarnation)
        for stack in sorted({*(each.name for each in (*listing.points, *named)), *prune.state.stack_backups}):
            yield await prune.prune_stack(stack, in_use)
        if not dry_run:
            yield await prune.prune_states_and_images(listing.points)
            yield await prune.record_inventory()
    if not dry_run:
        top = repository.location.open()
        await top.remove_many([each.name for each in await top.stored() if each.name.startswith(PROBE_PREFIX)])


class _ClusterPruner:
    def __init__(
        self, repository: Repository, state: State, saved_s: float, delete: Collection[str], *, dry_run: bool
    ) -> None:
        self.repository, self.state = repository, state
        self._saved_s, self._delete, self._is_dry = saved_s, delete, dry_run

    async def prune_stack(self, stack: str, in_use: Set[str]) -> PruneResult:
        """Apply the retention policy to a stack. `in_use` holds the recovery points that any cluster is restoring."""
        try:
            return await self._prune_stack(stack, in_use)
        except StoreError as error:
            return PruneResult(cluster=self.repository.incarnation, stack=stack, message=str(error), has_failed=True)

    async def _prune_stack(self, stack: str, in_use: Set[str]) -> PruneResult:
        repository, state, saved_s = self.repository, self.state, self._saved_s
        listing = await repository.list_points(stack, repository.incarnation)
        require_intact_manifests(stack, listing)
        if any(each.at_s > saved_s + ALIVE_S for each in listing.points):
            raise StoreError(
                f"the cluster has not saved its state since {format_time(saved_s)}, so it may keep more now"
            )
        named = [each for each in listing.points if each.id in self._delete]
        points = [each for each in listing.points if each.id not in self._delete]
        keep, message = self._choose_retention(stack)
        protect = list_points_exempt_from_pruning(state, stack, points, saved_s) | {
            each.id for each in points if each.at_s >= saved_s
        }
        protect |= listing.pinned | in_use
        expired, freed_bytes = [each.id for each in list_expired_points(points, keep) if each.id not in protect], 0
        if not self._is_dry:
            for point in named:
                await repository.remove_point(point)
            running = get_stack_backup_state(state, stack).running
            before_s = saved_s if running is None else min(saved_s, running.started_at_s)
            # Protect all unexpired points. Otherwise a point that was completed in the meantime could make the prune
            # expire more points than were chosen above.
            protect.update(each.id for each in points if each.id not in expired)
            pruned = await repository.prune(stack, keep, before_s=before_s, protect=protect)
            expired, freed_bytes = pruned.points, pruned.freed_bytes
            if pruned.warning:
                raise RepositoryDamaged(pruned.warning)
            if named and not points and not list_workloads(state, stack):
                await remove_stack_wal(repository, stack)
            elif points:
                await self._prune_wal(stack)
        return PruneResult(
            cluster=repository.incarnation,
            stack=stack,
            kept=len(points) - len(expired),
            deleted=[*(each.id for each in named), *expired],
            freed_bytes=freed_bytes,
            message=message,
        )

    def _choose_retention(self, stack: str) -> tuple[PointRetention, str]:
        """Return the retention policy for a stack, and a message that explains why nothing expires, if so."""
        if (policy := self.state.backup_policy) is None or not is_covered_by_policy(self.state, stack):
            return (
                _KEEP_ALL,
                "the stack was deleted, or is newer than the saved state; only --delete deletes its points",
            )
        if not may_prune_recovery_points(self.state, stack, self._saved_s):
            return _KEEP_ALL, "nothing expires during a restore, and for a day afterwards"
        return policy.settings.keep, ""

    async def _prune_wal(self, stack: str) -> None:
        for volume in await self.repository.open_folder(WAL, stack).list_folders():
            # List the WAL first, so that no base backup is listed without its recovery point.
            names = await (folder := self.repository.open_folder(WAL, stack, volume)).list_sizes()
            bases = select_base_backups(
                list_snapshot_consistent_backups(await self.repository.list_own_points_strictly(stack), volume)
            )
            lines = {each.line for each in list_live_copies(self.state, qualify_name(stack, volume))}
            await folder.remove_many(
                await trio.to_thread.run_sync(list_expired_wal, names, bases, lines, self._saved_s)
            )

    async def prune_states_and_images(self, earlier: Sequence[RecoveryPoint]) -> PruneResult:
        """Delete old cluster states and unused image blobs. `earlier` lists the recovery points before this prune."""
        repository = self.repository
        try:
            points = await repository.list_own_points_strictly()
            # Consider only blobs that a recovery point has used. Any other may have just been uploaded by a running
            # backup.
            unused = {digest for point in earlier for digest in point.image_blobs}
            needed = {digest for point in points for digest in point.image_blobs}
            versions = (each for row in self.state.cluster_images.values() for each in row.versions)
            needed.update(digest for each in versions for digest in each.blobs)
            await ImageBlobReader(repository).require_blobs_present(points)
            await (await BlobFolder.open(repository)).remove(unused, needed)
            await saved_states.prune_states(repository, [point.at_s for point in points])
        except StoreError as error:
            message = f"old cluster states and images were not deleted: {error}"
            return PruneResult(cluster=repository.incarnation, message=message, has_failed=True)
        return PruneResult(cluster=repository.incarnation)

    async def record_inventory(self) -> PruneResult:
        try:
            await record_inventory(self.repository, self.state)
        except StoreError as error:
            message = f"the inventory was not written: {error}"
            return PruneResult(cluster=self.repository.incarnation, message=message, has_failed=True)
        return PruneResult(cluster=self.repository.incarnation)


def list_expired_wal(
    names: Collection[str], bases: Sequence[BackupName], lines: Collection[str], saved_s: float
) -> list[str]:
    """Return the names of one volume's WAL objects that no base backup needs.

    `lines` identifies the data that the volume had at the Unix time `saved_s`, by lineage ID. That ID changes when the
    volume's data is replaced. A WAL history that may still be current is kept even without a base backup, because a
    base backup may be in progress.
    """
    damaged = (each.entry for each in filter(None, map(parse_damage_marker, names)))
    catalog = Catalog(filter(None, map(parse_entry, names)), bases, damaged)
    expired: list[Entry | DamageMarker] = []
    for history in catalog.histories:
        chunks = (each for each in catalog.list_entries(history) if isinstance(each, Chunk))
        has_ended = (
            history.line not in lines
            and (max((each.until_ms for each in chunks), default=0) or math.inf) < saved_s * 1000
        )
        listed = catalog.list_expired(History(history.owner, "", "") if has_ended else history)
        expired += (
            each for each in listed if (each.entry if isinstance(each, DamageMarker) else each).history == history
        )
    return [each.name for each in expired]
