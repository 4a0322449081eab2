"""Reads and writes a PostgreSQL WAL archive in the storage target of a backup schedule.

`catalog` defines the archive's layout. Objects use the same compression as database dumps, and the same encryption as
volume backups.
"""

import hashlib
import io
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager

import msgspec
import trio

from consensus.model.backup import BackupSchedule
from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace_ownership import Provenance
from runtime.databases.wal_catalog import (
    BaseBackupEntry,
    BaseFacts,
    Catalog,
    Chunk,
    DamageMarker,
    Entry,
    History,
    parse_damage_marker,
    parse_entry,
)
from runtime.stores.store import BackupStore, StoredBackup, StoreError, write_bytes
from runtime.volumes import file_access
from runtime.volumes.archives import encryption
from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.backups.dump_format import DumpPacker, unpack_dump
from runtime.volumes.backups.naming_and_retention import BackupName, parse_backup_name
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import PathRefused

MAX_CHUNK_BYTES = 8 << 20
_FOLDER = "wal"
_SEGMENT_SIZES = [1 << power for power in range(20, 31)]


class ObjectDamaged(StoreError):
    """Raised if an object read from the backup target differs from what was written."""

    def __init__(self, entry: Entry, reason: object) -> None:
        super().__init__(f"{_FOLDER}/{entry.name} is damaged: {reason}")


def _derive_key(passphrase: bytes, owner: str, system: str) -> encryption.Key:
    """Derive the encryption key for the objects of one WAL history from the passphrase.

    All objects of a history share one salt, because each key derivation takes a second.
    """
    return encryption.derive_key(
        passphrase, hashlib.sha256(f"wal {owner} {system}".encode()).digest()[: encryption.SALT_BYTES]
    )


