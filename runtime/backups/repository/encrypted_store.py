"""An encrypted folder in a backup repository.

Each object's key is derived from its path, so one object cannot be substituted for another.
"""

import hashlib
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from typing import IO, cast

from consensus.model.recovery_point import OBJECT_NAME
from runtime.backups.repository.damage_or_outage import read_and_confirm_damage, require_store_reachable
from runtime.backups.repository.errors import ObjectCorrupt, ObjectLost, RepositoryDamaged
from runtime.stores.location import Location
from runtime.stores.store import (
    ObjectMissing,
    ObjectUnreadable,
    StoredBackup,
    StoreError,
    read_first_bytes,
    write_bytes,
)
from runtime.volumes.archives import encryption
from runtime.volumes.backups.encrypted_chunks import write_stored
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread

MAX_OBJECT_BYTES = 256 << 20
"""The default size limit for an object that is read into memory."""
_NAME = re.compile(OBJECT_NAME)


def is_valid_object_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def validate_object_name(name: str) -> str:
    if not is_valid_object_name(name):
        raise RepositoryDamaged(f"{name!r:.80} is not a valid name in a backup repository")
    return name


class EncryptedStore:
    """A BackupStore that encrypts and authenticates its objects.

    Reads raise RepositoryDamaged rather than return any byte that was not written.

    Args:
        check: raises StoreError unless the location holds this repository. Without it, the store is read-only.
    """

    def __init__(
        self,
        location: Location,
        key: bytes,
        folders: Sequence[str],
        check: Callable[[], Awaitable[None]] | None = None,
        expected_bytes: int = 0,
    ) -> None:
        self._path = "/".join(map(validate_object_name, folders))
        self._store = location.open(self._path, expected_bytes=expected_bytes)
        self._location, self._key, self._check = location, key, check
        self._is_prepared = False

    def describe(self, name: str) -> str:
        return f"{self._location}/{self._path}/{name}"

    async def stored(self) -> list[StoredBackup]:
        return [each for each in await self._store.stored() if is_valid_object_name(each.name)]

    async def list_sizes(self) -> dict[str, int]:
        return {each.name: each.size_bytes for each in await self.stored()}

    async def list_folders(self) -> list[str]:
        return sorted(filter(is_valid_object_name, await self._store.list_folders()))

    async def clear(self, names: Sequence[str], is_own: Callable[[str], bool]) -> None:
        await self._prepare_for_writing()
        await self._store.clear(names, is_own)

    async def write(self, name: str, pieces: AsyncIterator[bytes]) -> int:
        await self._prepare_for_writing()
        return await write_stored(self._store, name, pieces, self._derive_object_key(name))

    async def put(self, name: str, data: bytes) -> int:
        return await write_bytes(self, name, data)

    async def create_empty_marker(self, name: str) -> None:
        """Create an empty object, which even a full disk accepts. It can be listed, but not read."""
        await self._prepare_for_writing()
        await self._store.put(validate_object_name(name), b"")

    async def remove(self, name: str) -> None:
        await self.remove_many([name])

    async def remove_many(self, names: Sequence[str]) -> None:
        if names:
            await self._prepare_for_writing()
            await self._store.remove_many([validate_object_name(name) for name in names])

    @asynccontextmanager
    async def read(self, name: str) -> AsyncIterator[AsyncIterator[bytes]]:
        async with self.read_blocking(name) as blocking, aclosing(iterate_in_thread(blocking)) as pieces:
            yield pieces

    @asynccontextmanager
    async def read_blocking(self, name: str) -> AsyncIterator[Iterator[bytes]]:
        """Open an object, and yield a blocking iterator over its decrypted chunks, for use in a worker thread."""
        key = self._derive_object_key(name)
        async with AsyncExitStack() as stack:
            try:
                pieces = await read_and_confirm_damage(
                    self._location, lambda: stack.enter_async_context(self._store.read(name))
                )
            except ObjectMissing:
                raise ObjectLost(f"{self.describe(name)} is missing") from None
            except ObjectUnreadable as error:
                raise ObjectCorrupt(f"{self.describe(name)} is unreadable: {error}", name) from error
            checked = await stack.enter_async_context(aclosing(self._translate_unreadable_errors(name, pieces)))
            yield self._decrypt(name, cast(IO[bytes], BlockingChunkReader(checked)), key)

    async def _translate_unreadable_errors(self, name: str, pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
        try:
            async for piece in pieces:
                yield piece
        except ObjectUnreadable as error:
            await require_store_reachable(self._location, error)
            raise ObjectCorrupt(f"{self.describe(name)} is unreadable: {error}", name) from error

    async def get(self, name: str, most_bytes: int = MAX_OBJECT_BYTES) -> bytes:
        if len(data := await read_first_bytes(self, name, most_bytes + 1)) > most_bytes:
            raise RepositoryDamaged(f"{self.describe(name)} exceeds the limit of {most_bytes} bytes")
        return data

    def _decrypt(self, name: str, source: IO[bytes], key: encryption.Key) -> Iterator[bytes]:
        damaged = f"{self.describe(name)} is damaged: it was truncated or modified"
        if encryption.read_exactly(source, len(encryption.MAGIC)) != encryption.MAGIC:
            raise ObjectCorrupt(damaged, name)
        try:
            yield from encryption.decrypt_chunks(source, key)
        except encryption.SealBroken as error:
            raise ObjectCorrupt(damaged, name) from error

    def _derive_object_key(self, name: str) -> encryption.Key:
        path = f"{self._path}/{validate_object_name(name)}".encode()
        secret = hashlib.blake2b(path, key=self._key, digest_size=32, person=b"hivemind-object").digest()
        return encryption.Key(bytes(encryption.SALT_BYTES), secret)

    def invalidate_location_check(self) -> None:
        """Make the next write check the location and create the folder again. This is for long-lived stores."""
        self._is_prepared = False

    async def _prepare_for_writing(self) -> None:
        if self._check is None:
            raise StoreError(f"{self.describe('')} is read-only for this cluster")
        if not self._is_prepared:
            # Otherwise the folder could be created on the mount point of a disk that is not mounted.
            await self._check()
            await self._store.create_folder()
            self._is_prepared = True
