"""Tests the location and size of a node's storage pool, and the reasons why it may be unavailable."""

import os
import shutil
import subprocess
import sys

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from hivemind.machine import doctor_findings
from runtime.node.disks import DiskSpace
from runtime.volumes.pool import btrfs, image_file, location, support
from runtime.volumes.pool import pool as pool_module
from runtime.volumes.pool.growth import GrowthPolicy
from runtime.volumes.pool.pool import PoolUnavailable, StoragePool
from tests.support.pools import MIB, SMALL, unmount_pool
from tests.support.small_disk import small_disk

sizes = st.integers(0, 1 << 26).map(lambda mib: mib * MIB)


@given(sizes, sizes, sizes, sizes, sizes, st.none() | sizes)
def test_growth_frees_space_but_never_shrinks_the_file_or_fills_the_disk(size, free, disk_free, used, extra, most):
    growth, free, disk = GrowthPolicy(max_bytes=most), min(free, size), DiskSpace(size + disk_free + used, disk_free)
    chosen = growth.choose_size(size, disk, free_bytes=free, extra_bytes=extra)
    assert chosen >= size
    if chosen > size:
        assert DiskSpace(disk.total, disk_free - (chosen - size)).free_to_minimum_ratio >= 1
        assert most is None or chosen <= most
    assert free + chosen - size >= extra + growth.headroom_bytes or chosen == growth.find_max_size(size, disk)


def test_changing_the_pool_setting_never_abandons_an_existing_pool(tmp_path):
    data, first, second = (tmp_path / name for name in ("data", "first", "second"))
    directory = location.get_pool_directory(data)
    for folder in (directory / "root", first, second):
        folder.mkdir(parents=True)
    with pytest.raises(location.PoolElsewhere, match="expected an existing directory"):
        location.link_pool_directory(data, tmp_path / "typo")
    location.link_pool_directory(data, first)
    (directory / "pool.img").write_text("data")

    for setting in (None, first):
        location.link_pool_directory(data, setting)
    with pytest.raises(location.PoolElsewhere, match="move it to"):
        location.link_pool_directory(data, second)
    aside = (first / "hivemind-pool").rename(tmp_path / "not mounted")
    location.link_pool_directory(data, first)
    assert location.is_broken_link(directory)
    with pytest.raises(location.PoolElsewhere, match="move it to"):
        location.link_pool_directory(data, second)

    aside.rename(second / "hivemind-pool")
    location.link_pool_directory(data, second)
    assert (directory / "pool.img").read_text() == "data"


async def test_on_btrfs_the_pool_is_a_directory(btrfs_pool):
    pool = StoragePool((await btrfs_pool()).root / "data/pool")
    assert (pool.examine().kind, pool.exists) == ("path", False)
    await pool.open()
    await pool.ensure_free_space(MIB)
    btrfs.create_subvolume(pool.root / "volumes/data")
    assert (pool.exists, pool.file.exists()) == (True, False)


async def test_a_mounted_pool_grows_fills_holes_and_is_remounted_after_an_unmount(btrfs_pool, monkeypatch):
    monkeypatch.setattr(pool_module, "CHECK_S", 0.02)
    earlier = await btrfs_pool()
    unmount_pool(earlier.directory)
    await trio.run_process(["fallocate", "--dig-holes", earlier.file])
    os.truncate(earlier.file, earlier.file.stat().st_size + 32 * MIB)
    assert image_file.has_holes(earlier.file)
    pool = StoragePool(earlier.directory, growth=SMALL)

    async def wait_for(condition):
        while not condition():  # noqa: ASYNC110 - the kernel announces none of these
            await trio.sleep(0.02)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(pool.run)
        await wait_for(lambda: pool.is_open and shutil.disk_usage(pool.root).total == pool.file.stat().st_size)
        assert not image_file.has_holes(pool.file)
        for number in range(10):
            await wait_for(
                lambda: shutil.disk_usage(pool.root).total - btrfs.count_allocated_chunk_bytes(pool.root) >= 64 * MIB
            )
            with (pool.root / f"volumes/{number}").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, 48 * MIB)
        await trio.run_process(["umount", "-l", pool.root])
        await wait_for(lambda: pool.is_open)
        assert len(os.listdir(pool.root / "volumes")) == 10
        nursery.cancel_scope.cancel()


