"""The interface of stores for scheduled backups. A backup appears in a store only when it is complete."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from runtime.volumes.results import StoredBackup


class StoreError(Exception):
    """The store failed. The message is for the user, and names the store and its error."""


class BackupStore(Protocol):
    """The backups of one schedule. All methods raise StoreError."""

    async def stored(self) -> list[StoredBackup]:
        """All backups, in any order."""
        ...

    async def clear(self, names: Sequence[str], is_own: Callable[[str], bool]) -> None:
        """Remove the remains of interrupted writes, as far as permissions allow.

        `names` are those last written. Writes whose names fail `is_own` may be those of others, and stay.
        """
        ...

    async def write(self, name: str, pieces: AsyncIterator[bytes]) -> int:
        """Store a backup durably, and return its size in bytes. If this or `pieces` raises, nothing is stored."""
        ...

    async def remove(self, name: str) -> None: ...

    async def remove_many(self, names: Sequence[str]) -> None:
        """Remove objects with as few requests as possible. Those that do not exist are skipped."""
        ...

    def read(self, name: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """The contents of a backup, in pieces. Entering the context raises StoreError if the backup does not exist."""
        ...
