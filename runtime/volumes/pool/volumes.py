"""Manages the volumes in the storage pool, and the engine volumes that bind-mount them.

The pool is the source of truth: each volume's labels are stored next to its subvolume. The engine volume only says what
to mount, so it is re-created whenever it is missing, and a container cannot start while the pool is unmounted.
"""

import errno
import secrets
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus import atomic_files
from consensus.model.volume_copies import is_pooled
from runtime.engine.base import Engine, VolumeState, make_bind_volume_options
from runtime.engine.errors import EngineBusy, EngineError, VolumeInUse, VolumeNotFound
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import PoolUnavailable, StoragePool, remove_tree

log = structlog.get_logger()

_DATA, _RECORD = "data", "volume.json"


class PoolFailed(EngineBusy):
    """The pool cannot be opened, or has rejected a change. Callers treat this as an engine error."""


class _VolumeMetadata(Struct, frozen=True):
    labels: Mapping[str, str]
    created_at_s: float


class PooledVolumes:
    """One node's pooled volumes, by engine name. Methods raise EngineError, or PoolFailed for pool errors."""

    def __init__(self, pool: StoragePool, engine: Engine) -> None:
        self._pool = pool
        self._engine = engine
        self._lock = trio.Lock()
        self._damaged: set[str] = set()

    async def list(self) -> dict[str, VolumeState]:
        """Return the volumes in the pool. This mounts an existing pool, but never creates one."""
        if not self._pool.exists:
            return {}
        with _translate_pool_errors():
            await self._pool.open()
            return await trio.to_thread.run_sync(self._read_all)

    async def create(self, name: str, labels: Mapping[str, str], source: Path | None = None) -> VolumeState:
        """Durably create a volume, either empty or as a snapshot of `source`. An existing one is returned as is."""
        with _translate_pool_errors():
            await self._pool.open()
            async with self._lock:
                return await trio.to_thread.run_sync(self._create, name, labels, source)

    async def set_size_limit(self, volume: VolumeState, limit_bytes: int | None) -> None:
        """Set the volume's size limit, or remove it if `limit_bytes` is None."""
        with _translate_pool_errors():
            await self._pool.set_subvolume_size_limit(Path(volume.path), limit_bytes)

    async def expose_to_engine(self, volume: VolumeState, limit_bytes: int | None) -> None:
        """Apply the volume's size limit, and ensure that an engine volume exists through which containers mount it."""
        await self.set_size_limit(volume, limit_bytes)
        async with self._lock:
            options = make_bind_volume_options(volume.path)
            found = await self._engine.create_volume(volume.name, labels=volume.labels, options=options)
            if found.path == volume.path:
                return
            if not found.is_bound:
                raise EngineError(
                    f"the engine has a volume {volume.name} of its own, which hides the data in the storage pool:"
                    " remove that volume, and the containers that use it"
                )
            # The data directory has moved.
            try:
                await self._engine.remove_volume(volume.name)
            except VolumeInUse as error:
                raise EngineError(
                    f"the engine's volume {volume.name} points to {found.path}, but the data is in {volume.path}:"
                    " remove the containers that use it"
                ) from error
            await self._engine.create_volume(volume.name, labels=volume.labels, options=options)

    async def remove(self, name: str) -> None:
        """Delete a volume and everything in its directory, if it exists. May also raise VolumeInUse."""
        async with self._lock:
            if self._pool.exists:
                with _translate_pool_errors():
                    await self._pool.open()
            # Remove the engine volume first, because the engine knows whether a container is using it.
            with suppress(VolumeNotFound):
                await self._engine.remove_volume(name)
            if self._pool.is_open:
                with _translate_pool_errors():
                    await trio.to_thread.run_sync(self._remove, name)

    def _get_volume_folder(self, name: str) -> Path:
        if not is_pooled(name) or "/" in name:
            raise EngineError(f"expected the name of a volume in the storage pool, got {name!r}")
        return self._pool.root / "volumes" / name

    def _read_all(self) -> dict[str, VolumeState]:
        found = {}
        for folder in (self._pool.root / "volumes").iterdir():
            try:
                if is_pooled(folder.name) and (folder / _DATA).is_dir():
                    found[folder.name] = _read_volume_state(folder)
            except (OSError, msgspec.DecodeError) as error:
                if folder.exists() and folder.name not in self._damaged:
                    self._damaged.add(folder.name)
                    log.warning("pooled_volume_unreadable", folder=str(folder), reason=str(error))
        return found

    def _create(self, name: str, labels: Mapping[str, str], source: Path | None) -> VolumeState:
        folder = self._get_volume_folder(name)
        if not folder.exists():
            new = self._make_temp_path()
            new.mkdir()
            try:
                atomic_files.write(new / _RECORD, msgspec.json.encode(_VolumeMetadata(labels, time.time())))
                if source is None:
                    btrfs.create_subvolume(new / _DATA)
                    (new / _DATA).chmod(0o755)
                else:
                    btrfs.snapshot(source, new / _DATA, read_only=False)
                new.rename(folder)
            except OSError:
                remove_tree(new)
                raise
        # Sync an existing volume too, since a daemon may have died before this line.
        btrfs.sync(folder)
        if not (folder / _DATA).is_dir():
            raise EngineError(f"the data of {folder} is missing")
        return _read_volume_state(folder)

    def _remove(self, name: str) -> None:
        """Delete a volume's directory, renaming it first so that a crash cannot leave a partial volume.

        If the disk is too full for the rename, the directory is deleted in place.
        """
        folder = self._get_volume_folder(name)
        if not folder.exists():
            return
        try:
            folder = folder.rename(self._make_temp_path())
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            # A full btrfs reserves space for deletions, but not for a rename. Deleting the subvolume is also atomic.
            if (folder / _DATA).exists():
                remove_tree(folder / _DATA)
        remove_tree(folder)
        btrfs.sync(self._pool.root)

    def _make_temp_path(self) -> Path:
        return self._pool.root / "tmp" / f"volume-{secrets.token_hex(8)}"


def _read_volume_state(folder: Path) -> VolumeState:
    record = msgspec.json.decode((folder / _RECORD).read_bytes(), type=_VolumeMetadata)
    return VolumeState(
        name=folder.name,
        driver="local",
        labels=record.labels,
        path=str(folder / _DATA),
        created_at_s=record.created_at_s,
        is_bound=True,
    )


@contextmanager
def _translate_pool_errors() -> Iterator[None]:
    try:
        yield
    except PoolUnavailable as error:
        raise PoolFailed(f"the storage pool is not available: {error}") from error
    except (OSError, msgspec.DecodeError) as error:
        raise PoolFailed(f"the storage pool has failed: {error}") from error
