"""A PostgreSQL WAL archive stored in the cluster's backup repository.

Its base backups are the volume snapshots in recovery points (backups of a whole stack).
"""

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager

import msgspec
import structlog
import trio

from consensus import clock
from consensus.model.backup_policy import POLICY_ARCHIVE
from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace import strip_namespace
from consensus.model.namespace_ownership import Provenance
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from consensus.model.stack_backup_contents import decode_contents
from consensus.store.state import State
from runtime.backups.repository.errors import ObjectLost, RepositoryDamaged
from runtime.backups.repository.object_names import make_wal_owner_prefix
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.wal_base_backups import WAL, list_snapshot_consistent_backups, select_base_backups
from runtime.backups.repository_opener import RepositoryOpener
from runtime.databases.wal_archive import ObjectDamaged, WalArchive
from runtime.databases.wal_catalog import Catalog, Chunk, DamageMarker, Entry, History, parse_entry
from runtime.stores.store import BackupStore, StoredBackup, StoreError
from runtime.volumes.backups.naming_and_retention import BackupName
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import ArchiveRefused, BackupMissing, BackupStoreFailed

log = structlog.get_logger()


class RepositoryArchive(WalArchive):
    """A `WalArchive` in the backup repository, whose backup names (`RestoreChain.backup`) are recovery point ids.

    It reads the objects written by `incarnations` (current and earlier cluster ids), by default all of them. The
    repository encrypts the objects.
    """

    def __init__(
        self, repository: Repository, stack: str, volume: str, incarnations: Sequence[str] | None = None
    ) -> None:
        self.owner, self.is_encrypted, self._passphrase = make_wal_owner_prefix(repository.incarnation), True, None
        self._repository = repository
        self._stack = stack
        self._volume = strip_namespace(volume)
        self._incarnations = incarnations

    async def _list_incarnations(self) -> Sequence[str]:
        if self._incarnations is None:
            self._incarnations = await self._repository.list_incarnations()
        return self._incarnations

    def is_verified_owner(self, owner: str) -> bool:
        """Include the earlier clusters. Their folders are read-only, so their damage is marked in this cluster's."""
        return True

    def _open_store(self, owner: str) -> BackupStore:
        incarnation = next((each for each in self._incarnations or () if make_wal_owner_prefix(each) == owner), None)
        return self._repository.open_folder(WAL, self._stack, self._volume, incarnation=incarnation)

    async def _list_objects(self) -> list[StoredBackup]:
        owners = map(make_wal_owner_prefix, await self._list_incarnations())
        return [each for owner in owners for each in await self._open_store(owner).stored()]

    async def exclude_unreadable_tail(self, catalog: Catalog, history: History, position: int) -> None:
        """Check the chunks that contain `position`, and the newest chunks back to the first readable one."""
        check, store = self._repository.reuse_check, self._repository.open_folder(WAL, self._stack, self._volume)
        chunks = [each for each in catalog.list_entries(history) if isinstance(each, Chunk)]
        chunks.sort(key=lambda each: (each.timeline, each.end), reverse=True)
        has_readable = False
        await check.refresh()
        for chunk in chunks:
            if has_readable and not chunk.start <= position < chunk.end:
                continue
            if await check.can_reuse(store, chunk.name):
                has_readable = True
            else:
                await self.mark_damaged(chunk)
                catalog.discard(chunk)
                catalog.damaged.add(chunk)

    async def measure_object_sizes(self) -> dict[Entry, int]:
        """Return the stored size of each object."""
        return {entry: each.size_bytes for each in await self._list_objects() if (entry := parse_entry(each.name))}

    async def _list_snapshots(self) -> list[tuple[RecoveryPoint, VolumeEntry]]:
        """Return the volume's snapshots with their recovery points, newest first within each cluster incarnation."""
        return [
            snapshot
            for each in await self._list_incarnations()
            for snapshot in list_snapshot_consistent_backups(
                (await self._repository.list_points(self._stack, each)).points, self._volume
            )
        ]

    async def list_base_backups(self) -> list[BackupName]:
        return select_base_backups(await self._list_snapshots(), clock.now_s(), clock.get_steps())

    async def read_provenances(self, histories: Iterable[History]) -> dict[History, Provenance]:
        """Return the provenance of each history's newest recovery point. A history without one has no entry."""
        newest = {
            (make_wal_owner_prefix(point.incarnation), entry.line): point.history_provenance
            for point, entry in reversed(await self._list_snapshots())
        }
        return {each: newest[each.owner, each.line] for each in histories if (each.owner, each.line) in newest}

    async def read(self, entry: Entry) -> bytes:
        try:
            return await super().read(entry)
        except ObjectLost:
            raise
        except RepositoryDamaged as error:
            raise ObjectDamaged(entry, "it cannot be decrypted or read") from error

    @asynccontextmanager
    async def read_base_backup(self, name: str) -> AsyncIterator[AsyncIterator[bytes]]:
        try:
            if (found := next((each for each in await self._list_snapshots() if each[0].id == name), None)) is None:
                raise BackupMissing(f"there is no recovery point {name}")
            async with self._repository.read_volume(*found) as pieces:
                yield pieces
        except RepositoryDamaged as error:
            raise ArchiveRefused(str(error)) from error
        except StoreError as error:
            raise BackupStoreFailed(str(error)) from error

    async def read_base_migrations(self, name: str) -> MigrationRecords:
        try:
            if (point := next((each for each, _ in await self._list_snapshots() if each.id == name), None)) is None:
                return ()
            contents = await trio.to_thread.run_sync(decode_contents, await self._repository.read_contents(point))
        except (StoreError, msgspec.DecodeError) as error:
            # The data is usable without the specs.
            log.warning("migration_records_not_restored", backup=name, reason=str(error))
            return ()
        return contents.volumes[self._volume].migrations if self._volume in contents.volumes else ()

    async def remove(self, objects: Iterable[Entry | DamageMarker]) -> None:
        if self._repository.is_append_only:
            return
        # If a recovery point's manifest is unreadable, its WAL would wrongly appear expired.
        try:
            await self._repository.list_own_points_strictly(self._stack)
        except ObjectLost:
            # Either a backup is about to write that manifest, or the backup's inventory will report the orphan.
            return
        await super().remove(objects)


def open_archive(
    backups: VolumeBackups, repositories: RepositoryOpener, state: State, volume: str, name: str
) -> WalArchive:
    """Open a volume's WAL archive by `name`, one of the names from `list_wal_archive_destinations`.

    Raises StoreError.
    """
    if name in state.backup_schedules:
        return WalArchive(backups, state.backup_schedules[name])
    if name != POLICY_ARCHIVE or state.cluster is None or volume not in state.volumes:
        raise StoreError(f"there is no backup schedule {strip_namespace(name)!r}")
    incarnations = [*state.cluster.earlier_ids, state.cluster.id]
    return RepositoryArchive(repositories.open(), state.volumes[volume].namespace, volume, incarnations)
