"""Volumes in a real pool, through the provider and the cleaner."""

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
def world(tmp_path):
    return World(tmp_path)


@pytest.fixture
def host(world, btrfs_pool):
    return world.join("a", pool=btrfs_pool.closed())


def create(world, name="data", **more):
    policy = VolumePolicy(volume=name, pooled=True)
    world.feed.accepted(c.CreateVolume(Volume(name=name, created_at_s=1.0, **more), policy=policy))


def status(world, name="data"):
    return find_live_copy(world.state, name, "a").status


def fill(file, most_bytes):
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


async def test_plain_volumes_make_no_pool(world, host):
    await host.write("plain", "row")
    await host.clean()
    assert not host.pool.directory.exists()


async def test_data_survives_a_reboot_and_the_loss_of_the_engine_and_is_deleted_only_on_request(world, host):
    create(world)
    await host.write("data", "row")
    subvolume = await host.mount("data")
    assert btrfs.is_subvolume(subvolume)

    unmount_pool(host.pool.directory)
    shutil.rmtree(host.disk)
    host = world.bring_back(host)
    await host.clean()
    assert status(world) == "present"
    assert await host.rows("data") == {"row"}
    assert [volume.path for volume in await host.engine.list_volumes({})] == [str(subvolume)]

    world.feed.accepted(c.DeleteVolume("data"))
    await host.clean()
    assert [*(host.pool.root / "volumes").iterdir(), *(host.pool.root / "tmp").iterdir()] == []
    assert not await host.engine.list_volumes({})
    assert not world.state.discarded_copies


@pytest.mark.parametrize("lost", ["subvolume", "folder", "pool"])
async def test_missing_data_is_never_replaced_by_an_empty_volume(world, host, lost):
    create(world)
    await host.write("data", "row")
    subvolume = await host.mount("data")
    if lost == "pool":
        unmount_pool(host.pool.directory)
        host.pool.file.unlink()
    else:
        shutil.rmtree(subvolume if lost == "subvolume" else subvolume.parent)

    with pytest.raises(VolumeNotHere):
        await host.mount("data")
    assert status(world) == "missing"
    mount = Mount(kind="volume", source=subvolume.parent.name, target="/data")
    task = await host.engine.create(ContainerSpec(name="t", image="i", command=("true",), mounts=(mount,)))
    with pytest.raises(PathNotFound):
        await host.engine.start(task)
    assert not subvolume.exists()


async def test_a_pool_that_cannot_be_mounted_stops_only_its_volumes_and_changes_no_record(world, host):
    for name in ("data", "old"):
        create(world, name)
        await host.write(name, "row")
    await host.write("plain", "row")
    world.feed.accepted(c.DeleteVolume("old"))
    unmount_pool(host.pool.directory)
    aside = host.pool.file.rename(host.pool.file.with_name("aside"))
    host.pool.file.write_bytes(bytes(MIB))

    host = world.bring_back(host)
    await host.clean()
    with pytest.raises(VolumeBusy, match="storage pool is not available: mount failed"):
        await host.mount("data")
    assert "mount failed" in host.pool.examine().problem
    assert (status(world), len(world.state.discarded_copies)) == ("present", 1)
    assert await host.rows("plain") == {"row"}

    aside.replace(host.pool.file)
    host = world.bring_back(host)
    await host.clean()
    assert await host.rows("data") == {"row"}
    assert len(os.listdir(host.pool.root / "volumes")) == 1


async def test_a_volume_follows_its_data_directory_and_is_not_hidden_by_one_of_the_engine(world, host, btrfs_pool):
    create(world)
    await host.write("data", "row")
    name = (await host.mount("data")).parent.name
    unmount_pool(host.pool.directory)
    moved = host.pool.directory.rename(btrfs_pool.closed().directory)
    host = Host(world, "a", host.disk, StoragePool(moved, growth=SMALL))
    subvolume = await host.mount("data")
    assert [volume.path for volume in await host.engine.list_volumes({})] == [str(subvolume)]

    await host.engine.remove_volume(name)
    await host.engine.create_volume(name, labels={})
    with pytest.raises(EngineError, match="hides the data"):
        await host.mount("data")
    assert os.listdir(subvolume) == ["row"]


