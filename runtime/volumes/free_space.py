"""Measures the free space of the volumes that this node's containers write to.

It uses statvfs, and never scans directories. For a directory with a project quota, XFS and ext4 report the quota as the
size, and its unused part as free. A volume in the btrfs storage pool reports the pool's free space, or the unused part
of its size limit if that is less.
"""

import os
from collections.abc import Collection, Mapping
from pathlib import Path

import structlog
import trio

from consensus.model.task import Task
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.store.state import State
from runtime import labels
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import EngineError
from runtime.node import disks
from runtime.node.disks import DiskSpace
from runtime.volumes.pool import quotas
from runtime.volumes.pool.pool import StoragePool

log = structlog.get_logger()


def map_writers(state: State, node_id: str) -> dict[str, list[Task]]:
    """Group the node's tasks by the volumes that they write to. Ended tasks count: they may have filled a volume."""
    writers: dict[str, list[Task]] = {}
    for task in state.list_node_tasks(node_id) if state.volumes else ():
        for name in state.resolve_task_spec(task).sharing_by_writable_volume:
            if name in state.volumes and state.volumes[name].is_writable_by_several:
                writers.setdefault(name, []).append(task)
    return writers


class VolumeFreeSpaceMeter:
    """Measures the free space of volumes. The engine must be on this machine.

    Attributes:
        disks: the latest measurement by volume; None if this node cannot see the volume's files. A volume is absent
            until its first measurement has ended.
    """

    def __init__(self, engine: Engine, cluster_id: str, node_id: str, pool: StoragePool | None = None) -> None:
        self._engine = engine
        self._pool = pool
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._paths: dict[str, list[Path]] = {}
        self._asked: set[str] = set()
        # Use a separate limiter, so that threads hanging on a dead server do not exhaust the daemon's thread pool.
        self._threads = trio.CapacityLimiter(float("inf"))
        self.disks: dict[str, DiskSpace | None] = {}

    async def select_volumes(self, state: State, names: Collection[str]) -> None:
        """Select the volumes to measure from now on, and look up their directories. Raises EngineError."""
        try:
            found = {each.name: each for each in await self._engine.list_volumes({})} if names else {}
        except EngineError:
            # Otherwise an alert from before a reboot would keep showing its old values.
            self.disks |= {name: None for name in names if name not in self._paths}
            raise
        self._paths = {name: self._find_volume_paths(state, name, found) for name in names}
        self.disks = {name: disk for name, disk in self.disks.items() if name in names}

    def measure(self, state: State, nursery: trio.Nursery) -> None:
        """Measure local volumes now, and other volumes in `nursery`, because their servers may never respond."""
        for name, paths in self._paths.items():
            volume = state.volumes.get(name)
            if self._pool is not None and paths and paths[0].is_relative_to(self._pool.root):
                self.disks[name] = _measure_pooled_volume_space(self._pool, paths[0])
            elif volume is None or volume.type == "local":
                self.disks[name] = _measure_first_usable_path(paths, mounted=False)
            elif name not in self._asked:
                self._asked.add(name)
                nursery.start_soon(self._measure_in_thread, name, paths, volume.is_remote)

    async def _measure_in_thread(self, name: str, paths: list[Path], mounted: bool) -> None:
        try:
            self.disks[name] = await trio.to_thread.run_sync(
                lambda: _measure_first_usable_path(paths, mounted=mounted),
                abandon_on_cancel=True,
                limiter=self._threads,
            )
        finally:
            self._asked.discard(name)

    def _find_volume_paths(self, state: State, name: str, found: Mapping[str, VolumeState]) -> list[Path]:
        volume = state.volumes.get(name)
        if volume is None:
            return []
        if volume.type == "hostpath":
            return [Path(volume.path)] if volume.path else []
        if volume.is_remote:
            # There is one engine volume for each address that the server has had.
            own = (
                each
                for each in found.values()
                if labels.belongs_to_this_node(each.labels, self._cluster_id, self._node_id)
            )
            return [Path(each.path) for each in own if each.on_demand and each.labels.get(labels.VOLUME) == name]
        copy = find_live_copy(state, name, self._node_id)
        return [Path(found[copy.engine_name].path)] if copy is not None and copy.engine_name in found else []


def _measure_pooled_volume_space(pool: StoragePool, subvolume: Path) -> DiskSpace | None:
    try:
        usage, disk = quotas.read_usage(subvolume), pool.measure()
    except OSError as error:
        log.debug("volume_not_measured", path=str(subvolume), reason=str(error))
        return None
    if usage is None:
        return disk
    limited = DiskSpace(usage.limit_bytes, max(0, usage.limit_bytes - usage.used_bytes))
    return min(limited, disk, key=lambda each: each.free_to_minimum_ratio)


def _measure_first_usable_path(paths: list[Path], *, mounted: bool) -> DiskSpace | None:
    """Measure the first path that has a size. With `mounted`, a path counts only while it is a mount point."""
    for path in paths:
        try:
            if (not mounted or os.path.ismount(path)) and (disk := disks.measure_disk(path)).total:
                return disk
        except OSError as error:
            log.debug("volume_not_measured", path=str(path), reason=str(error))
    return None
