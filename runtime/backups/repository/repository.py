"""The backup repository: stores, lists, checks, restores and prunes recovery points (stack backups).

Each incarnation of a cluster (a disaster recovery creates a new one) writes to its own folder. A manifest is written
after the objects that it refers to, and deleted before them. Every listed recovery point is therefore complete, no
matter where a backup or prune is interrupted.
"""

import io
import math
import secrets
import sys
import tempfile
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, asynccontextmanager, contextmanager
from functools import cached_property, partial
from pathlib import Path
from typing import IO, Self

import trio
from msgspec import Struct
from msgspec.structs import replace
from nacl.exceptions import CryptoError

from consensus import clock
from consensus.model.backup import S3Target
from consensus.model.recovery_point import (
    BackupDataReference,
    NoSuchPoint,
    PointRetention,
    RecoveryPoint,
    RepositoryAccess,
    VolumeEntry,
    sort_points_newest_first,
)
from runtime.backups.repository.errors import (
    KeyFileMissing,
    NoRepository,
    ObjectCorrupt,
    ObjectLost,
    PointPinned,
    RepositoryDamaged,
    RepositoryExists,
    suggest_point_removal_commands,
)
from runtime.backups.repository.integrity_findings import IntegrityFindings
from runtime.backups.repository.legacy_file_backups import (
    IncrementalDirectoryBackup,
    Progress,
    make_object_name,
    read_backup_as_tar,
    require_objects_present,
)
from runtime.backups.repository.object_names import CLUSTERS
from runtime.backups.repository.restic.backup import ResticVolumeBackup
from runtime.backups.repository.restic.snapshot_metadata import PROJECT_TAG
from runtime.preloading import preloaded
from runtime.stores.retries import ignore_rejected_write, limit_retries_to_seconds
from runtime.stores.s3_address_pinning import Resolve
from runtime.stores.store import DeletionRefused, ObjectUnreadable, StoreError, read_first_bytes, write_bytes
from runtime.volumes.archives.archive import CHUNK_BYTES, ArchiveError, compress_chunks, unpack_tar
from runtime.volumes.backups.dump_format import DumpPacker, unpack_dump
from runtime.volumes.thread_streams import iterate_in_thread, open_chunks_as_file, rechunk
from runtime.waiting import open_first_error_nursery
lazy from runtime.backups.repository import key_file, key_markers
lazy from runtime.backups.repository.encrypted_store import MAX_OBJECT_BYTES, EncryptedStore
lazy from runtime.backups.repository.image_blobs import ImageBlobReader
lazy from runtime.backups.repository.integrity_check import StackIntegrityCheck
lazy from runtime.backups.repository.integrity_check_cache import LastCheck, is_due, is_small
lazy from runtime.backups.repository.inventories import INVENTORIES, InventoryStore, ListedPoint
lazy from runtime.backups.repository.manifests import Manifests, PointListing, make_manifest_name
lazy from runtime.backups.repository.pruning import (
    PruneResult,
    StackBackupPruner,
    delete_orphan_or_damaged,
    delete_unpinned_points,
    open_restic_pruner,
    require_intact_manifests,
)
lazy from runtime.backups.repository.restic import snapshot_reader
lazy from runtime.backups.repository.restic.blobs import BlobStore, open_blobs
lazy from runtime.backups.repository.restic.index import run_index_call_in_thread
lazy from runtime.backups.repository.restic.restoring import restore_snapshot
lazy from runtime.backups.repository.restic.store import DATA, INDEX, MARKS, SNAPSHOTS
lazy from runtime.backups.repository.restic_stores import ResticStores, hash_passphrase
lazy from runtime.backups.repository.reuse_check import ReuseCheck
lazy from runtime.backups.repository.stack_objects import DAMAGED, EXPECTED, FAILED, StackFolders
lazy from runtime.stores.location import Location, open_location

_POINTS, _DATA = "points", "data"
CONTENTS_FILE = "stack.json"
"""The name of the file with the specs and secrets, in an export and in a project snapshot."""
PROBE_PREFIX = "hivemind-probe-"


class OrphanOrDamagedPoint(Struct, frozen=True):
    """Identifies orphaned data of the stack `name`, or a recovery point whose manifest is damaged."""

    incarnation: str
    name: str
    id: str


