"""Detects when the disk of the node's data directory, or a disk of its container engine, is full."""

import os
from collections.abc import Mapping
from pathlib import Path

import structlog
import trio
from msgspec import Struct

from consensus.model.node import ConditionKind
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.engine.image_storage_path import find_image_storage_directory
from runtime.node.conditions import NodeConditions

log = structlog.get_logger()

CHECK_INTERVAL_S = 2.0
MIN_FREE_SHARE, MIN_FREE_BYTES = 0.05, 5 << 30
"""A disk is full if its free space is below 5 % or 5 GiB, whichever is smaller.

Even if a program writes 1 GiB per second, the Raft log then still has space when the full disk is noticed. The kubelet
uses 10 % and 15 %, which would declare large disks full with hundreds of GiB free.
"""
MIN_FREE_FILES_SHARE, MIN_FREE_FILES = 0.005, 5_000
"""The corresponding limits for free inodes. An image has thousands of files."""
RECOVERY_FACTOR = 1.5
"""A full disk has recovered when this many times the minimum is free. This keeps the condition from flapping."""


class DiskSpace(Struct, frozen=True):
    """The capacity and free space of a file system.

    `total` and `free` are in bytes. `files` and `free_files` count inodes, and are 0 if the file system has no inode
    limit.
    """

    total: int
    free: int
    files: int = 0
    free_files: int = 0

    @property
    def free_to_minimum_ratio(self) -> float:
        """The free space as a multiple of the minimum. Below 1, the disk is full."""
        room = self.free / max(1.0, min(MIN_FREE_SHARE * self.total, MIN_FREE_BYTES))
        if self.files:
            room = min(room, self.free_files / max(1.0, min(MIN_FREE_FILES_SHARE * self.files, MIN_FREE_FILES)))
        return room

    def __str__(self) -> str:
        if self.files and self.free_files * self.total < self.free * self.files:
            return f"{self.free_files} of {self.files} inodes free"
        return f"{self.free >> 20} of {self.total >> 20} MiB free"


def measure_disk(path: Path) -> DiskSpace:
    """Measure the file system of `path`. Space reserved for root counts as used. Raises OSError."""
    stats = os.statvfs(path)
    return DiskSpace(stats.f_blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize, stats.f_files, stats.f_favail)


class FullDiskTracker:
    """Tracks which disks are full, with hysteresis."""

    def __init__(self) -> None:
        self._full: dict[Path, str] = {}

    def apply_measurements(self, disks: Mapping[Path, DiskSpace]) -> None:
        """Apply new measurements of all disks."""
        self._full = {path: message for path, message in self._full.items() if path in disks}
        for path, disk in disks.items():
            if disk.free_to_minimum_ratio >= RECOVERY_FACTOR:
                self._full.pop(path, None)
            elif disk.free_to_minimum_ratio < 1:
                # Keep the first message, because each change becomes a Raft log entry.
                self._full.setdefault(path, f"the disk of {path} is full: {disk}")

    @property
    def message(self) -> str:
        """A user-facing description of the full disks, or "" if there are none."""
        return "; ".join(self._full.values())


class DiskWatch:
    """Sets and clears the `DISK_FULL` node condition. The engine's disks are checked only if it is `local`."""

    def __init__(
        self,
        data_dir: Path,
        engine: Engine,
        conditions: NodeConditions,
        *,
        local: bool,
        interval_s: float = CHECK_INTERVAL_S,
    ) -> None:
        self._data_dir = data_dir
        self._engine = engine
        self._conditions = conditions
        self._look_s = interval_s
        self._engine_roots: tuple[Path, ...] = ()
        self._local = local
        self._full = FullDiskTracker()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Check the disks periodically until cancelled. Calls `task_status.started` after the first check."""
        while True:
            if self._local and not self._engine_roots and not self._conditions.has(ConditionKind.ENGINE_UNAVAILABLE):
                self._engine_roots = await self._find_engine_data_dirs()
            self._full.apply_measurements(self._measure_disks())
            if self._full.message:
                self._conditions.set(ConditionKind.DISK_FULL, self._full.message)
            else:
                self._conditions.clear(ConditionKind.DISK_FULL)
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            await trio.sleep(self._look_s)

    async def _find_engine_data_dirs(self) -> tuple[Path, ...]:
        """Return the engine's data and image directories, or () while the engine is unreachable."""
        try:
            info = await self._engine.info()
        except EngineError:
            return ()
        images = find_image_storage_directory(info)
        return () if images is None else (Path(info.data_root or images), images)

    def _measure_disks(self) -> dict[Path, DiskSpace]:
        disks: dict[Path, DiskSpace] = {}
        devices: set[int] = set()
        for path in (self._data_dir, *self._engine_roots):
            try:
                device = path.stat().st_dev
                if device not in devices:
                    disks[path] = measure_disk(path)
                    devices.add(device)
            except OSError as error:
                log.debug("disk_not_looked_at", path=str(path), reason=str(error))
        return disks