async def test_no_pool_is_created_on_a_small_disk_over_files_or_for_a_missing_disk(btrfs_pool, tmp_path):
    small, hiding, detached = (
        btrfs_pool.closed(GrowthPolicy(reserve_bytes=1 << 60)),
        btrfs_pool.closed(),
        btrfs_pool.closed(),
    )
    (hiding.root / "volumes").mkdir(parents=True)
    detached.directory.symlink_to(tmp_path / "disk")
    cases = [(small, "too little free space"), (hiding, "has files")] if not btrfs.is_btrfs(tmp_path) else []
    for pool, problem in (*cases, (detached, "mount its disk")):
        with pytest.raises(PoolUnavailable, match=problem):
            await pool.open()
        assert problem in pool.examine().problem
        assert not pool.file.exists()


async def test_the_pool_becomes_available_once_the_blocker_is_removed(btrfs_pool, monkeypatch):
    pool = btrfs_pool.closed()
    with monkeypatch.context() as patch:
        patch.setenv("PATH", "/nowhere")
        with pytest.raises(PoolUnavailable, match="btrfs-progs is not installed"):
            await pool.open()
    monkeypatch.setattr(trio, "current_time", lambda: float("inf"))
    await pool.open()
    assert not pool.examine().problem


async def test_an_existing_pool_opens_without_btrfs_progs(btrfs_pool, monkeypatch):
    earlier = await btrfs_pool()
    unmount_pool(earlier.directory)
    monkeypatch.setattr(image_file, "MKFS", "removed")
    pool = StoragePool(earlier.directory, growth=SMALL)
    await pool.open()
    assert pool.is_open
    assert "btrfs-progs is not installed" in pool.examine().problem


ENGINE = """
import os, socket, sys
listener = socket.socket(socket.AF_UNIX)
listener.bind("engine.sock")
os.setuid(int(sys.argv[1]))
listener.listen()
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.btrfs
@pytest.mark.parametrize(
    ("start", "uid", "problem"),
    [
        ("", 0, ""),
        ("unshare --mount --propagation slave", 0, ""),
        ("unshare --mount --propagation private", 0, "does not see the daemon's mounts"),
        ("", 1000, "rootless"),
    ],
)
def test_the_pool_requires_an_engine_that_sees_its_mounts(start, uid, problem, tmp_path, monkeypatch):
    disk = tmp_path / "a disk"
    monkeypatch.chdir(tmp_path)
    with small_disk(disk, MIB):
        subprocess.run(["mount", "--make-shared", disk], check=True)
        command = [*start.split(), sys.executable, "-S", "-c", ENGINE, str(uid)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as engine:
            engine.stdout.readline()
            found = support.detect_support(disk / "data/pool", "unix://engine.sock")
    assert problem in found.problem
    assert found.kind == ("" if problem else "file")


def test_doctor_warns_of_a_remote_engine_and_fails_once_the_pool_has_data(tmp_path):
    found = support.detect_support(tmp_path, "tcp://127.0.0.1:2375")
    note, problem = (
        doctor_findings.evaluate_storage_pool("/data/pool", found, has_data=has_data) for has_data in (False, True)
    )
    assert (note.level, problem.level) == ("note", "problem")
    assert "reached over the network" in note.text


async def test_a_separately_mounted_btrfs_folder_gets_a_pool_file(btrfs_pool, tmp_path):
    """`btrfs receive` refuses increments there."""
    folder, mounted = (await btrfs_pool()).root / "volumes", tmp_path / "mounted"
    mounted.mkdir()
    await trio.run_process(["mount", "--bind", folder, mounted])
    try:
        assert [StoragePool(each / "pool").examine().kind for each in (folder, mounted)] == ["path", "file"]
    finally:
        with trio.CancelScope(shield=True):
            await trio.run_process(["umount", mounted])


@pytest.mark.soak
async def test_a_pool_that_was_full_can_store_small_files(btrfs_pool, monkeypatch):
    monkeypatch.setattr(pool_module, "CHECK_S", 0.1)
    monkeypatch.setattr(pool_module, "_MAINTENANCE_INTERVAL_S", 0.1)
    pool = await btrfs_pool(GrowthPolicy(headroom_bytes=768 * MIB, reserve_bytes=64 * MIB, max_bytes=768 * MIB))
    files = []
    with pytest.raises(OSError, match="No space"):  # noqa: PT012
        while True:
            files.append(pool.root / f"volumes/{len(files)}")
            files[-1].write_bytes(bytes(MIB))
    os.sync()
    for file in set(files) - set(files[::4]):
        file.unlink(missing_ok=True)
    os.sync()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pool.run)
        with trio.fail_after(120):
            while shutil.disk_usage(pool.root).total - btrfs.count_allocated_chunk_bytes(pool.root) < 96 * MIB:  # noqa: ASYNC110
                await trio.sleep(0.1)
        for number in range(60_000):
            (pool.root / f"volumes/small-{number}").write_bytes(bytes(1500))
            if number % 100 == 0:
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