class Repository:
    """A handle to a backup repository. It is read-only without an `incarnation`, the id of the writing cluster.

    All methods raise StoreError or a subclass from `errors`.

    Attributes:
        writes_restic: whether new data is written in restic's format. False while the cluster has nodes that cannot
            read it.
        is_append_only: whether the credentials cannot delete. Callers then leave pruning to `backup prune`.

    Args:
        cache: a directory on disk for data that backups and prunes would otherwise download each time.
    """

    def __init__(self, location: Location, key: bytes, incarnation: str = "", cache: Path | None = None) -> None:
        self.location, self.key, self.incarnation = location, key, incarnation
        self.id = key_file.derive_repository_id(key)
        self.writes_restic, self.is_append_only = True, False
        self._manifests: dict[str, Manifests] = {}
        self._inventories: dict[str, InventoryStore] = {}
        self._checks: dict[str, LastCheck] = defaultdict(LastCheck)
        self._is_claimed = False
        self._restic = ResticStores(location, key, self._check_before_writing, cache)
        self._scratch = None if cache is None else cache.parent

    @classmethod
    @preloaded
    async def create(cls, location: Location, passphrase: str, incarnation: str) -> Self:
        """Test the location, and create a repository in it. Raises RepositoryExists."""
        repository = cls(location, secrets.token_bytes(key_file.KEY_BYTES), incarnation)
        await repository._refuse_existing_repository()
        repository.is_append_only = not await _probe_store_access(location)
        wrapped, passkey = await key_file.wrap_key(repository.key, passphrase), await hash_passphrase(passphrase)
        # Key derivation takes long enough for a concurrent request to create the repository first.
        await repository._refuse_existing_repository()
        await key_file.write_key_file(location, wrapped)
        await repository._restic.rewrite_key_files(passkey)
        return repository

    async def _refuse_existing_repository(self) -> None:
        try:
            await key_file.read_key_file(self.location)
        except KeyFileMissing as error:
            raise RepositoryDamaged(f"{error}, or choose another location") from None
        except NoRepository:
            return
        raise RepositoryExists(f"{self.location} already has a backup repository")

    @classmethod
    async def unlock(cls, location: Location, passphrase: str, incarnation: str = "") -> Self:
        """Open an existing repository. Raises NoRepository and WrongPassphrase."""
        return cls(location, await key_file.unwrap_key(location, passphrase), incarnation)

    async def check(self) -> None:
        """Raise NoRepository unless this same repository is at the location, as seen from this machine."""
        try:
            file = await key_file.read_key_file(self.location)
        except KeyFileMissing:
            raise
        except NoRepository as error:
            # An unmounted disk looks like an emptied one, and a new repository would fill the disk below the mount.
            raise NoRepository(
                f"{error}. Backups fail until the repository is back or replaced. If it is on a disk that is not"
                " mounted, mount the disk. Only if it is lost for good, create a new one with `hivemind backup init`"
            ) from error
        self._refuse_other_repository(file.id)

    def _refuse_other_repository(self, found: str) -> None:
        if found != self.id:
            raise NoRepository(
                f"{self.location} has a different backup repository ({found} instead of {self.id}). Run"
                " `hivemind backup init` with an empty location, or with this one if it holds only that repository"
            )

    async def claim_own_folder(self) -> None:
        """Run `check`, and make sure that this incarnation's folder has no objects of another key; see `key_markers`.

        A handle does this before its first write. Each backup repeats it.
        """
        self._is_claimed = False
        await self.check()
        await key_markers.claim_folder(self.location, self._require_incarnation(), self.id)
        self._is_claimed = True

    async def _check_before_writing(self, incarnation: str) -> None:
        is_own = bool(incarnation) and incarnation == self.incarnation
        await (self.claim_own_folder() if is_own and not self._is_claimed else self.check())

    async def probe(self) -> None:
        """Check that the repository is at the location, and that this machine can write, read and list its objects.

        Raises NoRepository if it is not there.

        Raises DeletionRefused if it cannot delete, unless the repository is append-only.
        """
        with limit_retries_to_seconds():
            # `backup init` probes, so the advice of `check` to run that command would not help.
            self._refuse_other_repository((await key_file.read_key_file(self.location)).id)
            if self.incarnation:
                await key_markers.refuse_other_keys(self.location, self.incarnation, self.id)
            if not await _probe_store_access(self.location) and not self.is_append_only:
                raise DeletionRefused(f"the credentials for {self.location} may not delete objects")

    async def change_passphrase(self, passphrase: str) -> None:
        """Encrypt the key with a new passphrase. This also replaces a lost or damaged key file.

        Append-only credentials can only create a missing key file, and leave restic's key files as they are.
        """
        wrapped, passkey = await key_file.wrap_key(self.key, passphrase), await hash_passphrase(passphrase)
        try:
            await key_file.read_key_file(self.location)
        except NoRepository, RepositoryDamaged, ObjectUnreadable:
            # If the key decrypts a manifest, this location is the right repository.
            if not (await self._list_points(None, None, reread=True)).points:
                raise
        else:
            await self.check()
        await key_file.write_key_file(self.location, wrapped)
        if not self.is_append_only:
            await self._restic.rewrite_key_files(passkey)

    async def is_key_file_missing(self) -> bool:
        """Return whether the location has backups, but no key file. Raises StoreError."""
        try:
            await key_file.read_key_file(self.location)
        except KeyFileMissing:
            return True
        return False

    async def enable_restic_access(self, passphrase: str) -> None:
        """Make a repository from an earlier version readable by restic. `passphrase` must already have unlocked it."""
        if await self._restic.read_passphrase_hash() is None:
            await self._restic.rewrite_key_files(await hash_passphrase(passphrase))

    async def list_incarnations(self) -> list[str]:
        return await EncryptedStore(self.location, self.key, [CLUSTERS]).list_folders()

    async def list_clusters_with_inventories(self) -> list[str]:
        return await EncryptedStore(self.location, self.key, [INVENTORIES]).list_folders()

    def open_inventories(self, incarnation: str) -> InventoryStore:
        """Return the inventories of any incarnation. Those of another one are changed only at a user's request."""
        if incarnation not in self._inventories:
            check = partial(self._check_before_writing, incarnation)
            store = EncryptedStore(self.location, self.key, [INVENTORIES, incarnation], check)
            self._inventories[incarnation] = InventoryStore(store)
        return self._inventories[incarnation]

    async def find_lost_points(
        self, incarnation: str, points: Iterable[ListedPoint], present: Collection[str]
    ) -> list[ListedPoint]:
        """Return the `points` of an inventory whose IDs are not `present`, although no prune has deleted them."""
        absent, lost = [each for each in points if each.id not in present], []
        for stack in sorted({each.stack for each in absent}):
            found = await self._open_stack_folders(stack, incarnation).list_stack_objects()
            lost += found.list_lost_points(each for each in absent if each.stack == stack)
        return lost

    def _require_incarnation(self) -> str:
        if not self.incarnation:
            raise StoreError(f"the backup repository at {self.location} was opened read-only")
        return self.incarnation

    def open_folder(self, *folders: str, incarnation: str | None = None, expected_bytes: int = 0) -> EncryptedStore:
        """Return a folder of this incarnation, or a read-only folder of another one."""
        owner = incarnation or self._require_incarnation()
        check = partial(self._check_before_writing, owner) if owner == self.incarnation else None
        return EncryptedStore(self.location, self.key, [CLUSTERS, owner, *folders], check, expected_bytes)

    def _open_point_data_folder(self, point: RecoveryPoint) -> EncryptedStore:
        return self.open_folder(_DATA, point.name, incarnation=point.incarnation)

    @asynccontextmanager
    async def _mark_corrupt_objects_on_error(self, point: RecoveryPoint) -> AsyncIterator[None]:
        """Mark an object in this incarnation's data folder that the block finds corrupt, so that checks report it."""
        try:
            yield
        except ObjectCorrupt as error:
            if point.incarnation == self.incarnation and error.name in point.objects:
                with ignore_rejected_write(error.name):
                    await self._open_point_data_folder(point).create_empty_marker(error.name + DAMAGED)
            raise

    def _open_manifests(self, incarnation: str) -> Manifests:
        if incarnation not in self._manifests:
            self._manifests[incarnation] = Manifests(self.open_folder(_POINTS, incarnation=incarnation), incarnation)
        return self._manifests[incarnation]

    @cached_property
    def reuse_check(self) -> ReuseCheck:
        """The check for the objects in this incarnation's folder that a backup does not upload again."""
        return ReuseCheck(self._open_manifests(self._require_incarnation()))

    async def find_previous(self, name: str, volume: str, node: str = "") -> BackupDataReference | None:
        """Return the volume's latest file backup, as the base for an incremental backup.

        If the recovery point has several entries for the volume, the one from `node` is preferred.
        """
        for point in (await self._open_manifests(self.incarnation).read_all(name)).points:
            if entries := [each for each in point.volumes if each.name == volume and not each.dump]:
                return next((each for each in entries if each.node == node), entries[0]).data
        return None

    @asynccontextmanager
    async def begin_files(
        self,
        name: str,
        point_id: str,
        previous: BackupDataReference | None,
        *,
        volume: str,
        is_doubtful: bool = False,
        scratch: Path | None = None,
        progress: Progress | None = None,
        is_excluded: Callable[[str], bool] | None = None,
    ) -> AsyncIterator[IncrementalDirectoryBackup | ResticVolumeBackup]:
        """Start a file backup of a volume of the stack `name`. Its unnamed temporary files are created in `scratch`.

        Args:
            is_doubtful: whether stored data may be damaged, so that none is reused without being read.
            is_excluded: selects the paths to leave out. Only restic's format supports this.
        """
        async with AsyncExitStack() as stack:

            def open_scratch() -> IO[bytes]:
                return stack.enter_context(tempfile.TemporaryFile(dir=scratch))

            def open_store(expected_bytes: int) -> EncryptedStore:
                return self.open_folder(_DATA, name, expected_bytes=expected_bytes)

            if self.writes_restic:
                blobs = await stack.enter_async_context(
                    self._begin_restic_snapshot(name, point_id, is_doubtful=is_doubtful)
                )
                snapshot = ResticVolumeBackup(
                    blobs, name, volume, point_id, open_scratch=open_scratch, progress=progress, is_excluded=is_excluded
                )
                if previous is not None and not is_doubtful:
                    snapshot.use_as_base(previous)
                yield snapshot
            else:
                backup = IncrementalDirectoryBackup(open_store, point_id, open_scratch, progress)
                if previous is not None and not is_doubtful:
                    await backup.use_as_base(previous)
                yield backup

    @asynccontextmanager
    async def _begin_restic_snapshot(self, name: str, point_id: str, *, is_doubtful: bool) -> AsyncIterator[BlobStore]:
        store = self._restic.open(self._require_incarnation(), name, is_writable=True, is_cached=not is_doubtful)

        async def initialize() -> None:
            await store.initialize(await self._restic.read_passphrase_hash())

        await store.prepare_for_writing()
        async with AsyncExitStack() as stack:
            async with open_first_error_nursery() as nursery:
                nursery.start_soon(initialize)
                blobs = await stack.enter_async_context(open_blobs(store, self._scratch))
            await blobs.write_missing_index_files(point_id)
            await blobs.mark_truncated_packs()
            # Tree packs are always verified before reuse, because the directory walk does not read the earlier trees of
            # a directory that has moved, or whose parent is damaged.
            blobs.doubtful = {each for each in blobs.index.list_packs() if is_doubtful or each.is_tree}
            yield blobs

    async def write_dump(
        self,
        name: str,
        point_id: str,
        pieces: AsyncIterator[bytes],
        expected_bytes: int = 0,
        *,
        volume: str,
        is_doubtful: bool = False,
    ) -> BackupDataReference:
        """Store a database dump in the format of `dump_format`.

        With `is_doubtful`, stored data may be damaged, so none is reused without being read.
        """
        if self.writes_restic:
            async with self.begin_files(name, point_id, None, volume=volume, is_doubtful=is_doubtful) as backup:
                assert isinstance(backup, ResticVolumeBackup)
                return await backup.write_dump(pieces)
        dump = make_object_name(point_id, "dump")
        size = await self.open_folder(_DATA, name, expected_bytes=expected_bytes).write(dump, pieces)
        return BackupDataReference(name=dump, stored_bytes=size, size_bytes=size, added_bytes=size)

    async def write_compose_project(self, point: RecoveryPoint, files: Mapping[str, bytes]) -> BackupDataReference:
        """Store a point's compose project as a restic snapshot. `files` maps relative paths to contents."""
        await self._restic.refuse_additional_restic_passwords(point.incarnation, point.name)
        async with self.begin_files(point.name, point.id, None, volume=PROJECT_TAG) as backup:
            assert isinstance(backup, ResticVolumeBackup)
            backup.is_incomplete = not point.complete
            return await backup.write_compose_project(files)

    async def write_record(self, name: str, point_id: str, kind: str, data: bytes) -> BackupDataReference:
        """Store a small object, of up to MAX_OBJECT_BYTES, for a recovery point."""
        record = make_object_name(point_id, kind)
        packed = await trio.to_thread.run_sync(partial(DumpPacker("zstd").pack, data, is_last=True))
        stored_bytes = await self.open_folder(_DATA, name).put(record, packed)
        return BackupDataReference(name=record, stored_bytes=stored_bytes, size_bytes=len(data))

    @preloaded
    async def write_point(self, point: RecoveryPoint, contents: bytes) -> RecoveryPoint:
        """Complete a recovery point whose volumes are stored, by writing its specs and manifest.

        If the point already exists, return the stored one.
        """
        if len(contents) > MAX_OBJECT_BYTES:
            raise StoreError(f"the specs and secrets of {point.name} exceed the limit of {MAX_OBJECT_BYTES >> 20} MiB")
        manifests, store = self._open_manifests(point.incarnation), self._open_point_data_folder(point)
        earlier = (await manifests.read_all(point.name)).points
        if known := next((each for each in earlier if each.id == point.id), None):
            return known
        stored = await self.write_record(point.name, point.id, "contents", contents)
        # The backup run's number preserves the order even if earlier manifests are missing.
        sequence = max(point.number, 1 + max((each.sequence for each in earlier), default=0))
        point = replace(point, contents=stored, sequence=sequence)
        require_objects_present(store, point.objects, await store.list_sizes())
        restic = self._restic.open(point.incarnation, point.name, is_writable=True)
        if point.snapshots and (lost := point.snapshots.keys() - await restic.list_sizes(SNAPSHOTS)):
            raise ObjectLost(f"{restic.describe_location(SNAPSHOTS, min(lost))} is missing")
        await manifests.write(point)
        # A prune that mistakes this backup for a failed one either sees the manifest, or has deleted a snapshot by now.
        if point.snapshots and point.snapshots.keys() - (names := await restic.list_sizes(SNAPSHOTS)):
            try:
                async with open_restic_pruner(
                    self._open_stack_folders(point.name, point.incarnation), point.at_s
                ) as pruner:
                    await pruner.check_point_complete(point)
            except RepositoryDamaged:
                await self.open_folder(_POINTS).remove(make_manifest_name(point))
                raise
            await restic.write_missing_snapshots([point], names)
        self._checks[point.name].whole.add(point.id)
        return point

    async def list_points(self, name: str | None = None, incarnation: str | None = None) -> PointListing:
        """Return the recovery points, optionally filtered by stack and by incarnation."""
        return await self._list_points(name, incarnation, reread=False)

    async def _list_points(self, name: str | None, incarnation: str | None, *, reread: bool) -> PointListing:
        points, damaged, pinned = list[RecoveryPoint](), dict[str, str](), frozenset[str]()
        for each in [incarnation] if incarnation else await self.list_incarnations():
            listing = await self._open_manifests(each).read_all(name, reread=reread)
            points += listing.points
            damaged |= listing.damaged
            pinned |= listing.pinned
        if not points:
            # A disk that is not mounted must not look like a repository without backups.
            await self.check()
        return PointListing(sort_points_newest_first(points), damaged, pinned)

    async def find_point(self, name: str, wanted: str | None = None, incarnation: str | None = None) -> RecoveryPoint:
        """Return the stack's point that the selector `wanted` chooses; see `PointListing.select_undamaged_point`.

        Raises NoSuchPoint if there is none.
        """
        try:
            return (await self._list_points(name, incarnation, reread=True)).select_undamaged_point(wanted)
        except NoSuchPoint as error:
            raise NoSuchPoint(f"stack {name!r} in {self.location}: {error}") from None

    async def warn_of_absent(self, name: str, incarnation: str, after: str, until_s: float) -> list[str]:
        """Return a warning if a selection by time skipped a point whose manifest is missing.

        `after` is the selected ID, or "".
        """
        data = self.open_folder(_DATA, name, incarnation=incarnation)
        restic = self._restic.open(incarnation, name, is_writable=False)
        folders = StackFolders(
            name, self._open_manifests(incarnation), data, restic, self._scratch, self.open_inventories(incarnation)
        )
        try:
            return await folders.warn_of_absent(after, until_s)
        except StoreError as error:
            # The selected point may still be readable.
            return [f"cannot check whether stack {name} has a newer recovery point: {error}"]

    async def check_point(self, point: RecoveryPoint) -> None:
        """Check that the manifest is intact, and that its objects exist with their sizes. No data is read."""
        await self.check_manifest(point)
        await self.check_volume_blobs_exist(point)

    async def check_volume_blobs_exist(self, point: RecoveryPoint) -> None:
        """Check that the blobs of the point's volumes are present. This reads the stack's whole index."""
        if point.snapshots:
            async with self._open_blobs(point) as blobs:
                for entry in (each for each in point.volumes if each.data.tree):
                    try:
                        await run_index_call_in_thread(snapshot_reader.check_snapshot_data_present, blobs, entry.data)
                    except RepositoryDamaged as error:
                        raise RepositoryDamaged(f"{entry.title}: {error}") from error

    async def check_restic_only_objects(self, point: RecoveryPoint) -> None:
        """Check the objects that only restic needs for a restore, including all index files."""
        if point.snapshots:
            async with self._open_blobs(point, is_cached=False) as blobs:
                await snapshot_reader.check_restic_compatibility(blobs, point.snapshots)
            await self._restic.require_key_file(point.incarnation, point.name)

    async def list_objects(self, point: RecoveryPoint) -> dict[str, int]:
        """Return the size of each pack and other object that holds a point's data, by the name for `verify_objects`."""
        if not point.snapshots:
            return point.objects
        async with self._open_blobs(point) as blobs:
            return point.objects | await snapshot_reader.map_needed_pack_sizes(blobs, point.snapshots.values())

    async def verify_objects(self, point: RecoveryPoint, names: Collection[str]) -> None:
        """Download objects, and raise RepositoryDamaged unless each is exactly as it was written."""
        store, plain = self._open_point_data_folder(point), point.objects.keys() & names
        for name in sorted(plain):
            async with self._mark_corrupt_objects_on_error(point), store.read(name) as pieces:
                async for _ in pieces:
                    pass
        if packs := set(names) - plain:
            async with self._open_blobs(point) as blobs:
                await snapshot_reader.verify_packs(blobs, packs)

    async def check_manifest(self, point: RecoveryPoint) -> None:
        """Check the point's manifest and the sizes of its objects. This takes only a few requests."""
        await self._open_manifests(point.incarnation).read(make_manifest_name(point))
        store = self._open_point_data_folder(point)
        require_objects_present(store, point.objects, await store.list_sizes())

    async def read_contents(self, point: RecoveryPoint, *, salvages: bool = False) -> bytes:
        """Return the specs and secrets that `write_point` stored.

        With `salvages`, fall back to the project snapshot.
        """
        if point.contents is None:
            raise RepositoryDamaged(f"recovery point {point.id} has no specs")
        try:
            return await self.read_record(point, point.contents)
        except RepositoryDamaged as error:
            if (
                salvages
                and point.project is not None
                and (copy := await self._read_contents_from_project(point, point.project))
            ):
                return copy
            advice = (
                "`--salvage` uses their copy" if point.project else "`backup export --salvage` extracts the volumes"
            )
            raise RepositoryDamaged(f"{error}. It has the specs and secrets; {advice}") from error

    async def _read_contents_from_project(self, point: RecoveryPoint, project: BackupDataReference) -> bytes:
        """Return the specs and secrets from the project snapshot."""
        async with (
            self._open_blobs(point) as blobs,
            snapshot_reader.stream_entries_with_data(
                blobs, snapshot_reader.list_entries(blobs, project, f"./{CONTENTS_FILE}")
            ) as items,
        ):
            return await run_index_call_in_thread(lambda: b"".join(data for _, data in items))

    async def read_record(self, point: RecoveryPoint, record: BackupDataReference) -> bytes:
        store = self._open_point_data_folder(point)
        with _translate_decoding_errors(store, record):
            async with self._mark_corrupt_objects_on_error(point), store.read_blocking(record.name) as pieces:
                limit = min(record.size_bytes, MAX_OBJECT_BYTES)
                return await trio.to_thread.run_sync(_decompress_stack_contents, pieces, limit)

    def _open_blobs(self, point: RecoveryPoint, *, is_cached: bool = True) -> AbstractAsyncContextManager[BlobStore]:
        """Open a point's restic blobs. Damage in this incarnation is marked, so that the next backup repairs it."""
        is_own = point.incarnation == self.incarnation
        store = self._restic.open(point.incarnation, point.name, is_writable=is_own, is_cached=is_own and is_cached)
        return open_blobs(store, self._scratch)

    @preloaded
    async def restore_files(
        self,
        point: RecoveryPoint,
        entry: VolumeEntry,
        directory: Path,
        progress: Progress | None = None,
        *,
        lost: list[str] | None = None,
        reserve: Callable[[int], Awaitable[None]] | None = None,
    ) -> None:
        """Restore a volume's files into an empty directory, or resume in one that `is_resumable`.

        This can also raise OSError.

        Args:
            lost: if given, a damaged snapshot is salvaged, and the paths of its damaged files are appended here. Their
                unreadable parts are filled with zeros.
            reserve: called with the total size of the files before any is written. It raises if they do not fit.
        """
        with _translate_decoding_errors(self._open_point_data_folder(point), entry.data):
            if entry.data.tree:
                async with self._open_blobs(point) as blobs:
                    if reserve is not None:
                        await reserve(
                            await run_index_call_in_thread(
                                snapshot_reader.measure_restored_snapshot_bytes, blobs, entry.data
                            )
                        )
                    await restore_snapshot(blobs, entry.data, directory, progress, lost)
                return
            if reserve is not None:
                await reserve(entry.data.size_bytes)
            async with (
                self._mark_corrupt_objects_on_error(point),
                read_backup_as_tar(self._open_point_data_folder(point), entry.data, progress) as pieces,
            ):
                await trio.to_thread.run_sync(unpack_tar, directory, open_chunks_as_file(pieces))

    @asynccontextmanager
    async def read_volume(
        self, point: RecoveryPoint, entry: VolumeEntry, only: str | None = None, *, lost: list[str] | None = None
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream a volume as a compressed tar, or as a dump in the format of `dump_format`.

        Args:
            only: a path such as `a/b`. The tar may then omit everything except that path, its parents and its contents.
            lost: if given, a damaged snapshot is salvaged, and the paths of its damaged files are appended here.
        """
        async with self._mark_corrupt_objects_on_error(point), AsyncExitStack() as stack:
            if entry.data.tree:
                blobs = await stack.enter_async_context(self._open_blobs(point))
                entries = snapshot_reader.list_entries(blobs, entry.data, f"./{only}" if only else None)
                items = await stack.enter_async_context(
                    snapshot_reader.stream_entries_with_data(blobs, entries, lost=lost)
                )
                tar = rechunk(snapshot_reader.encode_tar(items), CHUNK_BYTES)
                packed = (
                    _compress_dump(snapshot_reader.yield_dump_content(items))
                    if entry.dump
                    else compress_chunks(tar, "zstd")
                )
            elif entry.dump:
                packed = await stack.enter_async_context(
                    self._open_point_data_folder(point).read_blocking(entry.data.name)
                )
            else:
                tar = await stack.enter_async_context(
                    read_backup_as_tar(self._open_point_data_folder(point), entry.data)
                )
                packed = compress_chunks(tar, "zstd")
            yield await stack.enter_async_context(aclosing(iterate_in_thread(packed)))

    def _open_writable_folder(self, incarnation: str, *folders: str) -> EncryptedStore:
        """Open a writable folder of any incarnation.

        Another incarnation's folder is changed only at a user's request.
        """
        check = partial(self._check_before_writing, incarnation)
        return EncryptedStore(self.location, self.key, [CLUSTERS, incarnation, *folders], check)

    def _open_stack_folders(self, name: str, incarnation: str, *, is_cached: bool = True) -> StackFolders:
        is_own, open_writable = incarnation == self.incarnation, partial(self._open_writable_folder, incarnation)
        manifests = self._open_manifests(incarnation) if is_own else Manifests(open_writable(_POINTS), incarnation)
        restic = self._restic.open(incarnation, name, is_writable=True, is_cached=is_own and is_cached)
        return StackFolders(
            name, manifests, open_writable(_DATA, name), restic, self._scratch, self.open_inventories(incarnation)
        )

    async def set_pinned(self, point: RecoveryPoint | OrphanOrDamagedPoint, *, is_pinned: bool) -> None:
        """Pin a recovery point to protect it from all deletion, or unpin it. Can raise NoSuchPoint."""
        manifests = Manifests(self._open_writable_folder(point.incarnation, _POINTS), point.incarnation)
        if isinstance(point, OrphanOrDamagedPoint):
            await manifests.write_pin_marker(f"{point.name}.{point.id}", is_pinned=is_pinned)
        else:
            await manifests.set_pinned(point, is_pinned=is_pinned)

    async def find_orphans_and_damaged(self, name: str | None = None) -> list[OrphanOrDamagedPoint]:
        """Return the orphans and the damaged or lost manifests of one stack or of all.

        A running backup looks like an orphan.
        """
        unlisted = list[OrphanOrDamagedPoint]()
        for incarnation in sorted({*await self.list_incarnations(), *await self.list_clusters_with_inventories()}):
            inventory = (await self.open_inventories(incarnation).read_newest()).inventory
            listed = {each.stack for each in inventory.points} if inventory else set()
            for stack in [name] if name else sorted({*await self._list_stacks(incarnation), *listed}):
                folders = self._open_stack_folders(stack, incarnation)
                found = await folders.list_stack_objects(reread=True)
                keys = (
                    *found.map_orphans_by_point(math.inf),
                    *found.listing.damaged,
                    *await folders.list_lost_points(),
                )
                unlisted += (OrphanOrDamagedPoint(incarnation, stack, key) for key in dict.fromkeys(keys))
        return unlisted

    async def _list_stacks(self, incarnation: str) -> list[str]:
        with_data = await self.open_folder(_DATA, incarnation=incarnation).list_folders()
        return sorted({*with_data, *await self._restic.list_stacks(incarnation)})

    async def remove_point(self, point: RecoveryPoint | OrphanOrDamagedPoint) -> None:
        """Delete a recovery point or an orphan at a user's request. Raises PointPinned.

        In this incarnation, a running backup may build on the point's data, so deleting the data is left to the next
        prune.
        """
        folders = self._open_stack_folders(point.name, point.incarnation)
        if isinstance(point, OrphanOrDamagedPoint):
            await delete_orphan_or_damaged(folders, point.id)
        elif not await delete_unpinned_points(folders, [point]):
            raise PointPinned(point.name, point.id)
        if point.incarnation != self.incarnation and not (left := await folders.manifests.read_all(point.name)).damaged:
            # That cluster may still be making backups. If this was its last point of the stack, the cluster is assumed
            # to be gone.
            prune = StackBackupPruner(folders, LastCheck(), clock.now_s(), resumes=bool(left.points))
            await prune.run(PointRetention(last=sys.maxsize), (), ())

    async def record_failures(self, name: str, failed: Collection[str]) -> None:
        """Mark these point IDs as failed backups, unless they have a manifest, so that a prune deletes their data."""
        if failed:
            folders = self._open_stack_folders(name, self._require_incarnation())
            found = await folders.list_stack_objects(with_snapshots=False)
            await folders.write_tombstones({run + FAILED for run in set(failed) - found.listing.ids} - found.tombstones)

    async def mark_missing_point_as_orphan(self, name: str, point_id: str) -> None:
        """Mark a recovery point as an orphan, which protects its data from pruning.

        This is for a point that the cluster remembers, in a stack that has pack files but no manifest at all.

        In an unfinished copy of the repository, there may be no other sign that those packs are in use.
        """
        folders = self._open_stack_folders(name, self._require_incarnation())
        if (await folders.manifests.read_all(name)).ids:
            return
        if not (await folders.restic.list_sizes(DATA) or await folders.restic.list_sizes(INDEX)):
            return
        # A restored cluster remembers a point of its predecessor.
        if point_id not in (await self.list_points(name)).ids:
            with ignore_rejected_write(folders.data.describe(marker := point_id + EXPECTED)):
                await folders.data.create_empty_marker(marker)

    @preloaded
    async def prune(
        self,
        name: str,
        keep: PointRetention,
        *,
        before_s: float,
        protect: Collection[str] = (),
        failed: Collection[str] = (),
        resumes: bool = True,
    ) -> PruneResult:
        """Delete a stack's expired points in this incarnation, their data, and the leftovers of failed backups.

        Args:
            before_s: a time at which no backup of the stack was running. Data that later backups have stored is kept.
            protect: the ids of points to keep regardless, as if they were pinned.
            failed: the point ids of failed backups, in case a full store refused `record_failures`.
            resumes: whether a later backup may reuse the data that failed backups have uploaded since the newest
                complete point.
        """
        folders = self._open_stack_folders(name, self._require_incarnation())
        return await StackBackupPruner(folders, self._checks[name], before_s, resumes=resumes).run(
            keep, protect, failed
        )

    async def repair_index(self, name: str, *, at_s: float) -> None:
        """Repair restic's index of a stack that cannot be pruned now. No data is deleted."""
        async with open_restic_pruner(self._open_stack_folders(name, self._require_incarnation()), at_s) as pruner:
            await pruner.repair_index()

    @preloaded
    async def survey(self, name: str, *, before_s: float, is_doubtful: bool = False) -> IntegrityFindings:
        """Find a stack's damaged points and orphans in this incarnation. Nothing is deleted.

        Args:
            before_s: a time at which no backup of the stack was running. Data from later backups is not reported as
                orphaned.
            is_doubtful: whether to read the small objects of a large stack even if they were read within a day.
        """
        points, last = (await self.list_points(name, self._require_incarnation())).points, self._checks[name]
        folders = self._open_stack_folders(name, self.incarnation, is_cached=not is_small(points))
        survey = StackIntegrityCheck(folders, ImageBlobReader(self), last, before_s)
        findings = await survey.run(rereads=is_doubtful or is_due(last.read_s, before_s, points))
        # A disk that was unmounted meanwhile must not look like lost data.
        await self.check()
        return findings

    async def has_marked_damage(self, name: str) -> bool:
        """Return whether a stack has packs or index files marked as damaged, which backups must not rely on."""
        return bool(await self._restic.open(self.incarnation, name, is_writable=False).list_sizes(MARKS))

    async def list_own_points_strictly(self, name: str | None = None) -> list[RecoveryPoint]:
        """Return this incarnation's complete list of points, for deciding which images, WAL or states can be deleted.

        `name` limits the list to one stack. Raises RepositoryDamaged if a manifest is damaged, and ObjectLost if one is
        missing.
        """
        absent = list[tuple[str, str]]()
        for stack in [name] if name else await self._list_stacks(self.incarnation):
            found = await self._open_stack_folders(stack, self.incarnation).list_stack_objects(with_snapshots=False)
            require_intact_manifests(stack, found.listing)
            for key, orphan in found.map_orphans_by_point(math.inf).items():
                if key in found.listing.pinned or orphan.was_completed:
                    absent.append((stack, key))
        if (listing := await self.list_points(name, self.incarnation)).manifest_errors:
            raise RepositoryDamaged(f"an unreadable recovery point may need them: {listing.manifest_errors[0]}")
        for stack, key in absent:
            if key not in listing.ids:
                advice = f"put it back, or run {suggest_point_removal_commands(stack, key)}"
                raise ObjectLost(f"the manifest of recovery point {key} is missing: {advice}")
        return listing.points


def open_repository(
    access: RepositoryAccess,
    unseal: Callable[[bytes], bytes],
    incarnation: str = "",
    resolve: Resolve | None = None,
    cache: Path | None = None,
) -> Repository:
    """Create a repository handle without contacting the store. Raises StoreError.

    `resolve` resolves and checks the address of an S3 target that must not point at a cluster node (`guarded`).
    """
    target = access.target
    sealed, is_guarded = (target.secret_key_sealed, target.guarded) if isinstance(target, S3Target) else (None, False)
    if is_guarded and resolve is None:
        raise StoreError("the address of the backup repository cannot be checked here")
    try:
        key, secret_key = unseal(access.key_sealed), None if sealed is None else unseal(sealed).decode()
    except CryptoError as error:
        raise StoreError("this node cannot decrypt the key of the backup repository") from error
    location = open_location(target, secret_key, resolve if is_guarded else None, has_worked=True)
    repository = Repository(location, key, incarnation, cache)
    repository.is_append_only = access.append_only
    return repository


async def _probe_store_access(location: Location) -> bool:
    """Write, list and read a test object, and return whether it could be deleted again."""
    store, name, data = location.open(), f"{PROBE_PREFIX}{secrets.token_hex(8)}", secrets.token_bytes(64)
    may_delete = True
    await write_bytes(store, name, data)
    try:
        is_listed = any(each.name == name for each in await store.stored())
        if not is_listed or await read_first_bytes(store, name, len(data) + 1) != data:
            raise StoreError(f"{location} does not return the test object that was just written")
    finally:
        try:
            await store.remove(name)
        except DeletionRefused:
            may_delete = False
    return may_delete


def _compress_dump(output: Iterable[bytes]) -> Iterator[bytes]:
    packer = DumpPacker("zstd")
    for piece in output:
        yield packer.pack(piece, is_last=False)
    yield packer.pack(b"", is_last=True)


def _decompress_stack_contents(pieces: Iterator[bytes], most_bytes: int) -> bytes:
    plain = io.BytesIO()
    for piece in unpack_dump(open_chunks_as_file(pieces)):
        plain.write(piece)
        if plain.tell() > most_bytes:
            raise ArchiveError("it is too large")
    return plain.getvalue()


@contextmanager
def _translate_decoding_errors(store: EncryptedStore, data: BackupDataReference) -> Iterator[None]:
    try:
        yield
    # tarfile passes invalid numbers and names from headers on to the operating system.
    except (ArchiveError, ValueError, OverflowError) as error:
        raise RepositoryDamaged(f"{store.describe(data.name)} is damaged: {error}") from error
