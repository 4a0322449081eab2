"""Tests that moving volumes into a real storage pool loses no data, whichever step fails."""

import os
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from consensus import commands as c
from consensus.log.errors import Unavailable
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import VolumeMount
from consensus.model.volume import Volume
from consensus.queries.volumes.volume_groups import find_volume_group, is_in_pool
from runtime.engine.base import ContainerSpec, Mount
from runtime.volumes import pool_moves
from runtime.volumes.pool import quotas
from runtime.volumes.pool_moves import PoolMoves, is_worth_another_pass
from runtime.volumes.results import VolumeBusy
from runtime.volumes.sync import last_sync_record
from tests.runtime.volumes.hosts import World, as_chunks
from tests.support.pools import MIB
from tests.support.waiting import wait_until_async

NAMES = ("data", "wal")


@pytest.fixture
async def host(tmp_path, btrfs_pool):
    """A node whose app runs on two plain volumes, each with the row `monday`."""
    world = World(tmp_path)
    host = world.join("a", pool=btrfs_pool.closed())
    world.feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0, size="8Mi")))
    world.feed.accepted(c.DeployApp(AppSpec(name="db", image="i", volumes=[VolumeMount(n, f"/{n}") for n in NAMES])))
    world.start_waiting("a")
    for name in NAMES:
        (await host.mount(name) / "monday").write_text("monday")
    world.feed.accepted(c.BeginHandover("data", "a", "pool"))
    return host


@asynccontextmanager
async def run_moves(host):
    world = host.world
    parts = host.engine, host.provider, host.cleaner, host.data
    moves = PoolMoves(*parts, pool=host.pool, fsm=world.feed.fsm, proposer=world, caught_up=trio.lowlevel.checkpoint)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(moves.run)
        yield
        nursery.cancel_scope.cancel()


async def wait_for_move_state(world, is_reached):
    with trio.fail_after(600):
        while not is_reached(find_volume_group(world.state, "data")):
            await world.feed.fsm.watch.wait_past_index(world.feed.fsm.watch.index)


async def stop_app(host, folders):
    """The app writes a last row while it stops."""
    world = host.world
    await wait_for_move_state(world, lambda group: group.is_stopping)
    for folder in folders:
        (folder / "last").touch()
    world.feed.accepted(c.ReportTasks("a", [], removed=[task.id for task in world.state.list_node_tasks("a")]))


async def await_end(host):
    await wait_for_move_state(host.world, lambda group: group.handover is None)
    return find_volume_group(host.world.state, "data").setback


async def test_volumes_move_together_with_the_last_writes_and_the_old_copies_are_deleted(host):
    world, folders = host.world, [await host.mount(name) for name in NAMES]
    last_sync_record.write_sync_record(folders[0], b"base")
    line = host.data.line("data")
    async with run_moves(host):
        await wait_for_move_state(world, lambda group: group.is_stopping)
        await wait_until_async(partial(is_held, host), 60, "the move to hold the volumes")
        archive = await host.backup("data")
        for change in (host.data.restore, partial(host.data.sync, dry_run=False)):
            with pytest.raises(VolumeBusy):
                await change("data", as_chunks(archive))
        with pytest.raises(VolumeBusy):
            await host.mount("data")
        await stop_app(host, folders)
        assert await await_end(host) is None
    data = await host.mount("data")
    await host.clean()
    assert [await host.rows(name) for name in NAMES] == [{"monday", "last"}] * 2
    assert all(is_in_pool(world.state, name) for name in NAMES)
    assert (quotas.read_usage(data).limit_bytes, host.data.line("data")) == (8 * MIB, line)
    assert last_sync_record.read_sync_record(data) == b"base"
    assert not world.state.kept_copies
    assert not [folder for folder in folders if folder.exists()]
    assert not os.listdir(host.pool.root / "tmp")


async def is_held(host):
    return all(map(host.provider.uses.is_replacing, NAMES))


