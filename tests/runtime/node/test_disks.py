"""Tests the thresholds and messages for full and recovered disks."""

from pathlib import Path

import pytest

from runtime.node.disks import DiskSpace, FullDiskTracker

GIB = 1 << 30
DATA, ENGINE = Path("/data"), Path("/var/lib/docker")


@pytest.mark.parametrize(
    ("disk", "full"),
    [
        (DiskSpace(20 * GIB, 2 * GIB), False),
        (DiskSpace(20 * GIB, GIB - 1), True),
        # At least 5 % of a small disk must be free, and 5 GiB of a large one.
        (DiskSpace(GIB, GIB // 10), False),
        (DiskSpace(GIB, GIB // 25), True),
        (DiskSpace(4096 * GIB, 5 * GIB), False),
        (DiskSpace(4096 * GIB, 4 * GIB), True),
        (DiskSpace(20 * GIB, 10 * GIB, files=1_000_000, free_files=900), True),
        (DiskSpace(20 * GIB, 10 * GIB, files=1_000_000, free_files=90_000), False),
        (DiskSpace(0, 0), True),
    ],
)
def test_a_disk_is_full_at_the_thresholds(disk: DiskSpace, full: bool) -> None:
    disks = FullDiskTracker()
    disks.apply_measurements({DATA: disk})
    assert bool(disks.message) is full


def test_a_full_disk_recovers_with_hysteresis_and_keeps_its_message() -> None:
    disks = FullDiskTracker()
    disks.apply_measurements({DATA: DiskSpace(100 * GIB, GIB // 2), ENGINE: DiskSpace(100 * GIB, 50 * GIB)})
    message = "the disk of /data is full: 512 of 102400 MiB free"
    assert disks.message == message
    disks.apply_measurements({DATA: DiskSpace(100 * GIB, 6 * GIB), ENGINE: DiskSpace(100 * GIB, 0)})
    assert disks.message == f"{message}; the disk of /var/lib/docker is full: 0 of 102400 MiB free"
    disks.apply_measurements({DATA: DiskSpace(100 * GIB, 8 * GIB), ENGINE: DiskSpace(100 * GIB, 8 * GIB)})
    assert disks.message == ""
    disks.apply_measurements({DATA: DiskSpace(100 * GIB, 6 * GIB)})
    assert disks.message == ""


def test_a_disk_without_free_inodes_is_full() -> None:
    disks = FullDiskTracker()
    disks.apply_measurements({DATA: DiskSpace(20 * GIB, 10 * GIB, files=1_000_000, free_files=0)})
    assert disks.message == "the disk of /data is full: 0 of 1000000 inodes free"