async def test_a_copy_from_a_snapshot_is_created_once_with_the_limit_and_kept_without_a_record(world, host):
    create(world, size="32Mi")
    await host.write("data", "row")
    source, name = await host.mount("data"), host.provider.new_name("data", pooled=True)
    copy = Path((await host.provider.create_from("data", name, source, like="data")).path)
    (copy / "later").touch()
    await host.provider.create_from("data", name, source, like="data")

    assert (sorted(os.listdir(copy)), os.listdir(source)) == (["later", "row"], ["row"])
    assert quotas.read_usage(copy).limit_bytes == 32 * MIB
    await host.clean()
    assert [(kept.engine_name, kept.size.files) for kept in world.state.kept_copies.values()] == [(name, 2)]


async def test_a_size_is_a_limit_that_survives_a_restore_and_follows_the_volume(world, host):
    create(world, size="32Mi")
    await host.write("data", "row")
    small = await host.backup("data")
    assert await list_alerts(world, host) == []
    await host.restore("data", small)
    data = await host.mount("data")
    assert btrfs.is_subvolume(data)
    assert fill(data / "large", 64 * MIB) == errno.EDQUOT
    (alert,) = await list_alerts(world, host)
    assert "within its size limit" in alert
    (data / "large").unlink()

    def resize(size):
        volumes = world.state.volumes.set("data", replace(world.state.volumes["data"], size=size))
        state = replace(world.state, volumes=volumes)
        host.provider.state = lambda: state

    resize(None)
    await host.cleaner.reconcile_copies()
    (data / "large").write_bytes(b"x" * 48 * MIB)
    large = await host.backup("data")
    (data / "large").unlink()
    resize("16Mi")
    await host.cleaner.reconcile_copies()
    with pytest.raises(VolumeStorageFull):
        await host.restore("data", large)
    assert os.listdir(data) == ["row"]


async def test_a_full_pool_refuses_writes_raises_an_alert_and_recovers(world, btrfs_pool):
    host = world.join("a", pool=btrfs_pool.closed(replace(SMALL, max_bytes=256 * MIB)))
    create(world)
    await host.write("data", "row")
    data = await host.mount("data")
    assert fill(data / "large", 300 * MIB) == errno.ENOSPC
    (alert,) = await list_alerts(world, host)
    assert "in the storage pool" in alert

    world.feed.accepted(c.DeleteVolume("data"))
    await world.bring_back(host).clean()
    await wait_for_deletions(host.pool.root)

    def has_room():
        # The space of a deleted subvolume is free only after a further commit.
        btrfs.sync(host.pool.root)
        return host.pool.measure().free > 100 * MIB

    wait_until(has_room, 120, "the space of the deleted volume")


async def test_a_volume_is_deleted_from_a_pool_that_has_no_room_for_a_rename(world, btrfs_pool, monkeypatch):
    host = world.join("a", pool=btrfs_pool.closed())
    create(world)
    await host.write("data", "row")
    rename = Path.rename

    def refuse(path, target):
        if path.parent == host.pool.root / "volumes":
            raise OSError(errno.ENOSPC, "No space left on device")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", refuse)
    world.feed.accepted(c.DeleteVolume("data"))
    await host.clean()
    assert os.listdir(host.pool.root / "volumes") == []


async def test_quotas_forget_deleted_snapshots_and_end_with_the_last_limit(btrfs_pool):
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


async def test_a_limit_enables_no_quotas_until_the_pool_can_reach_it(world, host):
    create(world, size="500Mi")
    await host.write("data", "row")
    data = await host.mount("data")
    assert quotas.read_usage(data) is None

    await host.pool.ensure_free_space(700 * MIB)
    with (data / "large").open("wb") as file, pytest.raises(OSError, match="quota exceeded"):
        os.posix_fallocate(file.fileno(), 0, 600 * MIB)
    await host.clean()
    assert quotas.read_usage(data).limit_bytes == 500 * MIB
