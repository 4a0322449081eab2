"""Real, small storage pools. They need root, btrfs and loop devices, so mark the test `btrfs`."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from runtime.volumes.pool import btrfs, image_file, loop_device
from runtime.volumes.pool.growth import GrowthPolicy
from runtime.volumes.pool.pool import StoragePool
from tests.support.reaper import reap_after_exit
from tests.support.waiting import wait_until

MIB = 1 << 20
SMALL = GrowthPolicy(headroom_bytes=64 * MIB, reserve_bytes=64 * MIB, max_bytes=1024 * MIB)
"""A pool that starts with 256 MiB."""


def why_no_btrfs() -> str | None:
    """Why tests marked `btrfs` cannot run here; None if they can."""
    if os.geteuid() != 0 or not loop_device.CONTROL.exists():
        return "storage pools need root and loop devices"
    if shutil.which(image_file.MKFS) is None:
        return "btrfs-progs is not installed (scripts/test --full installs it where it can)"
    has_module = shutil.which("modprobe") and subprocess.run(["modprobe", "-qn", "btrfs"]).returncode == 0
    if "btrfs" not in Path("/proc/filesystems").read_text() and not has_module:
        return "the kernel has no btrfs"
    return None


@contextmanager
def small_pool(directory: Path, growth: GrowthPolicy = SMALL) -> Iterator[StoragePool]:
    """Yield a pool that is not open yet. At the end, it is unmounted and its file is deleted."""
    pool = StoragePool(directory, growth=growth)
    release = reap_after_exit(["umount", "-l", str(pool.root)])
    try:
        yield pool
    finally:
        remove_pool(directory)
        release()


def remove_pool(directory: Path) -> None:
    """Unmount the pool in `directory`, if it has one, and delete its file."""
    pool = StoragePool(directory)
    if os.path.ismount(pool.root):
        subprocess.run(["umount", "-l", pool.root], check=True)
    pool.file.unlink(missing_ok=True)


def remove_pools(folder: Path) -> None:
    """Remove the pools of the data directories in `folder`. Their mounts outlive the daemons."""
    for file in (*folder.glob("*/pool/pool.img"), *folder.glob("*/*/pool/pool.img")):
        remove_pool(file.parent)


class PoolMaker:
    """The fixture `btrfs_pool`: `await btrfs_pool()` is a new open pool, and `btrfs_pool.closed()` an unopened one."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder = folder
        self._stack = stack
        self._count = 0

    async def __call__(self, growth: GrowthPolicy = SMALL) -> StoragePool:
        pool = self.closed(growth)
        await pool.open()
        return pool

    def closed(self, growth: GrowthPolicy = SMALL) -> StoragePool:
        self._count += 1
        return self._stack.enter_context(small_pool(self._folder / f"pool-{self._count}", growth))


def unmount_pool(directory: Path) -> None:
    """Unmount the pool in `directory` with all of its writes, so that its file can be copied or replaced."""
    pool = StoragePool(directory)
    subprocess.run(["umount", pool.root], check=True)
    # Each mount namespace that another test has created meanwhile has a copy of the mount, which keeps the file system
    # and its cache alive. Removing the mount point detaches those copies.
    pool.root.rmdir()
    pool.root.mkdir()
    wait_until(lambda: loop_device.find_device(pool.file) is None, 60, f"the release of {pool.file}")


def damage_block(pool: StoragePool, *contents: bytes) -> None:
    """Change a byte wherever the pool's file has one of `contents`, as a failing disk would."""
    btrfs.sync(pool.root)
    with pool.file.open("r+b", buffering=0) as file:
        # Pages that were read ahead would no longer count as holes.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        places: list[int] = []
        with suppress(OSError):  # Only a hole follows.
            while True:
                start = os.lseek(file.fileno(), file.tell(), os.SEEK_DATA)
                data = os.pread(file.fileno(), os.lseek(file.fileno(), start, os.SEEK_HOLE) - start, start)
                places += (start + found.start() for each in contents for found in re.finditer(re.escape(each), data))
        assert len(places) >= len(contents)
        for place in places:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, place)[0] ^ 0xFF]), place)
        os.fsync(file.fileno())
