"""The interface to the data of volumes on any node; `runtime/volumes/gateway.py` implements it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from consensus.model.volume_data import ArrivedData, Compression, StoredBackup, VolumeContents


class VolumeGateway(Protocol):
    """The data of local volumes on any node. All methods, and the iterator that `backup` opens, raise VolumeErrors.

    If `copy`, `move` or `restore` make a new copy, the caller has the cluster record it; a copy without a record
    becomes a kept copy. It then calls `arrived`, for which nodes of older versions wait.
    """

    async def usage(self, node_id: str, name: str) -> VolumeContents: ...

    def backup(
        self, node_id: str, name: str, compression: Compression, *, kept: str = ""
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """A compressed tar archive of the volume, or of its copy with the engine's name `kept`.

        The iterator raises a VolumeError if the archive is incomplete.
        """
        ...

    async def restore(self, node_id: str, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        """Replaces the whole content of the volume by that of the archive. If that fails, nothing changes."""
        ...

    async def copy(self, node_id: str, source: str, name: str) -> ArrivedData: ...
    async def move(self, name: str, *, source: str, target: str) -> ArrivedData: ...
    async def arrived(self, node_id: str, name: str) -> None: ...

    async def stored(self, node_id: str, schedule: str) -> list[StoredBackup]:
        """The stored backups of a schedule, as `node_id` sees them, newest first."""
        ...

    async def restore_stored(self, node_id: str, schedule: str, backup: str, volume: str) -> ArrivedData:
        """As `restore`, from a stored backup."""
        ...
