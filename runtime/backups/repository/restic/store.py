"""Reads and writes the objects of one restic repository.

In addition to restic's own folders there is `marks`, whose empty objects flag packs and index files that backups must
not rely on.
"""

import hashlib
import os
import re
import secrets
import sys
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path

import structlog
import trio
from msgspec import Struct

from consensus import clock
from consensus.model.recovery_point import POINT_ID, SNAPSHOT_PREFIX, RecoveryPoint
from runtime.backups.repository.damage_or_outage import read_and_confirm_damage
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.restic.crypto import Corrupt, Id, Key, PassphraseHash, compute_content_id
from runtime.backups.repository.restic.snapshot_metadata import list_possible_snapshot_documents, make_snapshot_document
from runtime.stores.location import Location
from runtime.stores.retries import (
    ReadFailed,
    StoreUnavailable,
    ignore_rejected_write,
    limit_retries_to_seconds,
)
from runtime.stores.store import ObjectMissing, ObjectUnreadable, StoreError
from runtime.waiting import open_first_error_nursery

log = structlog.get_logger()

DATA, INDEX, SNAPSHOTS, MARKS = "data", "index", "snapshots", "marks"
PARALLEL_REQUESTS = 16
KEYS, _LOCKS, _CONFIG = "keys", "locks", "config"
_ID = re.compile(r"[0-9a-f]{64}")
_MAX_SMALL_BYTES = 1 << 16
_SALVAGE_BYTES, _MAX_FAILED_READS = 64 << 10, 4
_STALE_LOCK_S = 1800.0
"""restic renews its locks every five minutes, and considers them stale after this long."""


class Snapshot(Struct, frozen=True):
    tree: Id
    tags: list[str] | None = None
    original: str | None = None
    """Set by restic when a user changes or copies the snapshot, as with `restic tag`."""

    @property
    def run(self) -> str:
        """The id of the recovery point that the snapshot belongs to, or "" if a user made it with restic."""
        return next((each for each in self.tags or () if re.fullmatch(POINT_ID, each)), "")


class _Lock(Struct, frozen=True):
    time: datetime
    exclusive: bool = False
    hostname: str = ""


async def run_each_concurrently[T](
    function: Callable[[T], Awaitable[object]], items: Collection[T], limit: int = PARALLEL_REQUESTS
) -> None:
    waiting = iter(items)

    async def work() -> None:
        for item in waiting:
            await function(item)

    async with open_first_error_nursery() as nursery:
        for _ in range(min(limit, len(items))):
            nursery.start_soon(work)


