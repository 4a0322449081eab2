"""Runs `btrfs balance` on the storage pool, to release unused space in data chunks for metadata.

In a pool that has ever been full, all space is allocated to data chunks. Writes of small files then fail although most
of the pool is free, and by that point a balance fails too. Source: btrfs-balance(8), "ENOSPC".
"""

import os
import subprocess
from pathlib import Path

import trio

from runtime import oom_scores

_GIB = 1 << 30


def is_balance_due(size_bytes: int, *, unallocated_bytes: int, free_bytes: int) -> bool:
    """Return whether a pool that cannot grow has little unallocated space, but much free space inside chunks."""
    little = min(size_bytes // 8, _GIB)
    return unallocated_bytes < little and free_bytes - unallocated_bytes >= 2 * little


async def run_balance(root: Path) -> None:
    """Move the data out of some chunks that are at most half full. Raises OSError."""
    done = await trio.run_process(
        oom_scores.unprotected(["btrfs", "balance", "start", "-dusage=50,limit=8", str(root)]),
        capture_stdout=True,
        stderr=subprocess.STDOUT,
        env={"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin", "LC_ALL": "C"},
        check=False,
    )
    if done.returncode:
        raise OSError(" ".join(done.stdout.decode(errors="replace").split()))
