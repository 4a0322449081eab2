"""Reads and writes the archive of WAL in the target of a backup schedule. `catalog` has its layout.

An object is compressed as a dump is, and encrypted as a backup is.
"""

from __future__ import annotations

import hashlib
import io
from collections.abc import AsyncIterator
from functools import lru_cache

import trio

from consensus.model.backup import BackupSchedule
from runtime.databases.catalog import Catalog, Entry, History, parse_entry
from runtime.volumes import sealing
from runtime.volumes.archive import ArchiveError
from runtime.volumes.backups.dump_format import DumpPacker, unpack_dump
from runtime.volumes.backups.names import parse_name
from runtime.volumes.backups.store import StoreError
from runtime.volumes.backups.volume_backups import VolumeBackups

MOST_CHUNK_BYTES = 8 << 20
_FOLDER = "wal"


@lru_cache(maxsize=64)
def _derive_key(passphrase: bytes, owner: str, system: str) -> sealing.Key:
    """All objects of a history share a salt, because deriving a key takes a second."""
    return sealing.derive_key(
        passphrase, hashlib.sha256(f"wal {owner} {system}".encode()).digest()[: sealing.SALT_BYTES]
    )


class WalArchive:
    """The archive of one schedule with its present settings. The constructor and all methods raise StoreError."""

    def __init__(self, backups: VolumeBackups, schedule: BackupSchedule) -> None:
        self.owner = backups.mark_owner(schedule)
        self._backups = backups.open_store(schedule.spec)
        self._store = backups.open_store(schedule.spec, folder=_FOLDER)
        self._passphrase = backups.find_passphrase(schedule.spec)

    async def prepare(self) -> None:
        """Make the target ready for writes."""
        await self._store.clear([], lambda name: name.startswith(self.owner))

    async def read_catalog(self) -> Catalog:
        # In this order, no base is listed without a backup that exists: the backup is stored first.
        stored, backups = await self._store.stored(), await self._backups.stored()
        entries = (entry for each in stored if (entry := parse_entry(each.name)) is not None)
        names = (name for each in backups if (name := parse_name(each.name)) is not None)
        return await trio.to_thread.run_sync(Catalog, entries, names)

    async def name_history(self, line: str, system: str, owner: str = "") -> History:
        """Return the history with the schedule's passphrase. By default it is the schedule's own."""
        history = History(owner or self.owner, line, system)
        if (key := await self._find_key(history)) is None:
            return history
        return History(history.owner, line, system, hashlib.sha256(b"name" + key.secret).hexdigest()[:8])

    async def can_read(self, history: History) -> bool:
        return not history.key or history == await self.name_history(history.line, history.system, history.owner)

    async def _find_key(self, history: History) -> sealing.Key | None:
        if self._passphrase is None:
            return None
        return await trio.to_thread.run_sync(_derive_key, self._passphrase, history.owner, history.system)

    async def write(self, entry: Entry, data: bytes) -> None:
        key = await self._find_key(entry.history)

        async def pack() -> AsyncIterator[bytes]:
            yield await trio.to_thread.run_sync(_pack, data, key)

        await self._store.write(entry.name, pack())

    async def read(self, entry: Entry) -> bytes:
        key = await self._find_key(entry.history) if entry.history.key else None
        packed = bytearray()
        async with self._store.read(entry.name) as pieces:
            async for piece in pieces:
                packed += piece
                if len(packed) > 2 * MOST_CHUNK_BYTES:
                    break
        try:
            return await trio.to_thread.run_sync(_unpack, bytes(packed), key)
        except (ArchiveError, sealing.SealBroken) as error:
            raise StoreError(f"{_FOLDER}/{entry.name} is damaged: {error}") from error

    async def remove(self, entry: Entry) -> None:
        await self._store.remove(entry.name)


def _pack(data: bytes, key: sealing.Key | None) -> bytes:
    packed = DumpPacker("zstd").pack(data, is_last=True)
    if key is None:
        return packed
    sealer = sealing.Sealer(key)
    return sealer.seal(packed) + sealer.finish()


def _unpack(packed: bytes, key: sealing.Key | None) -> bytes:
    if key is not None:
        packed = b"".join(sealing.opened(io.BytesIO(packed.removeprefix(sealing.MAGIC)), key))
    data = bytearray()
    for piece in unpack_dump(io.BytesIO(packed)):
        data += piece
        if len(data) > MOST_CHUNK_BYTES:
            raise ArchiveError("it is too large")
    return bytes(data)
