"""Opens this node's btrfs storage pool on first use, and grows it to keep free space available.

The pool's directory contains `root` and, if the disk is not btrfs, the image file `pool.img`, which is mounted at
`root`. Like the containers, the mount outlives the daemon. `root` contains:

    volumes/ENGINE_NAME/data   the subvolume of a volume
    mirrors/                   the replicas of other nodes' volumes
    tmp/                       emptied when a daemon opens the pool
"""

import errno
import os
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog
import trio

from consensus.atomic_files import sync_directory
from runtime import trees
from runtime.node import disks
from runtime.node.disks import DiskSpace
from runtime.supervision.problems import record_problem
from runtime.volumes.pool import balance, btrfs, image_file, location, quotas, support
from runtime.volumes.pool.growth import MIN_POOL_BYTES, GrowthPolicy
from runtime.volumes.pool.support import PoolSupport

log = structlog.get_logger()

CHECK_S = 1.0
RETRY_S = 5.0
"""Retry delay after a failure to open the pool. Until it has passed, `open` raises the same error."""
_MAINTENANCE_INTERVAL_S = 60.0
_MIB = 1 << 20
_FOLDERS = ("volumes", "mirrors", "tmp")
_READ_ONLY = "btrfs has made the pool read-only after an error: see `dmesg`, repair the disk, and restart the machine"


class PoolUnavailable(Exception):
    """The node's pool is currently unavailable. The message gives the reason."""


