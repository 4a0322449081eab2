"""Creates, lists, verifies and restores the scheduled backups of this node's volumes."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from typing import IO, Protocol, cast

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace
from nacl.exceptions import CryptoError

from consensus import clock
from consensus.log.feature_levels import COMPARED_AGES
from consensus.model.backup import BackupResult, BackupRun, BackupSchedule, BackupSpec, S3Target, compute_schedule_hash
from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace import flatten_reference, strip_namespace
from consensus.queries.volumes.copy_records import tracks_volume_copies
from consensus.store.state import State
from runtime.ssrf_protection import UserUrlGuard
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.retries import limit_retries_to_seconds
from runtime.stores.store import BackupStore, StoredBackup, StoreError
from runtime.volumes.archives.archive import ArchiveError, verify_archive_checksum
from runtime.volumes.backups import dump_migration_records
from runtime.volumes.backups.concurrency_slots import BackupSlots
from runtime.volumes.backups.dump_execution import DumpCommandRunner, StderrTail
from runtime.volumes.backups.dump_format import verify_dump_and_get_size
from runtime.volumes.backups.encrypted_chunks import BackupKeyProvider, read_stored, write_stored
from runtime.volumes.backups.incremental_store import DATA_FOLDER, IncrementalBackupStore
from runtime.volumes.backups.naming_and_retention import (
    BackupName,
    list_backups_with_sizes,
    make_backup_name,
    parse_backup_name,
    select_expired_backups,
    select_volume_backups,
)
from runtime.volumes.data import ArchiveChunks, VolumeData
from runtime.volumes.results import (
    ArchiveRefused,
    ArrivedData,
    BackupMissing,
    BackupStoreFailed,
    DumpFailed,
    VolumeBusy,
    VolumeError,
)
from runtime.volumes.thread_streams import BlockingChunkReader
lazy from runtime.stores.s3_store import S3Store

log = structlog.get_logger()

_HEADER_BYTES = 2048
"""Estimated size of one file's headers and padding in an archive."""
_READ_SLOT_WAIT_S = 5.0
"""How long a restore or download waits for a regular slot. It is short because a user is waiting."""


class FinishedBackup(Struct, frozen=True, kw_only=True):
    """The result of a successful backup. The fields have the same meaning as in `EndBackup`."""

    stored: str
    size_bytes: int
    deleted: int
    warning: str = ""
    stored_number: int = 0


class SnapshotObserver(Protocol):
    """Observer that is notified when a snapshot-based backup has taken its snapshot, and when it is stored."""

    async def record_snapshot(self) -> None: ...
    def on_stored(self, number: int) -> None: ...


