"""Creates, mounts and grows the image file that holds the storage pool when the disk is not btrfs.

The file is always fully allocated: if a full disk rejected a write to a hole, btrfs would make the whole pool
read-only. All functions block and raise OSError.
"""

import ctypes
import errno
import mmap
import os
import subprocess
from contextlib import suppress
from pathlib import Path

from consensus.atomic_files import open_private_replacement
from runtime.volumes.pool import btrfs, loop_device

MOUNT_OPTIONS = "noatime,nodiscard"
MKFS = "mkfs.btrfs"
_BLOCK_BYTES = 4096
_SECTOR_SIZES = Path("/sys/fs/btrfs/features/supported_sectorsizes")

_libc = ctypes.CDLL(None, use_errno=True)


def create(file: Path, size_bytes: int) -> None:
    """Create `file` with an empty btrfs file system. A crash leaves no partial file under that name."""
    with open_private_replacement(file) as new:
        _preallocate_file(new.fileno(), size_bytes, file)
        options = _choose_block_sizes()
        # A second copy of the metadata in the same file would double the cost of each fsync.
        _run_command(
            MKFS, "--quiet", "--nodiscard", "--metadata", "single", *options, "--label", "hivemind-pool", new.name
        )


def _choose_block_sizes() -> tuple[str, ...]:
    """Return the mkfs options for 4 KiB sectors and nodes, or none if the kernel cannot mount those.

    A commit rewrites a path in each btrfs tree, and a replication round has five commits, so 4 KiB nodes write far less
    than the default of 16 KiB. Also, a replica with larger sectors than its writer would reject the writer's reflinks.
    """
    if mmap.PAGESIZE != _BLOCK_BYTES:
        # Only a loaded module lists its sizes. If it cannot be loaded, the mount reports that.
        with suppress(OSError):
            _run_command("modprobe", "btrfs")
        if not _SECTOR_SIZES.exists() or str(_BLOCK_BYTES) not in _SECTOR_SIZES.read_text().split():
            return ()
    return "--sectorsize", str(_BLOCK_BYTES), "--nodesize", str(_BLOCK_BYTES)


def mount(file: Path, target: Path) -> None:
    """Mount `file` at the directory `target`."""
    with loop_device.attach(file) as device:
        _run_command("mount", "-t", "btrfs", "-o", MOUNT_OPTIONS, str(device), str(target))


def grow(file: Path, target: Path, size_bytes: int) -> None:
    """Grow the file, which is mounted at `target`, to at least `size_bytes`, and fill its holes.

    This also completes a resize that a crash interrupted.
    """
    descriptor = os.open(file, os.O_RDWR)
    try:
        _preallocate_file(descriptor, max(size_bytes, os.fstat(descriptor).st_size), file)
        # After a power failure, btrfs rejects a device that is smaller than its recorded size.
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    loop_device.refresh_capacity(file)
    btrfs.resize_to_device(target)


def has_holes(file: Path) -> bool:
    """Return whether part of the file is unallocated on disk, as after a copy with `cp --sparse`."""
    found = file.stat()
    return found.st_blocks * 512 < found.st_size


def _preallocate_file(descriptor: int, size_bytes: int, file: Path) -> None:
    # Avoid os.posix_fallocate: without file system support it writes zeros, which would race with the pool's writes.
    allocate = getattr(_libc, "fallocate64", None) or _libc.fallocate
    if allocate(descriptor, 0, ctypes.c_int64(0), ctypes.c_int64(size_bytes)):
        number = ctypes.get_errno()
        unsupported = "its file system cannot reserve space for a file"
        raise OSError(number, unsupported if number == errno.EOPNOTSUPP else os.strerror(number), str(file))


def _run_command(*command: str) -> None:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(errno.EIO, f"{command[0]} failed: {' '.join(done.stderr.split())}")
