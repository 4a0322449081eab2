"""Tests snapshots, clones, backups and rollbacks of pooled volumes, including pre-update snapshots."""

import errno
import io
import os
from pathlib import Path

import pytest
import trio

from consensus import commands as c
from consensus.model.deployment import Change
from consensus.model.mounts import VolumeMount
from consensus.model.volume import Volume
from consensus.model.volume_copies import is_pooled
from consensus.model.volume_group import VolumePolicy
from runtime.engine.errors import EngineError
from runtime.volumes.archives.archive import read_archive
from runtime.volumes.pool import btrfs, quotas
from runtime.volumes.results import VolumeBusy
from runtime.volumes.undo import update_snapshots
from runtime.volumes.undo.update_snapshots import PreUpdateSnapshotTaker
from tests.consensus.apply.test_deploy_recovery_point import LABELS, begin_deploy
from tests.consensus.apply.test_pre_update_snapshot import begin_migration
from tests.consensus.making import spec
from tests.runtime.volumes.hosts import World, as_chunks
from tests.runtime.volumes.sync.test_folder_sync import read, write
from tests.support.pools import MIB

MOUNTS = [VolumeMount("data", "/data")]


@pytest.fixture
async def host(tmp_path, btrfs_pool):
    """A node with the pooled volume `data`, which has the row `monday`."""
    world = World(tmp_path)
    host = world.join("a", pool=btrfs_pool.closed())
    row = Volume(name="data", created_at_s=1.0, size="32Mi")
    world.feed.accepted(c.CreateVolume(row, policy=VolumePolicy(volume="data", pooled=True)))
    await host.write("data", "monday")
    return host


async def copy(host, name, *, snapshot=True):
    done = await host.data.copy("data", name)
    row = Volume(name=name, created_at_s=2.0, node_id="a", size="32Mi", cloned_from="data", snapshot=snapshot)
    host.world.feed.accepted(c.CreateVolume(row, done.engine_name))
    return await host.mount(name)


def unpack(archive, folder):
    folder.mkdir()
    read_archive(folder, io.BytesIO(archive))
    return folder


async def test_snapshots_clones_and_rollbacks_copy_no_data_and_keep_the_limit(host):
    data = await host.mount("data")
    snapshot, clone = await copy(host, "before"), await copy(host, "clone", snapshot=False)
    assert {btrfs.read_info(each).parent_uuid for each in (snapshot, clone)} == {btrfs.read_info(data).uuid}
    await host.write("data", "tuesday")
    await host.write("clone", "wednesday")
    line = host.data.line("data")

    done = await host.data.copy("before", "data")

    assert done.files == 1
    host.bind("data", done)
    data = await host.mount("data")
    assert btrfs.read_info(data).parent_uuid == btrfs.read_info(snapshot).uuid
    assert quotas.read_usage(data).limit_bytes == 32 * MIB
    assert sorted(os.listdir(data.parent)) == ["data", "volume.json"]
    assert host.data.line("data") != line
    await host.write("data", "thursday")
    rows = [await host.rows(name) for name in ("data", "before", "clone")]
    assert rows == [{"monday", "thursday"}, {"monday"}, {"monday", "wednesday"}]


async def test_a_backup_is_consistent_and_leaves_no_snapshot(host, tmp_path):
    data = await host.mount("data")
    # Larger than what the packer may be ahead of its reader.
    (data / "large").write_bytes(os.urandom(4 * MIB))
    async with host.data.backup("data", "zstd") as pieces:
        archive = await anext(pieces)
        (data / "monday").write_text("changed")
        archive += b"".join([piece async for piece in pieces])
    assert (unpack(archive, tmp_path / "read") / "monday").read_text() == "monday"
    async with host.data.backup("data", "zstd") as pieces:
        await anext(pieces)
    assert not os.listdir(host.pool.root / "tmp")