class ResticStore:
    """The object storage of one restic repository. All methods raise StoreError.

    Args:
        path: the repository's folder in `location`. The key is derived from it and `secret`.
        check: raises StoreError unless the location holds the right repository. Without it, the store is read-only.
        cache: a directory for the saved index, and for copies of index files and trees. Reads from the cache do not
            detect damage in the repository.
    """

    def __init__(
        self,
        location: Location,
        secret: bytes,
        path: str,
        check: Callable[[], Awaitable[None]] | None,
        cache: Path | None = None,
    ) -> None:
        self.key = Key(hashlib.blake2b(path.encode(), key=secret, person=b"hivemind-restic").digest())
        self.identity = hashlib.blake2b(path.encode(), key=secret, person=b"hivemind-cache").digest()
        """Distinguishes this repository from one with another key or path, without revealing the key."""
        self.is_writable = check is not None
        self._location, self._path, self._check, self.cache = location, path, check, cache
        self._is_prepared = False
        self.read_errors: dict[str, str] = {}
        """The store's error for each unreadable object, by name."""

    def __str__(self) -> str:
        return f"{self._location}/{self._path}"

    def describe_location(self, folder: str, name: str) -> str:
        return "/".join(filter(None, (str(self), _get_object_folder(folder, name), name)))

    async def list_sizes(self, folder: str) -> dict[str, int]:
        store = self._location.open(self._path, folder)
        stored = await (store.list_nested() if folder == DATA else store.stored())
        # Interned, because each listing repeats the names that the index already holds.
        sizes = ((each.name.rpartition("/")[2], each.size_bytes) for each in stored)
        return {sys.intern(name): size for name, size in sizes if _ID.fullmatch(name)}

    async def read(self, folder: str, name: str, start: int = 0, size: int = _MAX_SMALL_BYTES) -> bytes:
        """Return a byte range of an object. Raises ObjectMissing.

        Unreadable parts are zeroed or cut off. Callers authenticate all data, so they treat that as corruption.
        """
        read = partial(self._location.open(self._path, _get_object_folder(folder, name)).read_range, name)
        try:
            return await read_and_confirm_damage(self._location, partial(read, start, size))
        except ObjectUnreadable as error:
            self.read_errors[name] = str(error)
        return await _read_skipping_bad_sectors(read, start, size) if folder == DATA and size > _SALVAGE_BYTES else b""

    async def read_cached(self, folder: str, name: str, size: int) -> bytes:
        """Return a whole object, from the local cache if possible. Raises ObjectMissing."""
        if self.cache is None:
            return await self.read(folder, name, 0, size)
        if (data := await trio.to_thread.run_sync(_read_cache_file, self.cache / name)) is None:
            await self.write_to_cache(name, data := await self.read(folder, name, 0, size))
        return data

    async def write_to_cache(self, name: str, data: bytes) -> None:
        if self.cache is not None:
            await trio.to_thread.run_sync(_write_cache_file, self.cache / name, data)

    async def trim_cache(self, kept: Collection[str]) -> None:
        if self.cache is not None:
            await trio.to_thread.run_sync(_remove_cache_files, self.cache, kept)

    async def prepare_for_writing(self) -> None:
        """Check the location and create the folder, once. Every write calls this first."""
        if self._check is None:
            raise StoreError(f"{self} is read-only for this cluster")
        if not self._is_prepared:
            # Otherwise the folder could be created on the mount point of a disk that is not mounted.
            await self._check()
            await self._location.open(self._path).create_folder()
            self._is_prepared = True

    async def _put(self, folder: str, name: str, data: bytes) -> None:
        await self.prepare_for_writing()
        store = self._location.open(self._path).open_folder(folder)
        await store.create_folder()
        await store.put(name, data)

    async def add(self, folder: str, data: bytes) -> str:
        """Store an object under its content hash, and return that id."""
        name = (
            await trio.to_thread.run_sync(compute_content_id, data)
            if len(data) > _MAX_SMALL_BYTES
            else compute_content_id(data)
        )
        await self._put(_get_object_folder(folder, name), name, data)
        return name

    async def mark_unreliable(self, name: str) -> None:
        """Permanently record that no backup may rely on a pack or an index file."""
        await self._put(MARKS, name, b"")

    async def remove_many(self, folder: str, names: Sequence[str]) -> None:
        if names:
            await self.prepare_for_writing()
            paths = [f"{name[:2]}/{name}" for name in names] if folder == DATA else names
            await self._location.open(self._path, folder).remove_many(paths)

    async def clear(self) -> None:
        """Remove the leftovers of interrupted writes."""
        await self.prepare_for_writing()
        await self._location.open(self._path).clear_nested_leftovers()

    async def has_room(self, size_bytes: int) -> bool:
        """Return whether the store accepts a test object of this size."""
        name = f"hivemind-probe-{secrets.token_hex(8)}"
        try:
            await self._put("", name, secrets.token_bytes(size_bytes))
        except StoreUnavailable:
            raise
        except StoreError as error:
            log.info("backup_target_refuses_writes", reason=str(error))
            return False
        await self._location.open(self._path).remove_many([name])
        return True

    async def initialize(self, passkey: PassphraseHash | None) -> None:
        """Write the config and key file that restic needs to open the repository, unless they are already intact."""
        await self.prepare_for_writing()
        await self._write_unless_intact("", _CONFIG, self.key.encode_repository_config())
        if passkey is not None:
            key_file = self.key.encode_key_file(passkey)
            await self._write_unless_intact(KEYS, compute_content_id(key_file), key_file)

    async def _write_unless_intact(self, folder: str, name: str, data: bytes) -> None:
        try:
            if await self.read(folder, name) != data:
                # A locked bucket refuses to overwrite the object. Only restic needs it, so backups continue.
                with ignore_rejected_write(self.describe_location(folder, name)):
                    await self._put(folder, name, data)
        except ObjectMissing:
            await self._put(folder, name, data)

    async def check_config_keys_and_snapshots(self, snapshots: Iterable[str]) -> None:
        """Raise RepositoryDamaged unless the config, the key files and these snapshots are intact."""
        wanted = [(SNAPSHOTS, name, name) for name in snapshots] + [
            (KEYS, name, name) for name in await self.list_sizes(KEYS)
        ]
        for folder, name, checksum in [("", _CONFIG, compute_content_id(self.key.encode_repository_config())), *wanted]:
            with suppress(ObjectMissing):
                if compute_content_id(await self.read(folder, name)) == checksum:
                    continue
            raise RepositoryDamaged(
                f"Hivemind can read all files, but {self.describe_location(folder, name)} is missing or damaged"
            )

    async def replace_key_files(self, passkey: PassphraseHash) -> None:
        await self.initialize(passkey)
        await self.remove_many(KEYS, await self.list_foreign_key_files(passkey))

    async def list_foreign_key_files(self, passkey: PassphraseHash | None) -> list[str]:
        """Return the key files that are not known to belong to the repository's passphrase."""
        current = None if passkey is None else compute_content_id(self.key.encode_key_file(passkey))
        return [name for name in await self.list_sizes(KEYS) if name != current]

    def encode_snapshot(
        self, stack: str, point_id: str, volume: str, tree: str, *, is_dump: bool, is_incomplete: bool = False
    ) -> bytes:
        """Encode a snapshot file deterministically, so that a lost snapshot can be recreated from its manifest."""
        document = make_snapshot_document(stack, point_id, volume, tree, is_dump=is_dump, is_incomplete=is_incomplete)
        return self.key.encrypt_json_deterministically(document)

    async def write_missing_snapshots(self, points: Iterable[RecoveryPoint], stored: Collection[str]) -> None:
        """Write the snapshots of these points that are not among `stored`."""
        for point in points:
            for data, document in list_possible_snapshot_documents(point):
                name = data.name.removeprefix(SNAPSHOT_PREFIX)
                if (
                    name not in stored
                    and compute_content_id(sealed := self.key.encrypt_json_deterministically(document)) == name
                ):
                    await self.add(SNAPSHOTS, sealed)

    async def read_snapshot(self, name: str) -> Snapshot | None:
        """Read a snapshot file, or return None if it is missing or damaged."""
        try:
            return self.key.decrypt_json(await self.read(SNAPSHOTS, name, size=1 << 22), Snapshot)
        except ObjectMissing, Corrupt:
            return None

    async def describe_held_restic_lock(self, *, exclusive_only: bool) -> str:
        """Return a message if a restic process holds a lock on the repository, otherwise ""."""
        for name in await self.list_sizes(_LOCKS):
            # restic also ignores locks that it cannot read.
            with suppress(ObjectMissing, Corrupt):
                lock = self.key.decrypt_json(await self.read(_LOCKS, name), _Lock)
                if (lock.exclusive or not exclusive_only) and clock.now_s() < lock.time.timestamp() + _STALE_LOCK_S:
                    return f"restic on {lock.hostname!r:.80} has locked {self}; if it has ended, run `restic unlock`"
        return ""


