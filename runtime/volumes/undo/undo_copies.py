"""Makes the copies for `volume undo`, before a dump restore or a folder sync changes a volume in use.

A volume in the storage pool gets a snapshot. Other volumes are copied file by file, with their containers frozen during
the final pass, so that the copy is crash-consistent. For those volumes, a folder sync saves only the changed files; see
`folder_undo`.
"""

import os
from pathlib import Path

import structlog
import trio

from consensus.commands import KeepForUndo
from consensus.model.sizes_and_durations import format_size
from consensus.model.volume_copies import is_pooled
from consensus.queries.backups.undo_copies import get_undo_retention_s, supports_undo
from runtime.engine.base import Engine, VolumeState
from runtime.node import disks
from runtime.volumes.archives.archive import contents
from runtime.volumes.copying.tree_copy import TreeCopy
from runtime.volumes.freezer import find_freezer_files, freeze
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.pool import btrfs
from runtime.volumes.sync.last_sync_record import copy_sync_record

log = structlog.get_logger()

MAX_FREEZE_S = 10.0
MAX_ROUTINE_COPY_BYTES = 256 << 20
"""The maximum size of a volume outside the storage pool that gets an undo copy before a minor change. Minor changes are
a single file upload and, below feature level 7, a routine folder sync.
"""


class UndoCopies:
    """Creates and records undo copies of volumes. Methods raise OSError and EngineError."""

    def __init__(self, engine: Engine, provider: VolumeProvider) -> None:
        self._engine = engine
        self._provider = provider

    async def explain_no_undo_copy(self, found: VolumeState, *, is_load: bool, is_routine: bool = False) -> str:
        """Return why no undo copy of the live copy `found` can be made, or "" if one can.

        Args:
            is_load: a database is about to load a dump, which may need as much space again as its current size.
            is_routine: only files from earlier deploys, or a single file that a user chose, are about to be replaced.
        """
        state, pool = self._provider.state(), self._provider.pool
        if not supports_undo(state):
            return "not all nodes are upgraded yet"
        if not get_undo_retention_s(state):
            return "the setting volumes.undo_s is 0"
        is_snapshot = await can_snapshot(found)
        if is_snapshot and not is_load:
            return ""
        size_bytes = (await trio.to_thread.run_sync(contents, Path(found.path))).size_bytes
        if is_routine and size_bytes > MAX_ROUTINE_COPY_BYTES:
            return (
                f"it has {format_size(size_bytes)} and is not in the storage pool, and only single files are replaced"
            )
        disk = pool.measure() if pool is not None and is_pooled(found.name) else disks.measure_disk(Path(found.path))
        needed_bytes = size_bytes * (is_load + (not is_snapshot))
        if disks.DiskSpace(disk.total, disk.free - needed_bytes).free_to_minimum_ratio < 1:
            return f"that needs {format_size(needed_bytes)} and a reserve, and node {self._provider.node_id} has {disk}"
        return ""

    async def create_copy(self, name: str, found: VolumeState, engine_name: str) -> bool:
        """Create `engine_name` as a copy of `found`.

        Return whether the copy is known to be point-in-time consistent.
        """
        source = Path(found.path)
        if await can_snapshot(found):
            # Without a sync, the snapshot would miss changes to memory-mapped pages.
            await trio.to_thread.run_sync(btrfs.sync, source)
            target = Path((await self._provider.create_from(name, engine_name, source, like=name)).path)
            is_exact = True
        else:
            target = Path((await self._provider.create_empty_copy(name, engine_name, like=name)).path)
            is_exact = await self._copy_files_with_final_freeze(found, target)
        await trio.to_thread.run_sync(copy_sync_record, source, target)
        return is_exact

    async def _copy_files_with_final_freeze(self, found: VolumeState, target: Path) -> bool:
        copy = TreeCopy(Path(found.path), target, checkpoint=trio.from_thread.check_cancelled)
        await trio.to_thread.run_sync(copy.run_copy_pass)
        switches = await trio.to_thread.run_sync(find_freezer_files, await self._engine.list({}), [found.name])
        began_s = trio.current_time()
        async with freeze(switches, MAX_FREEZE_S):
            is_exact = await trio.to_thread.run_sync(copy.run_copy_pass)
            is_exact &= not switches or trio.current_time() - began_s < MAX_FREEZE_S
        await trio.to_thread.run_sync(os.sync)
        return is_exact

    async def record_in_cluster(
        self, name: str, found: VolumeState, engine_name: str, cause: str, *, is_sync: bool, is_partial: bool
    ) -> None:
        """Record the completed undo copy in the cluster. Raises VolumeBusy."""
        node_id = self._provider.node_id
        await self._provider.commit_volume_command(
            name,
            KeepForUndo(
                volume=name,
                node_id=node_id,
                source=found.name,
                engine_name=engine_name,
                cause=cause,
                is_sync=is_sync,
                is_partial=is_partial,
            ),
        )
        log.info("volume_kept_for_undo", volume=name, cause=cause, engine_name=engine_name)


async def can_snapshot(found: VolumeState) -> bool:
    """Return whether a snapshot of the copy can be taken and would include all of its files."""
    return is_pooled(found.name) and not await trio.to_thread.run_sync(btrfs.has_nested_subvolumes, Path(found.path))
