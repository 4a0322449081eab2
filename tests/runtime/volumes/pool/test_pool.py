"""Tests mounting and growing the storage pool on a real loop device."""

import errno
import os
import shutil
import subprocess
from types import SimpleNamespace

import pytest
import trio

from runtime.node import disks
from runtime.node.disks import DiskSpace
from runtime.volumes.pool import btrfs, image_file, loop_device
from runtime.volumes.pool.pool import StoragePool
from tests.support.pools import MIB, SMALL, unmount_pool


async def test_a_pool_is_mounted_again_with_its_data_and_without_its_temporary_files(btrfs_pool):
    pool = await btrfs_pool()
    (pool.root / "volumes/file").write_text("data")
    btrfs.create_subvolume(pool.root / "tmp/half")
    # Other tests create mount namespaces at any time. Their copy of the mount must not keep the file system alive.
    argv = ["unshare", "--mount", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:  # noqa: ASYNC220
        other.stdout.readline()
        unmount_pool(pool.directory)
        assert loop_device.find_device(pool.file) is None

    await StoragePool(pool.directory, growth=SMALL).open()

    assert (pool.root / "volumes/file").read_text() == "data"
    assert os.listdir(pool.root / "tmp") == []


async def test_a_file_that_is_still_mounted_elsewhere_gets_no_second_device(btrfs_pool, tmp_path):
    """A container keeps the file system alive after the pool's own mount is gone."""
    pool = await btrfs_pool()
    device = loop_device.find_device(pool.file)
    with (pool.root / "volumes/file").open("w") as held:
        await trio.run_process(["umount", "-l", pool.root])
        await StoragePool(pool.directory, growth=SMALL).open()
        held.write("still one file system")
    assert (pool.root / "volumes/file").read_text() == "still one file system"
    listed = await trio.run_process(["losetup", "-nO", "NAME", "-j", pool.file], capture_stdout=True)
    assert listed.stdout.decode().split() == [str(device)]


async def test_a_pool_grows_up_to_its_limit_and_trimming_leaves_no_holes(btrfs_pool):
    pool = await btrfs_pool()
    assert shutil.disk_usage(pool.root).free < 400 * MIB
    await pool.ensure_free_space(400 * MIB)
    assert shutil.disk_usage(pool.root).free > 400 * MIB
    await trio.run_process(["fstrim", pool.root], check=False, capture_stderr=True)
    assert not image_file.has_holes(pool.file)

    with pytest.raises(OSError, match="cannot grow") as raised:
        await pool.ensure_free_space(2000 * MIB)
    assert raised.value.errno == errno.ENOSPC
    assert pool.file.stat().st_size <= SMALL.max_bytes


async def test_the_error_for_a_full_disk_names_the_disk(btrfs_pool, monkeypatch):
    pool, measure = await btrfs_pool(), disks.measure_disk
    monkeypatch.setattr(
        disks, "measure_disk", lambda path: DiskSpace(1 << 40, 0) if path == pool.directory else measure(path)
    )
    with pytest.raises(OSError, match=f"cannot grow: free or enlarge the disk of {pool.directory}, or delete"):
        await pool.ensure_free_space(400 * MIB)


@pytest.mark.parametrize(("listed", "is_small"), [("4096 65536\n", True), ("65536\n", False), (None, False)])
def test_block_size_is_4_kib_on_large_page_kernels_that_support_it(tmp_path, monkeypatch, listed, is_small):
    monkeypatch.setattr(image_file, "mmap", SimpleNamespace(PAGESIZE=65536))
    monkeypatch.setattr(image_file, "_SECTOR_SIZES", tmp_path / "sizes")
    monkeypatch.setattr(image_file, "_run_command", lambda *command: listed and (tmp_path / "sizes").write_text(listed))
    assert image_file._choose_block_sizes() == ("--sectorsize", "4096", "--nodesize", "4096") * is_small