async def _read_skipping_bad_sectors(read: Callable[[int, int], Awaitable[bytes]], start: int, size: int) -> bytes:
    """Read a range in small chunks, so that a bad sector loses only the blobs near it."""
    data, failures = bytearray(), 0
    for offset in range(0, size, _SALVAGE_BYTES):
        length = min(_SALVAGE_BYTES, size - offset)
        try:
            with limit_retries_to_seconds():
                data += await read(start + offset, length)
            failures = 0
        except ObjectUnreadable, ReadFailed:
            if (failures := failures + 1) == _MAX_FAILED_READS:
                break
            data += bytes(length)
    return bytes(data)


def _get_object_folder(folder: str, name: str) -> str:
    return f"{DATA}/{name[:2]}" if folder == DATA else folder


def _read_cache_file(path: Path) -> bytes | None:
    try:
        data = path.read_bytes()
    except OSError:
        return None
    return data if compute_content_id(data) == path.name else None


def _write_cache_file(path: Path, data: bytes) -> None:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.write_bytes(data)
    except OSError as error:
        log.info("backup_cache_not_written", reason=str(error))


def _remove_cache_files(cache: Path, kept: Collection[str]) -> None:
    try:
        for name in os.listdir(cache) if cache.exists() else ():
            if name not in kept:
                (cache / name).unlink(missing_ok=True)
    except OSError as error:
        log.info("backup_cache_not_trimmed", reason=str(error))
