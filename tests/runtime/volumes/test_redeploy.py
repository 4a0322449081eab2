"""Tests redeploying a deleted app and volume while the node is still removing the old data."""

import anyio.to_thread
import pytest
import trio

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.mounts import VolumeMount
from runtime import labels
from runtime.engine.base import ContainerSpec
from runtime.volumes.mounting.engine_mounts import to_engine_mount
from tests.runtime.volumes.hosts import World

STEPS = ("provide", "create", "check", "start")


@pytest.mark.parametrize("level", [3, LEVEL])
@pytest.mark.parametrize("ends_before", STEPS)
async def test_the_new_volume_keeps_its_labels_regardless_of_when_the_removal_finishes(
    tmp_path, monkeypatch, level, ends_before
):
    """The cleaner has found the old volume unused, but the thread that removes it is late.

    If that thread takes away the volume that the new container has got, the process engine creates another one at the
    start, without labels. No `usage` or backup finds its data then.
    """
    world = World(tmp_path, level=level)
    host = world.join("n1")
    await host.write("v", "old")
    await host.clean()
    world.feed.accepted(c.DeleteVolume("v"))
    waits, may_go, done = trio.Event(), trio.Event(), trio.Event()
    run_sync, remove_volume = anyio.to_thread.run_sync, host.engine.remove_volume

    async def run_late(*arguments):
        monkeypatch.setattr(anyio.to_thread, "run_sync", run_sync)
        waits.set()
        await may_go.wait()
        return await run_sync(*arguments)

    async def remove_late(name):
        monkeypatch.setattr(anyio.to_thread, "run_sync", run_late)
        await remove_volume(name)
        done.set()

    async def reach(step):
        if step == ends_before:
            may_go.set()
            await done.wait()

    monkeypatch.setattr(host.engine, "remove_volume", remove_late)
    mount = VolumeMount("v", "/data")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(host.cleaner.reconcile_copies)
        await waits.wait()
        world.place("v", "n1")
        # The steps of `Operations`.
        await reach("provide")
        names = await host.provider.provide_for_container([mount])
        await reach("create")
        mounts = (to_engine_mount(mount, host.provider.find("v"), names["v"]),)
        engine_id = await host.engine.create(ContainerSpec(name="app", image="i", command=("true",), mounts=mounts))
        await reach("check")
        assert await host.provider.mounts_current_data(engine_id, [mount])
        await reach("start")
        await host.engine.start(engine_id)
    await host.engine.remove(engine_id, force=True)
    assert [volume.labels.get(labels.VOLUME) for volume in await host.engine.list_volumes({})] == ["v"]
    assert (await host.data.usage("v")).files == 0
    assert len(list((host.disk / "volumes").iterdir())) == 1, "the old data is gone"