class WalArchive:
    """The WAL archive of one backup schedule, accessed with the schedule's current settings.

    The constructor and all methods raise StoreError.
    """

    def __init__(self, backups: VolumeBackups, schedule: BackupSchedule) -> None:
        self.owner = backups.mark_owner(schedule)
        self._backups = backups.open_store(schedule.spec)
        self._store = backups.open_store(schedule.spec, folder=_FOLDER)
        self._passphrase = backups.find_passphrase(schedule.spec)
        self.is_encrypted = self._passphrase is not None
        self._source = backups, schedule

    def _open_store(self, owner: str) -> BackupStore:
        """Return the store that holds the WAL objects of `owner`."""
        return self._store

    async def _list_objects(self) -> list[StoredBackup]:
        return await self._store.stored()

    def read_base_backup(self, name: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Open a base backup as a stream of compressed tar data. Raises VolumeError."""
        backups, schedule = self._source
        return backups.read(schedule.name, name)

    async def read_base_migrations(self, name: str) -> MigrationRecords:
        """Return the migration records that are stored outside a base backup's tar. A schedule has them inside."""
        return ()

    async def prepare(self) -> None:
        """Prepare the backup target for writing."""
        await self._open_store(self.owner).clear([], lambda name: name.startswith(self.owner))

    async def read_catalog(self) -> Catalog:
        # List the WAL objects first. A backup is stored before its `BaseBackupEntry` object, so every listed
        # `BaseBackupEntry` then has its backup listed too.
        stored, backups = await self._list_objects(), await self.list_base_backups()
        entries = (entry for each in stored if (entry := parse_entry(each.name)) is not None)
        damaged = (damage.entry for each in stored if (damage := parse_damage_marker(each.name)) is not None)
        return await trio.to_thread.run_sync(Catalog, entries, backups, damaged)

    async def exclude_unreadable_tail(self, catalog: Catalog, history: History, position: int) -> None:
        """Mark as damaged the unreadable objects that archiving and a base backup at `position` would build on.

        A schedule's archive needs no check, because each object's name has the fingerprint of its key.
        """

    async def list_base_backups(self) -> list[BackupName]:
        return [name for each in await self._backups.stored() if (name := parse_backup_name(each.name)) is not None]

    async def read_provenances(self, histories: Iterable[History]) -> dict[History, Provenance]:
        """Return what the archive records about the owner of each history."""
        return {each: Provenance(schedule=each.owner) for each in histories}

    async def name_history(self, line: str, system: str, owner: str = "") -> History:
        """Build the `History` for a database, including the fingerprint of the schedule's passphrase.

        `owner` defaults to this schedule.
        """
        history = History(owner or self.owner, line, system)
        if (key := await self._derive_history_key(history)) is None:
            return history
        return History(history.owner, line, system, hashlib.sha256(b"name" + key.secret).hexdigest()[:8])

    def is_verified_owner(self, owner: str) -> bool:
        """Return whether a verification of this archive reads the histories of `owner`."""
        return owner == self.owner

    async def can_read(self, history: History) -> bool:
        return not history.key or history == await self.name_history(history.line, history.system, history.owner)

    async def _derive_history_key(self, history: History) -> encryption.Key | None:
        if self._passphrase is None:
            return None
        return await trio.to_thread.run_sync(_derive_key, self._passphrase, history.owner, history.system)

    async def write(self, entry: Entry, data: bytes) -> None:
        key = await self._derive_history_key(entry.history)
        packed = await trio.to_thread.run_sync(_compress_and_encrypt, data, key)
        await write_bytes(self._open_store(self.owner), entry.name, packed)

    async def read(self, entry: Entry) -> bytes:
        key = await self._derive_history_key(entry.history) if entry.history.key else None
        packed = bytearray()
        async with self._open_store(entry.history.owner).read(entry.name) as pieces:
            async for piece in pieces:
                packed += piece
                if len(packed) > 2 * MAX_CHUNK_BYTES:
                    break
        try:
            data = await trio.to_thread.run_sync(_decrypt_and_decompress, bytes(packed), key)
        except ArchiveError as error:
            raise ObjectDamaged(entry, error) from error
        except encryption.SealBroken as error:
            # The key fingerprint in the object's name shows that the passphrase is correct, so the data is damaged.
            raise ObjectDamaged(entry, "it cannot be decrypted") from error
        if isinstance(entry, Chunk) and len(data) != entry.end - entry.start:
            raise ObjectDamaged(entry, f"it has {len(data)} bytes")
        return data

    async def read_base_facts(self, base: BaseBackupEntry) -> BaseFacts:
        try:
            facts = msgspec.json.decode(await self.read(base), type=BaseFacts)
            directory = "/".join(file_access.split_path(facts.directory))
        except (msgspec.DecodeError, PathRefused) as error:
            raise ObjectDamaged(base, error) from error
        if facts.segment_bytes not in _SEGMENT_SIZES:
            raise ObjectDamaged(base, f"no WAL has segments of {facts.segment_bytes} bytes")
        return msgspec.structs.replace(facts, directory=directory)

    async def mark_damaged(self, entry: Entry) -> None:
        await write_bytes(self._open_store(self.owner), DamageMarker(entry).name, b"")

    async def remove(self, objects: Iterable[Entry | DamageMarker]) -> None:
        await self._open_store(self.owner).remove_many(
            await trio.to_thread.run_sync(lambda: [each.name for each in objects])
        )


OpenArchive = Callable[[str, str], WalArchive]
"""Opens a WAL archive, given a volume and an archive name from `list_wal_archive_destinations`. Raises StoreError."""


def _compress_and_encrypt(data: bytes, key: encryption.Key | None) -> bytes:
    packed = DumpPacker("zstd").pack(data, is_last=True)
    if key is None:
        return packed
    sealer = encryption.StreamEncryptor(key)
    return sealer.encrypt(packed) + sealer.finish()


def _decrypt_and_decompress(packed: bytes, key: encryption.Key | None) -> bytes:
    if key is not None:
        packed = b"".join(encryption.decrypt_chunks(io.BytesIO(packed.removeprefix(encryption.MAGIC)), key))
    data = bytearray()
    for piece in unpack_dump(io.BytesIO(packed)):
        data += piece
        if len(data) > MAX_CHUNK_BYTES:
            raise ArchiveError("it is too large")
    return bytes(data)