async def test_subvolumes_that_a_program_has_created_are_in_backups_and_snapshots(host, tmp_path):
    """A snapshot of btrfs has an empty directory in their place."""
    data = await host.mount("data")
    btrfs.create_subvolume(data / "inner")
    (data / "inner/row").write_text("row")
    task_id = begin_update(host)
    await PreUpdateSnapshotTaker(host.provider, host.cleaner, list).take_due_snapshots(task_id, MOUNTS)
    (automatic,) = list_snapshots(host)
    copies = (
        unpack(await host.backup("data"), tmp_path / "read"),
        await copy(host, "before"),
        await host.mount(automatic),
    )
    assert [(each / "inner/row").read_text() for each in copies] == ["row"] * 3


async def test_an_archive_based_move_uses_the_pool_of_the_target_node(host, btrfs_pool):
    world, source = host.world, host
    for target in (world.join("b", pool=btrfs_pool.closed()), world.join("c")):
        await target.restore("data", await source.backup("data", moving=True), moved=True)
        await source.clean()
        assert not await source.provider.list_local_volumes()
        assert await target.rows("data") == {"monday"}
        assert btrfs.is_subvolume(await target.mount("data")) is (target.pool is not None)
        source = target


async def test_retained_data_in_the_pool_is_read_and_restored(host, btrfs_pool, tmp_path):
    world, other = host.world, host.world.join("b", pool=btrfs_pool.closed())
    await other.restore("data", await host.backup("data"))
    await other.write("data", "tuesday")
    await host.clean()
    (kept,) = world.state.kept_copies.values()
    assert is_pooled(kept.engine_name)
    assert os.listdir(unpack(await host.backup("data", kept=kept.engine_name), tmp_path / "read")) == ["monday"]
    world.feed.accepted(c.RestoreKeptCopy(kept.id, "data"))
    assert await host.rows("data") == {"monday"}


async def test_a_folder_is_synced_into_a_pooled_volume_and_not_into_its_snapshot(host, tmp_path):
    async def sync(files):
        write(tmp_path / "local", files)
        await host.sync("data", tmp_path / "local", read_only=True)

    data = await host.mount("data")
    write(data, {"monday": None})
    await sync({"site/index": "1", "old": "1"})
    snapshot = await copy(host, "first")
    write(data, {"upload": "of a container"})
    await sync({"site/index": "2", "old": None})
    assert read(data) == {"site/index": "2", "upload": "of a container"}
    assert read(snapshot) == {"site/index": "1", "old": "1"}
    assert btrfs.is_subvolume(data)


def begin_update(host):
    """Update the app of `data`, and return the id of a new replica."""
    world = host.world
    world.place("data", "a")
    world.feed.accepted(c.CreateDeployment(app="app-data", change=Change(image="new"), execute=True))
    revision = world.state.find_active_deployment(world.state.apps["app-data"]).new_revision
    world.feed.accepted(c.CreateTasks("app-data", [1], revision))
    return next(task.id for task in world.state.tasks.values() if task.revision == revision)


def list_snapshots(host):
    return [name for name, row in host.world.state.volumes.items() if row.is_automatic_snapshot]


async def test_containers_wait_for_the_snapshot_and_a_crash_does_not_duplicate_it(host):
    world, task_id = host.world, begin_update(host)
    (old,) = world.state.tasks.keys() - {task_id}
    taker = PreUpdateSnapshotTaker(host.provider, host.cleaner, list)
    await taker.take_due_snapshots(old, MOUNTS)
    await taker.take_due_snapshots(task_id, [VolumeMount("data", "/data", read_only=True)])
    assert len(await host.provider.list_local_volumes()) == 1
    world.leaderless = True
    with pytest.raises(VolumeBusy):
        await taker.take_due_snapshots(task_id, MOUNTS)
    world.leaderless = False

    host = world.bring_back(host)
    await host.clean()
    for row in ("first start", "second start"):
        await PreUpdateSnapshotTaker(host.provider, host.cleaner, list).take_due_snapshots(task_id, MOUNTS)
        (await host.mount("data") / row).touch()

    (name,) = list_snapshots(host)
    assert await host.rows(name) == {"monday"}
    assert (len(await host.provider.list_local_volumes()), len(world.state.kept_copies)) == (2, 0)


