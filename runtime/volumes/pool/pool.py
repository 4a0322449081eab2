"""Opens this node's storage pool at its first use, and keeps free space in it.

The pool's directory has `root`, and on a disk that is not btrfs also `pool.img`, which is mounted at `root`. The mount
outlives the daemon, as the containers do. In `root` are:

    volumes/ENGINE_NAME/data   the subvolume of a volume
    mirrors/                   the copies of other nodes' volumes
    tmp/                       emptied when a daemon opens the pool
"""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

import structlog
import trio

from consensus.durable import sync_directory
from runtime.volumes.pool import btrfs, image
from runtime.volumes.pool.growth import SMALLEST_BYTES, Growth

log = structlog.get_logger()

CHECK_S = 1.0
_FOLDERS = ("volumes", "mirrors", "tmp")


class PoolUnavailable(Exception):
    """This node has no pool now. The message says why."""


class StoragePool:
    """The pool in `directory`. Nothing is created before `open`.

    Attributes:
        root: the top of the pool's files.
        file: the file that holds the pool; it does not exist on a disk with btrfs.
    """

    def __init__(self, directory: Path, *, growth: Growth | None = None) -> None:
        self.directory = directory.absolute()
        self.root = self.directory / "root"
        self.file = self.directory / "pool.img"
        self._growth = growth or Growth()
        self._lock = trio.Lock()
        self._opened = trio.Event()

    @property
    def is_open(self) -> bool:
        """Whether `open` has succeeded."""
        return self._opened.is_set()

    @property
    def exists(self) -> bool:
        """Whether the pool was ever created, so that it may hold data."""
        return self.file.exists() or (self.root / "volumes").exists()

    async def open(self) -> None:
        """Create or mount the pool, unless it is open. Raises PoolUnavailable."""
        if self.is_open:
            return
        async with self._lock:
            if not self._opened.is_set():
                try:
                    await trio.to_thread.run_sync(self._open)
                except OSError as error:
                    raise PoolUnavailable(f"the storage pool cannot be opened: {error}") from error
                self._opened.set()

    async def make_room(self, size_bytes: int) -> None:
        """Grow the open pool so that `size_bytes` more fit. Raises OSError, with ENOSPC if they do not."""
        await self._grow(size_bytes)
        if (free := shutil.disk_usage(self.root).free) < size_bytes:
            raise OSError(errno.ENOSPC, f"the storage pool has room for {free} of {size_bytes} bytes, and cannot grow")

    async def run(self) -> None:
        """Grow the pool ahead of need, from the time when it is opened."""
        await self._opened.wait()
        while True:
            await self._grow(0)
            await trio.sleep(CHECK_S)

    def _open(self) -> None:
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.root.mkdir(exist_ok=True)
        if not self.file.exists() and not btrfs.is_btrfs(self.root):
            free = shutil.disk_usage(self.directory).free
            size = self._growth.choose_size(size_bytes=0, free_bytes=0, disk_free_bytes=free)
            if size < SMALLEST_BYTES:
                raise OSError(errno.ENOSPC, "the disk has too little free space", str(self.directory))
            image.create(self.file, size)
            sync_directory(self.directory.parent)
            log.info("pool_created", file=str(self.file), size_bytes=size)
        if self.file.exists() and not os.path.ismount(self.root):
            image.mount(self.file, self.root)
        if (self.root / "tmp").exists():
            remove_tree(self.root / "tmp")
        for name in _FOLDERS:
            (self.root / name).mkdir(exist_ok=True)

    async def _grow(self, extra_bytes: int) -> None:
        async with self._lock:
            if not self.file.exists():
                return
            size = self.file.stat().st_size
            wanted = self._growth.choose_size(
                size_bytes=size,
                free_bytes=shutil.disk_usage(self.root).free,
                disk_free_bytes=shutil.disk_usage(self.directory).free,
                extra_bytes=extra_bytes,
            )
            if wanted > size:
                await trio.to_thread.run_sync(image.grow, self.file, self.root, wanted)
                log.info("pool_grown", size_bytes=wanted)


def remove_tree(directory: Path) -> None:
    """Delete a directory or subvolume of the pool with all subvolumes in it. It blocks, and raises OSError."""
    if btrfs.is_subvolume(directory):
        btrfs.delete_subvolume(directory)
        return
    for subvolume in list(btrfs.find_subvolumes(directory)):
        btrfs.delete_subvolume(subvolume)
    shutil.rmtree(directory)
