"""Tests that backup and restore memory use is nearly independent of the volume size."""

import os
import sys
from pathlib import Path

import pytest
import trio

from scripts.bench.repository import measure, write_files
from tests.support.repositories import make_repository

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]
MEGABYTES = int(os.environ.get("HIVEMIND_BACKUP_MB", "2000"))
FILES_PER_MB = 50
STEP = """
import sys, trio
from pathlib import Path
from runtime.backups.repository.repository import Repository
from runtime.stores.location import DirectoryLocation
from tests.support.repositories import back_up

async def main(key, action):
    repository = Repository(DirectoryLocation(Path("repository").absolute()), bytes.fromhex(key), "first")
    if action == "backup":
        return await back_up(repository, "shop", {"data": Path("volume")})
    point = await repository.find_point("shop")
    await repository.restore_files(point, point.volumes[0], Path("copy"))

trio.run(main, *sys.argv[1:])
"""


def measure_peaks(home, megabytes):
    """Each step is a process of its own, without the rest of a daemon, whose memory would hide the growth."""
    (home / "copy").mkdir(parents=True)
    write_files(home / "volume", range(megabytes * FILES_PER_MB))
    key = trio.run(make_repository, home / "repository").key.hex()
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[4])}
    peaks = {
        step: measure([sys.executable, "-c", STEP, key, step], environment, home)[2] for step in ("backup", "restore")
    }
    assert sum(len(files) for _, _, files in os.walk(home / "copy")) == megabytes * FILES_PER_MB
    print(f"{megabytes} MB:", ", ".join(f"{step} {peak:.0f} MiB" for step, peak in peaks.items()))
    return peaks


def test_memory_grows_by_under_half_at_ten_times_the_data(tmp_path):
    small, large = measure_peaks(tmp_path / "small", MEGABYTES // 10), measure_peaks(tmp_path / "large", MEGABYTES)
    assert all(large[step] < 1.5 * small[step] for step in small), (small, large)
