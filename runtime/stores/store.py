"""The interface of backup stores. A backup appears in a store only when it is complete."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from typing import Protocol

from msgspec import Struct

_CHUNK_BYTES = 1 << 20


class StoredBackup(Struct, frozen=True, omit_defaults=True):
    """An archive or dump that a backup schedule created and that is still in its store.

    For an incremental backup, `earlier_bytes` is the size of the earlier data in its chain. Older versions omit it.
    """

    name: str
    size_bytes: int
    earlier_bytes: int = 0

    @property
    def total_bytes(self) -> int:
        """The number of bytes that a restore must read."""
        return self.size_bytes + self.earlier_bytes


class StoreError(Exception):
    """The store failed. The message is for the user, and names the store and its error."""


class ObjectMissing(StoreError):
    """The store has responded that the object to read does not exist."""


class ObjectUnreadable(StoreError):
    """A read failed for a reason that may affect only this object: a bad sector, an archive tier or permissions."""


class DeletionRefused(StoreError):
    """The credentials, or a lock on the bucket, forbid a deletion."""


class BackupStore(Protocol):
    """Storage for the backups of one schedule. All methods raise StoreError."""

    async def stored(self) -> list[StoredBackup]:
        """List all stored backups, in any order."""
        ...

    async def clear(self, names: Sequence[str], is_own: Callable[[str], bool]) -> None:
        """Delete the leftovers of interrupted writes, as far as permissions allow.

        `names` are the most recently written names. Leftovers for whose names `is_own` returns False may belong to
        other writers, and are kept.
        """
        ...

    async def write(self, name: str, pieces: AsyncIterator[bytes]) -> int:
        """Store a backup durably, and return its size in bytes. If this or `pieces` raises, nothing is stored."""
        ...

    async def remove(self, name: str) -> None: ...

    async def remove_many(self, names: Sequence[str]) -> None:
        """Delete objects with as few requests as possible, skipping any that do not exist."""
        ...

    def read(self, name: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a backup in chunks. Entering the context raises ObjectMissing if the backup does not exist."""
        ...


async def write_bytes(store: BackupStore, name: str, data: bytes) -> int:
    """Store an object from memory, and return its stored size. Raises StoreError."""

    async def split() -> AsyncGenerator[bytes]:
        for start in range(0, len(data), _CHUNK_BYTES):
            yield data[start : start + _CHUNK_BYTES]

    async with aclosing(split()) as pieces:
        return await store.write(name, pieces)


async def read_first_bytes(store: BackupStore, name: str, size: int) -> bytes:
    """Return the first `size` bytes of an object, or all of a smaller one. Raises StoreError."""
    found = []
    async with store.read(name) as pieces:
        async for piece in pieces:
            found.append(piece[:size])
            if (size := size - len(piece)) <= 0:
                break
    return b"".join(found)
