"""Runs `btrfs scrub` to verify all checksums in the storage pool, and reads the pool's error counters.

Sources: btrfs-scrub(8), btrfs-device(8).
"""

import errno
import os
import signal
import struct
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from uuid import UUID

import trio

from runtime import oom_scores
from runtime.volumes.pool import btrfs

BYTES_PER_SECOND = 32 << 20
"""The scrub's speed limit. It is needed because the idle I/O class has no effect on loop devices or most disks."""
_FS_INFO, _GET_DEV_STATS = 31, 52
_FS_INFO_ARGS = struct.Struct("=Q8x16s992x")
_COUNTERS = 5
_DEV_STATS_ARGS = struct.Struct(f"=3Q{_COUNTERS}Q968x")
_UNCORRECTABLE = 3
_CANCEL_S = 5.0


def count_device_errors(root: Path) -> int:
    """Return the I/O and checksum errors of all devices since their counters were reset. Raises OSError."""
    total = 0
    for device in range(1, _read_filesystem_info(root)[0] + 1):
        arguments = _DEV_STATS_ARGS.pack(device, _COUNTERS, 0, *[0] * _COUNTERS)
        try:
            total += sum(
                _DEV_STATS_ARGS.unpack(btrfs.call(root, btrfs.READ | btrfs.WRITE, _GET_DEV_STATS, arguments))[3:]
            )
        except OSError as error:
            if error.errno != errno.ENODEV:  # A removed device leaves a gap in the numbers.
                raise
    return total


async def scrub(root: Path) -> bool:
    """Read all data and metadata at low priority, and return whether they are intact. Raises OSError."""
    with _limit_speed(root):
        done = await trio.run_process(
            oom_scores.unprotected(["btrfs", "scrub", "start", "-B", "-c", "3", str(root)]),
            capture_stdout=True,
            stderr=subprocess.STDOUT,
            env={"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin", "LC_ALL": "C"},
            check=False,
            deliver_cancel=_cancel_scrub,
        )
    if done.returncode not in (0, _UNCORRECTABLE):
        raise OSError(" ".join(done.stdout.decode(errors="replace").split())[:400])
    return not done.returncode


async def _cancel_scrub(process: trio.Process) -> None:
    """Cancel the scrub with SIGINT. After any other signal, the kernel would continue it."""
    process.send_signal(signal.SIGINT)
    await trio.sleep(_CANCEL_S)
    process.kill()


@contextmanager
def _limit_speed(root: Path) -> Iterator[None]:
    """Limit the scrub's speed during the block, unless an admin has set a different limit.

    This is best effort: Linux before 5.14 has no such limit, and a container's /sys may be read-only.
    """
    with ExitStack() as stack:
        for limit in Path("/sys/fs/btrfs", _read_filesystem_info(root)[1], "devinfo").glob("*/scrub_speed_max"):
            with suppress(OSError):
                if int(limit.read_text()) in (0, BYTES_PER_SECOND):
                    limit.write_text(str(BYTES_PER_SECOND))
                    stack.callback(_remove_speed_limit, limit)
        yield


def _remove_speed_limit(limit: Path) -> None:
    with suppress(OSError):  # The pool was unmounted.
        limit.write_text("0")


def _read_filesystem_info(root: Path) -> tuple[int, str]:
    """Return the file system's highest device ID and its UUID."""
    last_device, uuid = _FS_INFO_ARGS.unpack(btrfs.call(root, btrfs.READ, _FS_INFO, bytes(_FS_INFO_ARGS.size)))
    return last_device, str(UUID(bytes=uuid))
