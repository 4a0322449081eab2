"""Takes the snapshots that are due before a container of an updated app starts."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from pathlib import Path

import structlog
import trio

from consensus.commands import RecordUpdateSnapshot
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import short
from consensus.model.update_snapshot import UpdateSnapshot
from consensus.model.volume_copy import is_pooled, unique_name
from consensus.queries.update_snapshots import find_due_snapshot, get_snapshot_limit
from runtime.engine.errors import EngineError
from runtime.volumes.cleaner import VolumeCleaner
from runtime.volumes.directories import copy_contents, replace_contents
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.volumes import PoolFailed
from runtime.volumes.provider import VolumeProvider

log = structlog.get_logger()


class SnapshotTaker:
    """See `consensus.model.update_snapshot`."""

    def __init__(self, provider: VolumeProvider, cleaner: VolumeCleaner) -> None:
        self._provider = provider
        self._cleaner = cleaner
        self._lock = trio.Lock()

    async def take_due(self, task_id: str, mounts: Iterable[VolumeMount]) -> None:
        """Return when a container of the task may write to `mounts`. Call it after its predecessor has ended.

        Raises:
            VolumeBusy: the cluster cannot record a snapshot now.
            EngineError: a snapshot has failed. The update then fails, and the data stays as it was.
        """
        for mount in mounts:
            if not mount.read_only and self._find_due(task_id, mount.name) is not None:
                async with self._lock:
                    if (due := self._find_due(task_id, mount.name)) is not None:
                        await self._take(mount.name, due)

    def _find_due(self, task_id: str, name: str) -> UpdateSnapshot | None:
        state = self._provider.state()
        task, due = state.tasks.get(task_id), None
        if task is not None:
            due = find_due_snapshot(state, name, task)
        # The replicas of a global app have other data under this name on their nodes.
        return due if due is not None and state.volumes[name].node_id == self._provider.node_id else None

    async def _take(self, name: str, due: UpdateSnapshot) -> None:
        provider = self._provider
        found = await provider.engine_volume(name)
        if not is_pooled(found.name) or not get_snapshot_limit(provider.state()):
            await provider.propose(name, RecordUpdateSnapshot(name, due.name, provider.node_id))
            return
        # The next attempt gets the same name, and so finds the snapshot, also after a crash of the daemon.
        engine_name = unique_name(provider.cluster_id, provider.node_id, due.name, found.name, pooled=True)
        self._cleaner.filling(engine_name)
        try:
            await self._create(name, due, engine_name, Path(found.path))
            await provider.propose(name, RecordUpdateSnapshot(name, due.name, provider.node_id, engine_name))
        except (EngineError, OSError) as error:
            # Waiting for a full pool would keep the app down; a failure brings its old version back.
            if isinstance(error, EngineError) and error.temporary and not isinstance(error, PoolFailed):
                raise
            raise EngineError(
                f"the snapshot of volume {short(name)} before the update has failed: {error}; an admin can turn such"
                " snapshots off with `hivemind admin config set volumes.update_snapshots 0`"
            ) from error
        finally:
            self._cleaner.filled(engine_name)
        log.info("update_snapshot_taken", volume=name, snapshot=due.name, app=due.app)

    async def _create(self, name: str, due: UpdateSnapshot, engine_name: str, subvolume: Path) -> None:
        created = await self._provider.create_from(due.name, engine_name, subvolume, like=name)
        if await trio.to_thread.run_sync(btrfs.has_nested, subvolume):
            await trio.to_thread.run_sync(replace_contents, Path(created.path), partial(copy_contents, subvolume))