class VolumeBackups:
    """Creates, lists, verifies and restores the scheduled backups of this node's volumes.

    All methods raise VolumeError; `make` also raises StoreError.

    Args:
        unseal: decrypts secrets that were encrypted for the cluster's members.
        urls: validates the addresses of S3 endpoints that are subject to address checks. By default, no node's address
            is allowed.
        commands: runs dump commands. Without it, schedules with a dump fail.
        find_witness: returns the observer for a backup. Called just before the backup starts reading.
        slots: the concurrency limit for restores and, separately, for downloads. The runner limits backups and
            verifications.
        verify_archive: verifies a schedule's WAL archive. It receives a function that verifies one of the schedule's
            backups.
    """

    def __init__(
        self,
        data: VolumeData,
        *,
        state: Callable[[], State],
        unseal: Callable[[bytes], bytes],
        urls: UserUrlGuard | None = None,
        commands: DumpCommandRunner | None = None,
        find_witness: Callable[[BackupSpec], Awaitable[SnapshotObserver | None]] | None = None,
        slots: int = 1,
        verify_archive: Callable[[BackupSchedule, Callable[[str], Awaitable[None]]], Awaitable[None]] | None = None,
    ) -> None:
        self._restores, self._downloads = BackupSlots(slots), BackupSlots(slots)
        self._keys = BackupKeyProvider()
        self._find_witness = find_witness
        self._verify_archive = verify_archive
        self._commands = commands
        self._urls = urls or UserUrlGuard()
        self._data = data
        self._state = state
        self._unseal = unseal

    async def make(self, schedule: BackupSchedule, run: BackupRun, stderr: StderrTail | None = None) -> FinishedBackup:
        """Create a backup, and delete expired backups only after it has succeeded.

        `stderr` collects a dump's stderr.
        """
        spec = schedule.spec
        stderr = stderr or StderrTail()
        source = await self._make_source_opener(spec, stderr)
        expected_bytes = await self._estimate_backup_bytes(spec)
        store, increments = self.open_store(spec, expected_bytes), self._open_incremental_store(spec, expected_bytes)
        passphrase = self.find_passphrase(spec)
        volume = self._state().volumes.get(spec.volume)
        find_key = partial(self._keys.get_encryption_key, "" if volume is None else volume.namespace, passphrase)
        owner = self.mark_owner(schedule)
        last = await _find_last_own_backup(store, spec.volume, owner)
        number = await self._choose_backup_number(last, spec.volume, run)
        line = self._data.line(spec.volume)

        def name_for(run: BackupRun | BackupResult, base: int = 0) -> str:
            return make_backup_name(
                spec.volume,
                began_s=run.started_at_s,
                number=run.number,
                compression=spec.compression,
                sealed=passphrase is not None,
                owner=owner,
                line=line,
                dump="" if spec.dump is None else spec.dump.kind,
                base=(base or run.number) if spec.incremental else 0,
            )

        def is_own(text: str) -> bool:
            parsed = parse_backup_name(text.removesuffix(dump_migration_records.SUFFIX))
            return parsed is not None and "/" not in text and parsed.may_belong_to(owner)

        async with AsyncExitStack() as stack:
            increment = key = None
            if spec.incremental:
                previous = (
                    last if last is not None and last.line == line and _is_safe_to_build_on(schedule, last) else None
                )
                begun = increments.start_backup(spec.volume, previous, passphrase, find_key)
                increment = await stack.enter_async_context(begun)
            else:
                key = await find_key()
            name = name_for(replace(run, number=number), 0 if increment is None else increment.base)
            # If the daemon was killed during this run or the previous one, that write may have left partial data.
            await store.clear([name] if schedule.last is None else [name, name_for(schedule.last)], is_own)
            if increment is not None:
                await increment.clear(is_own)
                source = partial(source, make_writer=partial(increment.make_writer, name, spec.compression))
            witness = None if self._find_witness is None else await self._find_witness(spec)
            pieces = await stack.enter_async_context(source())
            if witness is not None and isinstance(pieces, ArchiveChunks) and pieces.is_snapshot:
                await witness.record_snapshot()
            if self._data.line(spec.volume) != line:
                raise VolumeBusy(f"the data of volume {spec.volume!r} was replaced during the backup")
            migrations = () if spec.dump is None else self._data.get_migrations(spec.volume)
            if increment is None:
                size_bytes = await write_stored(store, name, pieces, key)
            else:
                size_bytes = await increment.store(name, pieces)
        warnings = [
            *stderr.warnings,
            pieces.warning if isinstance(pieces, ArchiveChunks) else "",
            "" if increment is None else increment.warning,
            await dump_migration_records.write_dump_records(store, name, migrations, key),
        ]
        deleted = 0
        try:
            own = [stored.name for stored in await store.stored() if is_own(stored.name)]
            known = select_volume_backups(spec.volume, own)
            kept = set(known)
            # Use cluster time, as the names do. If this node's clock is wrong, all old backups might look expired.
            for old in select_expired_backups(known, spec.keep, clock.expiry_s(run.started_at_s), clock.get_steps()):
                # Never delete the new backup: unmarked backups from a time when the clock was ahead look newer than it.
                if old.text != name:
                    await store.remove(old.text)
                    kept.remove(old)
                    deleted += 1
            # A listing that lacks the new backup may lack others too, whose data would then look unused.
            newest = next((each for each in kept if each.text == name), None)
            if newest is not None and any(each.base for each in known):
                await increments.remove_unused_data_objects(kept, newest)
            if newest is not None:
                remaining = set(own) - {each.text for each in known if each not in kept}
                for unused in dump_migration_records.list_unused_dump_records(own, remaining):
                    await store.remove(unused)
        except StoreError as error:
            warnings.append(f"not all expired backups were deleted: {error}")
            log.warning("old_backups_not_deleted", schedule=schedule.name, reason=str(error))
        if witness is not None:
            witness.on_stored(number)
        return FinishedBackup(
            stored=name,
            size_bytes=size_bytes,
            deleted=deleted,
            warning="; ".join(filter(None, warnings)),
            stored_number=number if number != run.number and self._state().feature_level >= COMPARED_AGES else 0,
        )

    async def _choose_backup_number(self, last: BackupName | None, volume: str, run: BackupRun) -> int:
        """Return the number for the new backup's name, which must be higher than that of the `last` stored backup.

        If the store has a backup number that the cluster does not know, then the cluster state and this node's disk
        were both rolled back. The volume then starts a new data lineage (a new history of its data), so that backups of
        the rolled-back data never displace the last backup of the newer data.
        """
        if last is None or last.number < run.number:
            return run.number
        if last.began_s == int(run.started_at_s):
            return last.number  # This run stored that backup before the daemon was killed.
        if self._state().feature_level >= COMPARED_AGES:
            evidence = (
                f"the cluster has no record of backup {last.text}, which may have newer data of"
                f" {strip_namespace(volume)}"
            )
            await self._data.report_reversion(volume, evidence)
        return last.number + 1

    async def verify(self, schedule: str) -> StoredBackup:
        """Read and decrypt the whole newest backup, and verify its checksum and structure.

        For a database, first verify everything that a restore from its WAL archive needs. That step may also raise
        StoreError.
        """
        checked: set[str] = set()

        async def check(name: str) -> None:
            if name not in checked:
                await self._verify_stored_backup(schedule, name)
                checked.add(name)

        if self._verify_archive is not None and (row := self._state().backup_schedules.get(schedule)) is not None:
            await self._verify_archive(row, check)
        while True:
            known = self._state().backup_schedules.get(schedule)
            stored = await self.stored(schedule)
            good = None if known is None else known.last_good
            try:
                if good is not None and all(each.name != good.stored for each in stored):
                    raise BackupMissing(f"{good.stored}, which node {good.node_id} has stored, is not in the target")
                if not stored:
                    raise BackupMissing("the target has no backup")
                await check(stored[0].name)
            except VolumeError:
                # A new backup may have replaced it in the meantime.
                if (await self.stored(schedule))[:1] == stored[:1] and self._state().backup_schedules[
                    schedule
                ] == known:
                    raise
            else:
                return stored[0]

    async def _reject_replaced_backup(self, schedule: str, name: str) -> None:
        """Raise ArchiveRefused if `name` is the schedule's last good backup, and no longer has its recorded size.

        Encryption does not bind a backup to its name, so an older backup in its place is otherwise undetectable.
        """
        row, parsed = self._state().backup_schedules.get(schedule), parse_backup_name(name)
        if row is None or row.last_good is None or row.last_good.stored != name or parsed is None or parsed.base:
            return
        for each in await self.stored(schedule):
            if each.name == name and each.size_bytes != row.last_good.size_bytes:
                raise ArchiveRefused(
                    f"{name} is damaged or was replaced: it has {each.size_bytes} bytes, but was stored with"
                    f" {row.last_good.size_bytes}"
                )

    async def _verify_stored_backup(self, schedule: str, name: str) -> None:
        parsed = parse_backup_name(name)
        check = verify_dump_and_get_size if parsed is not None and parsed.dump else verify_archive_checksum
        try:
            async with self._read(schedule, name) as pieces:
                await trio.to_thread.run_sync(check, cast(IO[bytes], BlockingChunkReader(pieces)))
        except (ArchiveError, ArchiveRefused) as error:
            raise ArchiveRefused(f"{name} is damaged: {error}") from error
        await self._reject_replaced_backup(schedule, name)

    async def _make_source_opener(
        self, spec: BackupSpec, stderr: StderrTail
    ) -> Callable[..., AbstractAsyncContextManager[AsyncIterator[bytes]]]:
        """Return a function that opens the contents of a new backup. For a dump, first wait until its app runs."""
        if spec.dump is None:
            return partial(self._data.backup, spec.volume, spec.compression)
        if self._commands is None:
            raise DumpFailed("this node runs no commands")
        task = await self._commands.find_replica(spec.volume, spec.dump.app)
        return partial(self._commands.dump, spec, task, stderr)

    async def stored(self, schedule: str) -> list[StoredBackup]:
        """List the stored backups of the schedule's volume, newest first.

        The first entry is restored by default, so the schedule's own newest backup, if any, is moved to the front.
        """
        spec = self.require_schedule_spec(schedule)
        owner = self.mark_owner(self._state().backup_schedules[schedule])
        try:
            with limit_retries_to_seconds():
                sizes = {stored.name: stored.size_bytes for stored in await self.open_store(spec).stored()}
            names = select_volume_backups(spec.volume, sizes)
            data = (
                await self._open_incremental_store(spec).list_data_object_sizes()
                if any(name.base for name in names)
                else {}
            )
        except StoreError as error:
            raise BackupStoreFailed(str(error)) from error
        own = next((name for name in names if owner and name.owner == owner), None)
        names.sort(key=lambda name: name is not own)
        return list_backups_with_sizes(names, sizes, data)

    async def restore(self, schedule: str, name: str, volume: str) -> ArrivedData:
        """Replace the contents of `volume` on this node with backup `name`. On failure, nothing changes."""
        if (known := parse_backup_name(name)) is not None and known.dump:
            raise ArchiveRefused(f"{name} is a dump, not an archive of files")
        async with self.read(schedule, name) as pieces:
            return await self._data.restore(volume, pieces)

    async def read_dump_migrations(self, spec: BackupSpec, dump: BackupName) -> MigrationRecords:
        """Return the migration records that were stored with a dump."""
        try:
            store, passphrase = self.open_store(spec), self.find_passphrase(spec) if dump.sealed else None
        except StoreError as error:
            raise BackupStoreFailed(str(error)) from error
        return await dump_migration_records.read_dump_records(store, dump.text, passphrase)

    @asynccontextmanager
    async def read(self, schedule: str, name: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream the decrypted contents of backup `name` for a restore."""
        await self._reject_replaced_backup(schedule, name)
        async with self._restores.hold_slot(_READ_SLOT_WAIT_S), self._read(schedule, name) as pieces:
            yield pieces

    @asynccontextmanager
    async def download(self, schedule: str, name: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream a backup to a client. Downloads have their own slots, so a slow client cannot delay a restore."""
        async with self._downloads.hold_slot(_READ_SLOT_WAIT_S), self._read(schedule, name) as pieces:
            yield pieces

    @asynccontextmanager
    async def _read(self, schedule: str, name: str) -> AsyncIterator[AsyncIterator[bytes]]:
        spec, known = self.require_schedule_spec(schedule), parse_backup_name(name)
        if known is None or name not in [stored.name for stored in await self.stored(schedule)]:
            raise BackupMissing(f"schedule {schedule!r} has no backup {name!r}")
        try:
            passphrase = self.find_passphrase(spec) if known.sealed else None
            if known.sealed and passphrase is None:
                raise BackupStoreFailed(f"backup {name!r} is encrypted, and schedule {schedule!r} has no passphrase")
            if known.base:
                opened = self._open_incremental_store(spec).stream_as_archive(known, passphrase)
            else:
                opened = read_stored(self.open_store(spec), name, passphrase)
            async with opened as pieces:
                yield pieces
        except StoreError as error:
            raise BackupStoreFailed(str(error)) from error

    def mark_owner(self, schedule: BackupSchedule) -> str:
        """Return the short hash that identifies the schedule in the names of its backups.

        The hash is empty below feature level 4, because older nodes must be able to find the backups.
        """
        state = self._state()
        return (
            compute_schedule_hash(state.cluster.id, schedule)
            if state.cluster is not None and tracks_volume_copies(state)
            else ""
        )

    def require_schedule_spec(self, schedule: str) -> BackupSpec:
        known = self._state().backup_schedules.get(schedule)
        if known is None:
            raise BackupMissing(f"there is no backup schedule {schedule!r}")
        return known.spec

    async def _estimate_backup_bytes(self, spec: BackupSpec) -> int:
        """Estimate the uncompressed size of a backup. Return 0 for directory targets, which do not need it."""
        if not isinstance(spec.target, S3Target):
            return 0
        usage = await self._data.usage(spec.volume)
        return usage.size_bytes + usage.files * _HEADER_BYTES

    def open_store(self, spec: BackupSpec, expected_bytes: int = 0, *, folder: str = "") -> BackupStore:
        """Return the schedule's store in its target, or the store of a subfolder. Raises StoreError."""
        target, place = spec.target, f"{flatten_reference(spec.name)}/{folder}".removesuffix("/")
        if isinstance(target, S3Target):
            sealed = target.secret_key_sealed
            secret_key = None if sealed is None else self._decrypt_schedule_secret(sealed, "secret_access_key").decode()
            resolve = partial(self._urls.addresses, cluster=self._state()) if target.guarded else None
            return S3Store(target, secret_key, place, expected_bytes, resolve=resolve)
        return DirectoryStore(target.path, place)

    def _open_incremental_store(self, spec: BackupSpec, expected_bytes: int = 0) -> IncrementalBackupStore:
        return IncrementalBackupStore(self.open_store(spec), self.open_store(spec, expected_bytes, folder=DATA_FOLDER))

    def find_passphrase(self, spec: BackupSpec) -> bytes | None:
        """Return the schedule's decrypted passphrase, or None if it does not encrypt. Raises StoreError."""
        sealed = spec.passphrase_sealed
        return None if sealed is None else self._decrypt_schedule_secret(sealed, "passphrase")

    def _decrypt_schedule_secret(self, sealed: bytes, field: str) -> bytes:
        try:
            return self._unseal(sealed)
        except CryptoError as error:
            raise StoreError(f"the {field} was encrypted by another cluster: set it in the schedule again") from error


async def _find_last_own_backup(store: BackupStore, volume: str, owner: str) -> BackupName | None:
    """Return the newest stored backup with the mark `owner`, or None if there is none or listing fails."""
    try:
        names = select_volume_backups(volume, [stored.name for stored in await store.stored()])
    except StoreError:
        return None  # The access key may allow only writes. Pruning reports the error later.
    return next((name for name in names if owner and name.owner == owner), None)


def _is_safe_to_build_on(schedule: BackupSchedule, last: BackupName) -> bool:
    """Return whether no verification has failed since `last` began.

    An incremental backup that built on a damaged backup would share the damage.
    """
    result = schedule.last_verification
    return result is None or not result.error or result.ended_at_s < last.began_s
