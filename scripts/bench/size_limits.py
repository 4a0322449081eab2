"""Compares database-like writes and snapshots in a storage pool with a size limit and in one without.

    .venv/bin/python -m scripts.bench.size_limits [--rounds 5] [--snapshots 3]

A writer overwrites random 8 KiB pages of a 200 MiB file, each with `fdatasync`. Every 2 s it replaces a snapshot, as
replication does. The two pools take turns.
"""

import argparse
import os
import random
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from runtime.volumes.pool import btrfs, quotas
from scripts.bench.pool_layers import CONTENDERS, mount_layers
from scripts.bench.requirements import require_programs, require_root

_MIB, _FILE_MIB, _PAGE_BYTES = 1 << 20, 200, 8192
_LIMITS = {"without a limit": None, "with a limit": 1000 * _MIB}
_SNAPSHOT_INTERVAL_S = 2.0


def create_volume(pool: Path, limit_bytes: int | None) -> Path:
    volume = pool / "volume"
    btrfs.create_subvolume(volume)
    quotas.set_limit(volume, limit_bytes)
    (volume / "data").write_bytes(os.urandom(_FILE_MIB * _MIB))
    btrfs.snapshot(volume, pool / "snapshot", read_only=True)
    return volume


def measure(volume: Path, snapshots: int) -> tuple[float, float]:
    """Return the writes per second, and the median time of a snapshot in ms."""
    snapshot, writes, snapshots_ms = volume.with_name("snapshot"), 0, []
    os.sync()
    start_s = time.monotonic()
    with (volume / "data").open("r+b", buffering=0) as file:
        for _ in range(snapshots):
            end_s = time.monotonic() + _SNAPSHOT_INTERVAL_S
            while time.monotonic() < end_s:
                page = random.randrange(_FILE_MIB * _MIB // _PAGE_BYTES)
                os.pwrite(file.fileno(), os.urandom(_PAGE_BYTES), page * _PAGE_BYTES)
                os.fdatasync(file)
                writes += 1
            btrfs.delete_subvolume(snapshot)
            before_s = time.monotonic()
            btrfs.snapshot(volume, snapshot, read_only=True)
            snapshots_ms.append(1000 * (time.monotonic() - before_s))
    return writes / (time.monotonic() - start_s), median(snapshots_ms)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("rounds", 5), ("snapshots", 3)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    require_programs("mkfs.btrfs")
    require_root()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="hivemind-limits-", dir="/var/tmp")))
        volumes = [
            create_volume(mount_layers(stack, folder / str(number), CONTENDERS["a file on ext4"]), limit)
            for number, limit in enumerate(_LIMITS.values())
        ]
        rounds = [[measure(volume, options.snapshots) for volume in volumes] for _ in range(options.rounds)]
        btrfs.sync(volumes[1])
        usage = quotas.read_usage(volumes[1])
    for index, title in enumerate(("writes/s", "ms per snapshot")):
        pairs = [(free[index], limited[index]) for free, limited in rounds]
        figures = ", ".join(f"{median(each[side] for each in pairs):.0f} {name}" for side, name in enumerate(_LIMITS))
        ratios = [limited / free for free, limited in pairs]
        print(f"{title}: {figures}; ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    assert usage is not None
    print(f"the limit counts the file of {_FILE_MIB} MiB as {usage.used_bytes / _MIB:.0f} MiB")


if __name__ == "__main__":
    main()