@pytest.mark.parametrize(
    ("fault", "reason"),
    [("size", "more than its size 8Mi"), ("room", "cannot grow"), ("pool", "has files"), ("stranger", "stranger")],
)
async def test_a_failure_is_shown_before_the_app_is_stopped(host, monkeypatch, fault, reason):
    data = await host.mount("data")
    if fault == "size":
        (data / "monday").write_bytes(bytes(9 * MIB))
    elif fault == "room":
        monkeypatch.setattr(pool_moves, "count_allocated_bytes", lambda root: 0 if root == data else 1 << 40)
    elif fault == "pool":
        (host.pool.root / "in-the-way").mkdir(parents=True)
    else:
        mounts = (Mount(kind="volume", source=data.parent.name, target="/data"),)
        spec = ContainerSpec(name="stranger", image="i", command=("sleep", "600"), mounts=mounts)
        await host.engine.start(await host.engine.create(spec))
    try:
        async with run_moves(host):
            assert reason in (await await_end(host)).problem
    finally:
        for container in await host.engine.list({}):
            await host.engine.remove(container.engine_id, force=True)
    assert all(task.wanted for task in host.world.state.tasks.values())
    assert (await host.mount("data"), await host.rows("data")) == (data, {"monday"})
    assert not list(host.pool.root.glob("*/*"))


async def test_a_writer_outside_of_containers_fails_the_move_and_the_app_is_not_stopped_again(host, monkeypatch):
    world, folders = host.world, [await host.mount(name) for name in NAMES]

    def write():
        with (folders[0] / "monday").open("a") as file:
            file.write("more")

    monkeypatch.setattr(trio.from_thread, "check_cancelled", write)
    async with run_moves(host):
        await stop_app(host, folders)
        assert "files have changed" in (await await_end(host)).problem
        world.place_waiting("a")
        tasks = world.state.tasks
        world.feed.accepted(c.BeginHandover("data", "a", "pool"))
        await wait_for_move_state(world, lambda group: group.is_stopping or group.handover is None)
    assert "files have changed" in find_volume_group(world.state, "data").setback.problem
    assert (world.state.tasks, await host.mount("data")) == (tasks, folders[0])


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("command", [c.StopForHandover, c.FinishHandover])
async def test_a_crash_during_a_proposal_loses_no_data(host, monkeypatch, command, is_committed):
    world, folders = host.world, [await host.mount(name) for name in NAMES]
    propose, crashed = world.propose, trio.Event()

    async def crash(proposed):
        if not isinstance(proposed, command):
            return await propose(proposed)
        crashed.set()
        if is_committed:
            world.feed.accepted(proposed)
        return await trio.sleep_forever()

    async def leave_all(self):
        pass

    with monkeypatch.context() as patch:
        patch.setattr(world, "propose", crash)
        patch.setattr(pool_moves._Move, "_clean_up", leave_all)
        async with run_moves(host):
            if command is c.FinishHandover:
                await stop_app(host, folders)
            await crashed.wait()
    host = world.bring_back(host)
    async with run_moves(host):
        if command is c.StopForHandover:
            await stop_app(host, folders)
        setback = await await_end(host)
    await host.clean()

    is_moved = is_committed == (command is c.FinishHandover)
    assert [is_in_pool(world.state, name) for name in NAMES] == [is_moved] * 2
    assert (setback is None) is is_moved
    assert [await host.rows(name) for name in NAMES] == [{"monday", "last"}] * 2
    assert len(os.listdir(host.pool.root / "volumes")) == 2 * is_moved
    assert not os.listdir(host.pool.root / "tmp")


async def test_the_new_copies_are_kept_while_the_switch_may_have_been_committed(host, monkeypatch):
    world, folders, sent = host.world, [await host.mount(name) for name in NAMES], trio.Event()
    propose, unanswered = world.propose, []

    async def lose_answer(proposed):
        if not isinstance(proposed, c.FinishHandover):
            return await propose(proposed)
        unanswered.append(proposed)
        sent.set()
        raise Unavailable("no answer")

    monkeypatch.setattr(world, "propose", lose_answer)
    async with run_moves(host):
        await stop_app(host, folders)
        await sent.wait()
    world.feed.accepted(unanswered[0])
    assert is_in_pool(world.state, "data")
    assert await host.rows("data") == {"monday", "last"}


@pytest.mark.parametrize(
    ("durations_s", "passes"),
    [
        ([0.5], 1),
        ([600, 1], 2),
        ([600, 590, 40, 1], 4),
        ([600, 50, 40, 39], 4),
        ([2e6 / 2**n for n in range(9)], 8),
    ],
)
def test_copy_passes_stop_when_one_is_short_or_they_no_longer_get_shorter(durations_s, passes):
    assert next(n for n in range(len(durations_s) + 1) if not is_worth_another_pass(durations_s[:n])) == passes