class StoragePool:
    """The storage pool in `directory`. Nothing is created before `open` is called.

    Args:
        docker_host: the address of the engine that must be able to access the pool; "" for the process engine.

    Attributes:
        root: the root directory of the pool's files.
        file: the image file that holds the pool; it does not exist if the disk is btrfs.
        changed: an event that is set, and then replaced, when the node's report about the pool may be outdated.
    """

    def __init__(self, directory: Path, *, growth: GrowthPolicy | None = None, docker_host: str = "") -> None:
        self.directory = directory.absolute()
        self.root = self.directory / location.ROOT
        self.file = self.directory / location.FILE
        self.changed = trio.Event()
        self.mounted_at_s = float("-inf")
        """When this daemon last mounted an existing pool, by trio's clock."""
        self._growth = growth or GrowthPolicy()
        self._docker_host = docker_host
        self._lock = trio.Lock()
        self._quota_lock = trio.Lock()
        self._distant_limits: dict[Path, int] = {}
        self._device: int | None = None
        self._failure = ""
        self._retry_at_s = float("-inf")
        self._needed = trio.Event()
        self._cramped = trio.Event()

    @property
    def is_open(self) -> bool:
        """Whether `open` has succeeded, and nobody has unmounted the pool since."""
        with suppress(OSError):
            return self._device is not None and (self.root / "volumes").stat().st_dev == self._device
        return False

    @property
    def exists(self) -> bool:
        """Whether the pool was ever created, so that it may hold data."""
        return location.pool_may_exist(self.directory)

    @property
    def has_failed(self) -> bool:
        """Whether the pool may hold data, but failed to mount or was read-only at the last check."""
        return bool(self._failure) and (self._device is not None or self.exists)

    def get_subvolume_path(self, engine_name: str) -> Path:
        """Return the path of a pooled volume's data, without accessing the disk."""
        return self.root / "volumes" / engine_name / "data"

    def examine(self) -> PoolSupport:
        """Return which kind of pool this node has or can have, or why it cannot have one."""
        found = support.detect_support(self.directory, self._docker_host)
        return found if found.problem or not self._failure else PoolSupport(problem=self._failure)

    async def open(self) -> None:
        """Create or mount the pool, unless it is open. Raises PoolUnavailable."""
        if self.is_open:
            return
        self._needed.set()
        async with self._lock:
            if not self.is_open and trio.current_time() >= self._retry_at_s:
                await self._try_to_open()
            if not self.is_open:
                raise PoolUnavailable(self._failure)

    async def ensure_free_space(self, size_bytes: int) -> None:
        """Grow the open pool so that `size_bytes` more fit. Raises OSError, with ENOSPC if they do not."""
        if size_bytes <= self.measure().free:
            await self._grow(size_bytes)
        if disks.measure_disk(self.root).free < size_bytes:
            raise OSError(errno.ENOSPC, self._explain_lack_of_space(size_bytes))

    def _explain_lack_of_space(self, size_bytes: int) -> str:
        is_capped = self.file.exists() and self._growth.is_limited_by_max_size(
            self.file.stat().st_size, disks.measure_disk(self.directory)
        )
        step = "raise that node's `pool_max_size`" if is_capped else f"free or enlarge the disk of {self.directory}"
        return (
            f"the storage pool needs {size_bytes >> 20} MiB, has {self.measure()}, and cannot grow:"
            f" {step}, or delete snapshots or kept copies there"
        )

    def measure(self) -> DiskSpace:
        """Return the open pool's total and free space, including how far its file can still grow. Raises OSError."""
        inside = disks.measure_disk(self.root)
        if not self.file.exists():
            return inside
        size = self.file.stat().st_size
        more = self._growth.find_max_size(size, disks.measure_disk(self.directory)) - size
        return DiskSpace(inside.total + more, inside.free + more)

    async def measure_available_bytes(self) -> int:
        """Return how many more bytes fit, without creating the pool. Raises OSError and PoolUnavailable."""
        if self.exists:
            await self.open()
            return self.measure().free
        nearest = next(path for path in (self.root, *self.root.parents) if path.exists())
        return self._growth.find_max_size(0, disks.measure_disk(nearest))

    async def set_subvolume_size_limit(self, subvolume: Path, limit_bytes: int | None) -> None:
        """Set a subvolume's size limit, or remove it if `limit_bytes` is None. Raises OSError.

        Quotas slow down every snapshot, so a limit is passed to the kernel only once the pool's file is nearly as large
        as the limit.
        """
        async with self._quota_lock:
            self._distant_limits.pop(subvolume, None)
            if (
                limit_bytes is not None
                and self.file.exists()
                and _is_limit_unreachable(limit_bytes, self.file.stat().st_size)
            ):
                self._distant_limits[subvolume], limit_bytes = limit_bytes, None
            await trio.to_thread.run_sync(quotas.set_limit, subvolume, limit_bytes)

    async def wait_until_exists_or_needed(self) -> None:
        """Wait until the pool exists or is needed."""
        if not self.exists:
            await self._needed.wait()

    def mark_changed(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    async def run(self) -> None:
        """Mount an existing pool, and grow it ahead of need. Without a pool, wait until one is needed."""
        await self.wait_until_exists_or_needed()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._quota_loop)
            nursery.start_soon(self._balance_loop)
            await self._maintain_free_space()

    async def _maintain_free_space(self) -> None:
        last_error, allocated, upkeep_at_s, hurry_until_s = "", 0, float("-inf"), float("-inf")
        while True:
            now_s = trio.current_time()
            if is_upkeep := now_s >= upkeep_at_s:
                upkeep_at_s = now_s + _MAINTENANCE_INTERVAL_S
            try:
                await self.open()
                self._record_failure(_READ_ONLY if os.statvfs(self.root).f_flag & os.ST_RDONLY else "")
                await self._grow(0, fill_holes=is_upkeep)
                # Writes to the page cache can use up the free space in less than a second.
                before, allocated = allocated, btrfs.count_allocated_chunk_bytes(self.root)
                if allocated > before:
                    hurry_until_s = trio.current_time() + 2 * CHECK_S
                last_error = ""
            except PoolUnavailable:
                await trio.sleep(RETRY_S)  # `open` has logged the reason, and `examine` reports it.
            except OSError as error:
                if str(error) != last_error:
                    log.warning("pool_not_grown", reason=str(error))
                last_error = str(error)
                record_problem("pool_not_grown", last_error)
            await trio.sleep(CHECK_S / 10 if trio.current_time() < hurry_until_s else CHECK_S)

    async def _balance_loop(self) -> None:
        while True:
            await self._cramped.wait()
            try:
                await balance.run_balance(self.root)
            except OSError as error:
                log.warning("pool_not_balanced", reason=str(error))
            else:
                log.info("pool_balanced")
            await trio.sleep(_MAINTENANCE_INTERVAL_S)
            self._cramped = trio.Event()

    async def _quota_loop(self) -> None:
        while True:
            await trio.sleep(_MAINTENANCE_INTERVAL_S)
            if self.is_open and not self._failure:
                # If the disk itself is btrfs, other programs may need the quotas.
                maintain = partial(quotas.maintain_quota_groups, self.root, may_disable=self.file.exists())
                try:
                    async with self._quota_lock:
                        await trio.to_thread.run_sync(maintain)
                except OSError as error:
                    log.warning("pool_quotas_not_maintained", reason=str(error))
                    record_problem("pool_quotas_not_maintained", str(error), again_s=_MAINTENANCE_INTERVAL_S)

    async def _try_to_open(self) -> None:
        failure = support.detect_support(self.directory, self._docker_host).problem
        # A database must start even if somebody has removed btrfs-progs.
        if not failure or self.exists:
            try:
                if self.exists and not os.path.isdir(self.root / "volumes"):  # noqa: ASYNC240
                    self.mounted_at_s = trio.current_time()
                self._device, failure = await trio.to_thread.run_sync(self._create_or_mount), ""
            except OSError as error:
                reason = error.strerror or str(error)
                failure = failure or (f"{error.filename}: {reason}" if error.filename else reason)
        if failure:
            self._retry_at_s = trio.current_time() + RETRY_S
        self._record_failure(failure)

    def _record_failure(self, failure: str) -> None:
        if failure != self._failure:
            if failure:
                log.warning("pool_unavailable", reason=failure)
            self._failure = failure
            self.mark_changed()

    def _create_or_mount(self) -> int:
        """Create or mount the pool, and return the device ID of its directories."""
        # Tasks of the process engine reach their volumes by this path, perhaps as another user.
        self.directory.mkdir(mode=0o700 if self._docker_host else 0o711, parents=True, exist_ok=True)
        self.root.mkdir(exist_ok=True)
        if not self.file.exists() and support.needs_image_file(self.root):
            self._create_image_file()
        if self.file.exists() and not os.path.ismount(self.root):
            image_file.mount(self.file, self.root)
        # A full or read-only pool must open, so that its files can be deleted or saved.
        if self._device is None and (self.root / "tmp").exists():
            try:
                for left_over in list((self.root / "tmp").iterdir()):
                    remove_tree(left_over)
            except OSError as error:
                log.warning("pool_not_tidied", reason=str(error))
        for name in _FOLDERS:
            (self.root / name).mkdir(exist_ok=True)
        return (self.root / "volumes").stat().st_dev

    def _create_image_file(self) -> None:
        if any(self.root.iterdir()):
            # This happens after a pool is copied from a btrfs disk. Mounting a new pool would hide these files.
            raise OSError(errno.ENOTEMPTY, f"has files, but is not btrfs, and has no {location.FILE}", str(self.root))
        size = self._growth.choose_size(0, disks.measure_disk(self.directory), free_bytes=0)
        if size < MIN_POOL_BYTES:
            raise OSError(errno.ENOSPC, "the disk has too little free space for a pool", str(self.directory))
        image_file.create(self.file, size)
        sync_directory(self.directory.parent)
        log.info("pool_created", file=str(self.file), size_bytes=size)

    def _apply_deferred_limits(self, pool_bytes: int) -> None:
        """Apply the deferred size limits that a pool of `pool_bytes` could reach. Failures are only logged."""
        for subvolume, limit_bytes in list(self._distant_limits.items()):
            if not _is_limit_unreachable(limit_bytes, pool_bytes):
                del self._distant_limits[subvolume]
                try:
                    if subvolume.exists():
                        quotas.set_limit(subvolume, limit_bytes)
                except OSError as error:
                    log.warning("volume_not_limited", path=str(subvolume), reason=str(error))

    async def _grow(self, extra_bytes: int, *, fill_holes: bool = False) -> None:
        async with self._lock:
            if not self.file.exists() or not self.is_open:
                return
            # The file system is smaller than its file if a resize was interrupted.
            inside, size = disks.measure_disk(self.root), self.file.stat().st_size
            # Count only unallocated space: statvfs lags by a transaction, and metadata needs its own chunks.
            free = size - btrfs.count_allocated_chunk_bytes(self.root)
            wanted = self._growth.choose_size(
                size, disks.measure_disk(self.directory), free_bytes=free, extra_bytes=extra_bytes
            )
            if wanted >= inside.total + _MIB or (fill_holes and image_file.has_holes(self.file)):
                async with self._quota_lock:
                    await trio.to_thread.run_sync(self._apply_deferred_limits, wanted)
                    await trio.to_thread.run_sync(image_file.grow, self.file, self.root, wanted)
            if wanted > size:
                log.info("pool_grown", size_bytes=wanted)
            elif balance.is_balance_due(size, unallocated_bytes=free, free_bytes=inside.free):
                self._cramped.set()


def _is_limit_unreachable(limit_bytes: int, pool_bytes: int) -> bool:
    """Return whether a volume that filled the whole pool would stay below its size limit and alert threshold."""
    return pool_bytes <= 0.8 * limit_bytes


def remove_tree(path: Path) -> None:
    """Delete a file, directory or subvolume, including nested subvolumes. Blocks, and raises OSError."""
    if btrfs.is_subvolume(path):
        btrfs.delete_subvolume(path)
        return
    if path.is_dir() and not path.is_symlink():
        for subvolume in list(btrfs.find_subvolumes(path)):
            btrfs.delete_subvolume(subvolume)
    trees.remove_tree(path)
