"""Tests the lifecycle and size limits of volumes in a real storage pool."""

import errno
import os
import shutil
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.volume import Volume
from consensus.model.volume_group import VolumePolicy
from consensus.queries.volumes.copy_records import find_live_copy
from hivemind.node.monitors.volume_space_watch import plan_volume_full_alerts
from runtime.engine.base import ContainerSpec, Mount
from runtime.engine.errors import EngineError, PathNotFound
from runtime.volumes.free_space import VolumeFreeSpaceMeter
from runtime.volumes.pool import btrfs, quotas
from runtime.volumes.pool.pool import StoragePool
from runtime.volumes.results import VolumeBusy, VolumeNotHere, VolumeStorageFull
from tests.runtime.volumes.hosts import Host, World
from tests.support.pools import MIB, SMALL, unmount_pool
from tests.support.waiting import wait_until


@pytest.fixture
def cluster_model(tmp_path):
    return World(tmp_path)


@pytest.fixture
def pool_host(cluster_model, btrfs_pool):
    return cluster_model.join("a", pool=btrfs_pool.closed())


def create_volume(world, name="data", **more):
    policy = VolumePolicy(volume=name, pooled=True)
    world.feed.accepted(c.CreateVolume(Volume(name=name, created_at_s=1.0, **more), policy=policy))


def read_copy_status(world, name="data"):
    return find_live_copy(world.state, name, "a").status