async def test_a_failed_snapshot_fails_the_start_until_snapshots_are_disabled(host, monkeypatch):
    def refuse(source: Path, target: Path, *, read_only: bool) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    task_id, taker = begin_update(host), PreUpdateSnapshotTaker(host.provider, host.cleaner, list)
    monkeypatch.setattr(btrfs, "snapshot", refuse)
    with pytest.raises(EngineError, match=r"No space left.*volumes.update_snapshots 0") as raised:
        await taker.take_due_snapshots(task_id, MOUNTS)
    assert not raised.value.temporary
    host.world.feed.accepted(c.SetSetting("volumes.update_snapshots", 0))
    await taker.take_due_snapshots(task_id, MOUNTS)
    assert not host.world.state.update_snapshots


@pytest.mark.parametrize("is_full", [False, True])
async def test_a_hook_on_another_node_waits_for_the_snapshot_and_fails_with_it(host, monkeypatch, is_full):
    async def refuse(*args, like):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    world, other = host.world, host.world.join("b")
    world.place("data", "a")
    hook = begin_migration(world.feed, "app-data", Change(image="new"))
    owner, stranger = (
        PreUpdateSnapshotTaker(host.provider, host.cleaner, list),
        PreUpdateSnapshotTaker(other.provider, other.cleaner, list),
    )
    monkeypatch.setattr(update_snapshots, "_HOOK_WAIT_S", 0)
    world.leaderless = True
    assert (await stranger.take_snapshots_for_hooks(), await owner.take_snapshots_for_hooks()) == (True, False)
    world.leaderless = False
    with pytest.raises(VolumeBusy, match="waits for the snapshot of volume data on node a"):
        await stranger.take_due_snapshots(hook.id, [])

    if is_full:
        monkeypatch.setattr(host.provider, "create_from", refuse)
    assert await owner.take_snapshots_for_hooks()
    if is_full:
        with pytest.raises(EngineError, match="No space left"):
            await stranger.take_due_snapshots(hook.id, [])
    else:
        await stranger.take_due_snapshots(hook.id, [])
        assert [await host.rows(name) for name in list_snapshots(host)] == [{"monday"}]


async def test_a_new_size_limit_applies_to_a_volume_created_from_retained_data(host):
    host.bind("data", await host.data.restore("data", as_chunks(await host.backup("data"))))
    (kept,) = host.world.state.kept_copies
    host.world.feed.accepted(c.RestoreKeptCopy(kept, "old"))
    old = await host.mount("old")
    host.world.feed.accepted(c.SetVolumePolicy(VolumePolicy(volume="old"), size="16Mi"))
    await host.clean()
    assert quotas.read_usage(old).limit_bytes == 16 * MIB


@pytest.mark.parametrize("fault", [None, "full", "late"])
async def test_a_deploy_waits_for_the_snapshot_of_another_node_and_ignores_its_failure(host, monkeypatch, fault):
    world, other, create = host.world, host.world.join("b"), host.provider.create_from
    world.feed.accepted(
        c.DeployApp(spec("sql", labels=LABELS, volumes=MOUNTS)), c.DeployApp(spec("web", labels=LABELS))
    )
    task_id, started, creating = begin_deploy(world.feed, "new"), trio.Event(), trio.Event()
    owner, starter = (PreUpdateSnapshotTaker(each.provider, each.cleaner, list) for each in (host, other))
    world.feed.accepted(c.RequestDeployPoint(task_id))

    async def create_with_fault(*args, like):
        creating.set()
        if fault == "full":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if fault == "late":
            await started.wait()
        return await create(*args, like=like)

    async def take():
        await owner.take_snapshots_for_deploys()
        starter.on_state_change()

    monkeypatch.setattr(host.provider, "create_from", create_with_fault)
    monkeypatch.setattr(update_snapshots, "RECOVERY_POINT_WAIT_S", 0 if fault == "late" else 600)
    starter.on_state_change()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(take)
        await creating.wait()
        await starter.take_due_snapshots(task_id, [])
        (await host.mount("data") / "migrated").touch()
        started.set()
    assert [await host.rows(name) for name in list_snapshots(host)] == ([] if fault else [{"monday"}])
    assert len(await host.provider.list_local_volumes()) == (1 if fault else 2)
    assert bool(world.state.stack_deploys["default/1"].warnings) == bool(fault)