def write_until_full(file, most_bytes):
    """Write until the disk refuses, and return the error's number."""
    try:
        with file.open("wb", buffering=0) as opened:
            for _ in range(most_bytes // MIB):
                opened.write(bytes(MIB))
    except OSError as error:
        return error.errno
    finally:
        btrfs.sync(file.parent)
    return 0


async def wait_for_deletions(root):
    await trio.run_process(["btrfs", "filesystem", "sync", root])
    await trio.run_process(["btrfs", "subvolume", "sync", "-s", "1", root], capture_stdout=True)
    btrfs.sync(root)


async def list_alerts(world, host):
    space = VolumeFreeSpaceMeter(host.engine, "c1", "a", host.pool)
    await space.select_volumes(world.state, ["data"])
    space.measure(world.state, None)
    return [str(command) for command in plan_volume_full_alerts(world.state, "a", {}, space.disks, refresh=True)]


async def test_plain_volumes_do_not_create_a_pool(cluster_model, pool_host):
    await pool_host.write("plain", "row")
    await pool_host.clean()
    assert not pool_host.pool.directory.exists()


async def test_pooled_data_survives_a_reboot_and_engine_loss_until_it_is_deleted(cluster_model, pool_host):
    create_volume(cluster_model)
    await pool_host.write("data", "row")
    subvolume = await pool_host.mount("data")
    assert btrfs.is_subvolume(subvolume)

    unmount_pool(pool_host.pool.directory)
    shutil.rmtree(pool_host.disk)
    pool_host = cluster_model.bring_back(pool_host)
    await pool_host.clean()
    assert read_copy_status(cluster_model) == "present"
    assert await pool_host.rows("data") == {"row"}
    assert [volume.path for volume in await pool_host.engine.list_volumes({})] == [str(subvolume)]

    cluster_model.feed.accepted(c.DeleteVolume("data"))
    await pool_host.clean()
    assert [*(pool_host.pool.root / "volumes").iterdir(), *(pool_host.pool.root / "tmp").iterdir()] == []
    assert not await pool_host.engine.list_volumes({})
    assert not cluster_model.state.discarded_copies


@pytest.mark.parametrize("lost", ["subvolume", "folder", "pool"])
async def test_missing_data_is_never_replaced_by_an_empty_volume(cluster_model, pool_host, lost):
    create_volume(cluster_model)
    await pool_host.write("data", "row")
    subvolume = await pool_host.mount("data")
    if lost == "pool":
        unmount_pool(pool_host.pool.directory)
        pool_host.pool.file.unlink()
    else:
        shutil.rmtree(subvolume if lost == "subvolume" else subvolume.parent)

    with pytest.raises(VolumeNotHere):
        await pool_host.mount("data")
    assert read_copy_status(cluster_model) == "missing"
    mount = Mount(kind="volume", source=subvolume.parent.name, target="/data")
    task = await pool_host.engine.create(ContainerSpec(name="t", image="i", command=("true",), mounts=(mount,)))
    with pytest.raises(PathNotFound):
        await pool_host.engine.start(task)
    assert not subvolume.exists()


async def test_a_pool_that_cannot_be_mounted_stops_only_its_volumes_and_changes_no_record(cluster_model, pool_host):
    for name in ("data", "old"):
        create_volume(cluster_model, name)
        await pool_host.write(name, "row")
    await pool_host.write("plain", "row")
    cluster_model.feed.accepted(c.DeleteVolume("old"))
    unmount_pool(pool_host.pool.directory)
    aside = pool_host.pool.file.rename(pool_host.pool.file.with_name("aside"))
    pool_host.pool.file.write_bytes(bytes(MIB))

    pool_host = cluster_model.bring_back(pool_host)
    await pool_host.clean()
    with pytest.raises(VolumeBusy, match="storage pool is not available: mount failed"):
        await pool_host.mount("data")
    assert "mount failed" in pool_host.pool.examine().problem
    assert (read_copy_status(cluster_model), len(cluster_model.state.discarded_copies)) == ("present", 1)
    assert await pool_host.rows("plain") == {"row"}

    aside.replace(pool_host.pool.file)
    pool_host = cluster_model.bring_back(pool_host)
    await pool_host.clean()
    assert await pool_host.rows("data") == {"row"}
    assert len(os.listdir(pool_host.pool.root / "volumes")) == 1


async def test_a_pooled_volume_survives_a_pool_move_and_a_conflicting_engine_volume_is_refused(
    cluster_model, pool_host, btrfs_pool
):
    create_volume(cluster_model)
    await pool_host.write("data", "row")
    name = (await pool_host.mount("data")).parent.name
    unmount_pool(pool_host.pool.directory)
    moved = pool_host.pool.directory.rename(btrfs_pool.closed().directory)
    pool_host = Host(cluster_model, "a", pool_host.disk, StoragePool(moved, growth=SMALL))
    subvolume = await pool_host.mount("data")
    assert [volume.path for volume in await pool_host.engine.list_volumes({})] == [str(subvolume)]

    await pool_host.engine.remove_volume(name)
    await pool_host.engine.create_volume(name, labels={})
    with pytest.raises(EngineError, match="hides the data"):
        await pool_host.mount("data")
    assert os.listdir(subvolume) == ["row"]


async def test_a_snapshot_clone_is_created_once_with_its_size_limit_and_kept_if_unrecorded(cluster_model, pool_host):
    create_volume(cluster_model, size="32Mi")
    await pool_host.write("data", "row")
    source, name = await pool_host.mount("data"), pool_host.provider.new_name("data", pooled=True)
    copy = Path((await pool_host.provider.create_from("data", name, source, like="data")).path)
    (copy / "later").touch()
    await pool_host.provider.create_from("data", name, source, like="data")

    assert (sorted(os.listdir(copy)), os.listdir(source)) == (["later", "row"], ["row"])
    assert quotas.read_usage(copy).limit_bytes == 32 * MIB
    await pool_host.clean()
    assert [(kept.engine_name, kept.size.files) for kept in cluster_model.state.kept_copies.values()] == [(name, 2)]


async def test_a_size_limit_is_enforced_after_a_restore_and_can_be_changed(cluster_model, pool_host):
    create_volume(cluster_model, size="32Mi")
    await pool_host.write("data", "row")
    small = await pool_host.backup("data")
    assert await list_alerts(cluster_model, pool_host) == []
    await pool_host.restore("data", small)
    data = await pool_host.mount("data")
    assert btrfs.is_subvolume(data)
    assert write_until_full(data / "large", 64 * MIB) == errno.EDQUOT
    (alert,) = await list_alerts(cluster_model, pool_host)
    assert "within its size limit" in alert
    (data / "large").unlink()

    def resize(size):
        volumes = cluster_model.state.volumes.set("data", replace(cluster_model.state.volumes["data"], size=size))
        state = replace(cluster_model.state, volumes=volumes)
        pool_host.provider.state = lambda: state

    resize(None)
    await pool_host.cleaner.reconcile_copies()
    (data / "large").write_bytes(b"x" * 48 * MIB)
    large = await pool_host.backup("data")
    (data / "large").unlink()
    resize("16Mi")
    await pool_host.cleaner.reconcile_copies()
    with pytest.raises(VolumeStorageFull):
        await pool_host.restore("data", large)
    assert os.listdir(data) == ["row"]


async def test_a_full_pool_refuses_writes_raises_an_alert_and_recovers(cluster_model, btrfs_pool):
    host = cluster_model.join("a", pool=btrfs_pool.closed(replace(SMALL, max_bytes=256 * MIB)))
    create_volume(cluster_model)
    await host.write("data", "row")
    data = await host.mount("data")
    assert write_until_full(data / "large", 300 * MIB) == errno.ENOSPC
    (alert,) = await list_alerts(cluster_model, host)
    assert "in the storage pool" in alert

    cluster_model.feed.accepted(c.DeleteVolume("data"))
    await cluster_model.bring_back(host).clean()
    await wait_for_deletions(host.pool.root)

    def has_room():
        # The space of a deleted subvolume is free only after a further commit.
        btrfs.sync(host.pool.root)
        return host.pool.measure().free > 100 * MIB

    wait_until(has_room, 120, "the space of the deleted volume")


async def test_a_volume_can_be_deleted_from_a_pool_too_full_for_a_rename(cluster_model, btrfs_pool, monkeypatch):
    host = cluster_model.join("a", pool=btrfs_pool.closed())
    create_volume(cluster_model)
    await host.write("data", "row")
    rename = Path.rename

    def refuse(path, target):
        if path.parent == host.pool.root / "volumes":
            raise OSError(errno.ENOSPC, "No space left on device")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", refuse)
    cluster_model.feed.accepted(c.DeleteVolume("data"))
    await host.clean()
    assert os.listdir(host.pool.root / "volumes") == []


async def test_quotas_are_cleaned_up_after_deleted_snapshots_and_disabled_with_the_last_limit(btrfs_pool):
    root = (await btrfs_pool()).root

    async def show():
        done = await trio.run_process(
            ["btrfs", "qgroup", "show", root], capture_stdout=True, capture_stderr=True, check=False
        )
        return {line.split()[0] for line in done.stdout.decode().splitlines()[2:]} if not done.returncode else None

    btrfs.create_subvolume(root / "data")
    quotas.set_limit(root / "data", None)
    assert await show() is None
    quotas.set_limit(root / "data", 32 * MIB)
    # More than one search returns.
    for number in range(100):
        btrfs.create_subvolume(root / str(number))
    groups = await show()
    btrfs.snapshot(root / "data", root / "old", read_only=True)
    assert await show() > groups
    btrfs.delete_subvolume(root / "old")
    await wait_for_deletions(root)
    quotas.maintain_quota_groups(root, may_disable=True)
    assert await show() == groups

    quotas.set_limit(root / "data", None)
    quotas.maintain_quota_groups(root, may_disable=False)
    assert await show() == groups
    quotas.maintain_quota_groups(root, may_disable=True)
    assert await show() is None


async def test_quotas_stay_disabled_until_the_pool_is_large_enough_to_reach_a_limit(cluster_model, pool_host):
    create_volume(cluster_model, size="500Mi")
    await pool_host.write("data", "row")
    data = await pool_host.mount("data")
    assert quotas.read_usage(data) is None

    await pool_host.pool.ensure_free_space(700 * MIB)
    with (data / "large").open("wb") as file, pytest.raises(OSError, match="quota exceeded"):
        os.posix_fallocate(file.fileno(), 0, 600 * MIB)
    await pool_host.clean()
    assert quotas.read_usage(data).limit_bytes == 500 * MIB
