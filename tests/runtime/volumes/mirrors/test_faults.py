"""Tests volume replication between real pools under network failures, crashes, full disks and power cuts."""

import os
import shutil
import struct
import time
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace
from trio.testing import memory_stream_pair

from consensus import commands as c
from runtime.engine.errors import ImageNotFound
from runtime.peers.errors import PeerError
from runtime.volumes.mirrors import btrfs_processes, handover, sender, snapshot_rounds, wire
from runtime.volumes.mirrors.store import lock_folder
from runtime.volumes.mirrors.wire import SERVICE, Follow, ReplicationStream, Reply
from runtime.volumes.pool import btrfs
from tests.runtime.peer_net import FakeStream
from tests.runtime.volumes.mirrors.machines import TIMEOUT_S, open_site, read_tree, until
from tests.support.pools import SMALL, unmount_pool

MIB = 1 << 20
FIXED = replace(SMALL, max_bytes=256 * MIB)


def write_all(folders, size_bytes):
    for folder in folders:
        (folder / "rows").write_bytes(os.urandom(size_bytes))
    return list(map(read_tree, folders))


def fill_pool(machine, *, free_bytes):
    with (machine.root / "tmp" / "ballast").open("wb") as ballast:
        os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(machine.root).free - free_bytes)
    btrfs.sync(machine.root)


async def read_reported(machine):
    """Return the trees that a failover to the machine would get."""
    (_,) = {status.round for status in (await machine.report()).values()}
    return [read_tree(machine.find_reported_snapshot(volume)) for volume in machine.site.volumes]


@pytest.fixture
def btrfs_processes_by_verb(monkeypatch):
    """The last process of each verb of `btrfs`."""
    processes, open_process = {}, trio.lowlevel.open_process

    async def note(command, **options):
        processes[command[1]] = await open_process(command, **options)
        return processes[command[1]]

    monkeypatch.setattr(trio.lowlevel, "open_process", note)
    return processes


async def test_an_interrupted_sync_is_not_reported(tmp_path, btrfs_pool, btrfs_processes_by_verb, monkeypatch):
    """Each fault strikes in the second volume, when the first has arrived whole."""
    monkeypatch.setattr(wire, "SLICE_BYTES", MIB)
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        folders = await site.create(a, ["data", "uploads"])
        site.arrange(a, b)
        link = await a.get_link(b)
        await link.deliver()

        def cut():
            raise PeerError("the line is cut")

        faults = {
            "the line is cut": cut,
            "on node a: `btrfs send` was killed by signal 9": lambda: btrfs_processes_by_verb["send"].kill(),
            "on node b: `btrfs receive` was killed by signal 9": lambda: btrfs_processes_by_verb["receive"].kill(),
        }
        for cause, fault in faults.items():
            before, left, repaired = await read_reported(b), [8 * MIB], trio.Event()

            async def strike_once(data, left=left, fault=fault, repaired=repaired):
                if link.problem:
                    await repaired.wait()
                elif left[0] > 0 >= left[0] - len(data):
                    left[0] = 0
                    fault()
                left[0] -= len(data)

            b.before_data, expected = strike_once, write_all(folders, 6 * MIB)
            site.nursery.start_soon(link.deliver)
            assert cause in await until(lambda: link.problem)
            assert await read_reported(b) == before
            repaired.set()
            await until(lambda: not link.problem)
            assert not link.delivered.is_full
            assert await read_reported(b) == expected
            assert [len(b.list_snapshots(volume)) for volume in site.volumes] == [1, 1]


async def test_a_power_cut_after_any_step_leaves_one_complete_sync(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        folders = await site.create(a, ["data", "uploads"])
        old = write_all(folders, 100_000)
        site.arrange(a, b)
        await a.deliver(b)

        store, disks = b.mirrors.store, []
        run_blocking = store.run_blocking

        async def run_and_copy_disk(function, *arguments):
            result = await run_blocking(function, *arguments)
            if function is not os.listdir:
                disks.append(tmp_path / f"disk-{len(disks)}")
                await trio.run_process(["cp", "--sparse=always", b.host.pool.file, disks[-1]])
            return result

        store.run_blocking, new = run_and_copy_disk, write_all(folders, 100_000)
        await a.deliver(b)
        await a.stop()
        found, early = [], tmp_path / "early"
        await trio.run_process(["cp", "--sparse=always", disks[1], early])
        for disk in [*disks, early]:
            await b.stop()
            unmount_pool(b.host.pool.directory)
            os.replace(disk, b.host.pool.file)
            await b.start()
            found.append([old, new].index(await read_reported(b)))
        # The last disk is from the moment when `btrfs receive` had called both snapshots complete.
        assert (found[0], found[-2], found[-1]) == (0, 1, 0)
        assert found[:-1] == sorted(found[:-1])

        await a.start()
        await a.deliver(b)
        assert await read_reported(b) == new


async def test_replication_lag_accounts_for_stalls_clock_skew_and_restarts(tmp_path, btrfs_pool, monkeypatch):
    monkeypatch.setattr(snapshot_rounds, "clock", SimpleNamespace(now_s=lambda: time.time() + 86400))
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        site.arrange(a, b)
        await a.deliver(b)
        for is_changed in (True, False):
            missed = []

            async def stall_once(_, missed=missed):
                if not missed:
                    # From here on, the writer could have data that the round lacks.
                    missed.append(time.monotonic())
                    await trio.sleep(0.3)

            if is_changed:
                (data / "row").touch()
            b.before_data = stall_once
            await a.deliver(b)
            least_s = time.monotonic() - missed[0]
            age_s = (await b.report())["data"].age_s
            assert age_s >= least_s
            assert age_s < 3600

        await a.stop()
        await b.stop()
        await b.start()
        least_s = time.monotonic() - missed[0]
        assert (await b.report())["data"].age_s >= least_s


async def test_a_stalled_replica_delays_no_other_and_pins_two_snapshots(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b, slow = await site.add("abc")
        folders = await site.create(a)
        site.arrange(a, b, slow)
        await a.deliver(b)
        await a.deliver(slow)
        stalled, released = trio.Event(), trio.Event()

        async def stall(data):
            if len(data) > 1000:
                stalled.set()
                await released.wait()

        slow.before_data = stall
        write_all(folders, 4 * MIB)
        site.nursery.start_soon(a.deliver, slow)
        await stalled.wait()
        for _ in range(6):
            expected = write_all(folders, 1000)
            await a.deliver(b)
            assert await read_reported(b) == expected
        assert (len(a.list_snapshots()), len(b.list_snapshots())) == (4, 2)
        released.set()
        assert not (await a.deliver(slow)).is_full
        assert await read_reported(slow) == expected


async def test_a_replica_grows_its_pool_or_reports_that_it_is_full(tmp_path, btrfs_pool, monkeypatch):
    monkeypatch.setattr(handover, "COPYING_TIMEOUT_S", 0.1)
    async with open_site(tmp_path, btrfs_pool) as site:
        (a, roomy), (full,) = await site.add("ab"), await site.add("c", FIXED)
        folders = await site.create(a)
        site.arrange(a, roomy, full)
        await a.deliver(roomy)
        await a.deliver(full)
        before = await read_reported(full)
        for mirror in (roomy, full):
            fill_pool(mirror, free_bytes=8 * MIB)
        expected = write_all(folders, 12 * MIB)
        await a.deliver(roomy)
        assert await read_reported(roomy) == expected

        site.world.feed.accepted(c.BeginHandover("data", "c"))
        link = await a.get_link(full)
        assert "on node c" in await until(lambda: link.problem)
        assert "c: the storage pool needs" in link.problem
        assert "cannot grow: raise that node's `pool_max_size`" in link.problem
        await until(lambda: site.group.setback)
        assert site.group.writer == "a"
        assert await read_reported(full) == before


async def test_snapshots_of_a_dead_replica_are_dropped_in_a_full_pool(tmp_path, btrfs_pool, monkeypatch):
    monkeypatch.setattr(sender, "UNREACHABLE_AFTER_S", 0.0)
    async with open_site(tmp_path, btrfs_pool, period_s=0.1) as site:
        a, b = await site.add("ab", FIXED)
        folders = await site.create(a)
        expected = write_all(folders, 1000)
        site.arrange(a, b)
        link = await a.get_link(b)
        await link.deliver()
        await b.stop()
        await until(lambda: link.failed_s > link.failing_s)
        assert a.list_snapshots()

        fill_pool(a, free_bytes=4 * MIB)
        await until(lambda: not a.list_snapshots())
        await b.start()
        await link.deliver()
        assert await read_reported(b) == expected


@pytest.mark.parametrize("damage", ["missing", "foreign"])
async def test_a_full_sync_is_used_if_the_parent_snapshot_is_unusable(tmp_path, btrfs_pool, damage):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        folders = await site.create(a)
        site.arrange(a, b)
        await a.deliver(b)
        parent = b.find_reported_snapshot()
        btrfs.delete_subvolume(parent)
        if damage == "foreign":
            btrfs.create_subvolume(b.root / "tmp" / "other")
            btrfs.snapshot(b.root / "tmp" / "other", parent, read_only=True)
        expected = write_all(folders, 1000)
        assert (await a.deliver(b)).is_full
        assert await read_reported(b) == expected


async def test_only_the_writer_of_the_current_epoch_is_accepted(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b, other = await site.add("abc")
        folders = await site.create(a)
        site.arrange(a, b)
        await a.deliver(b)
        group, before = site.group, await read_reported(b)
        follow = Follow(group.id, group.epoch, group.keys)
        for caller, called, request in (
            (other, b, follow),
            (a, other, follow),
            (a, b, replace(follow, epoch=group.epoch - 1)),
            (a, b, replace(follow, keys={"data": "../volumes"})),
            (a, b, {"group": 1}),
        ):
            async with caller.nodes.open_stream(called.node_id, SERVICE, request) as stream:
                assert (await ReplicationStream(stream).receive(Reply)).problem
        assert not other.host.pool.exists

        # The writer's replica is behind: the cluster has moved on while its round was under way.
        async def change_epoch(data):
            if len(data) > 1000:
                b.own_state = moved_on

        state = site.world.state
        moved_on = replace(state, volume_groups=state.volume_groups.set(group.id, replace(group, epoch=10**6)))
        b.before_data = change_epoch
        write_all(folders, 100_000)
        link = await a.get_link(b)
        site.nursery.start_soon(link.deliver)
        assert "not known as the writer" in await until(lambda: link.problem)
        assert await read_reported(b) == before


async def test_a_handover_does_not_leave_the_files_of_a_deploy_behind(tmp_path, btrfs_pool, monkeypatch):
    monkeypatch.setattr(handover, "STOPPING_TIMEOUT_S", 0.0)
    async with open_site(tmp_path, btrfs_pool) as site:
        a, _ = await site.add("ab")
        await site.create(a)
        with a.host.provider.uses.syncing("data"):
            site.world.feed.accepted(c.BeginHandover("data", "b"))
            await until(lambda: site.end_tasks() or site.group.setback)
        assert "a deploy is copying files" in site.group.setback.problem


async def test_a_writer_that_keeps_its_volume_reports_no_replica(tmp_path, btrfs_pool, monkeypatch):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        await site.create(a)

        async def hang(*arguments, **options):
            await trio.sleep_forever()

        monkeypatch.setattr(b.host.provider, "create_from", hang)
        site.world.feed.accepted(c.BeginHandover("data", "b"))
        store, key = a.mirrors.store, site.group.keys["data"]
        await until(lambda: site.end_tasks() or store.get_round(key))
        site.world.feed.accepted(c.CancelHandover("data", site.group.handover.since_s, "cancelled"))
        await until(lambda: store.get_round(key) is None)
        assert await a.report() == {}


@pytest.mark.parametrize("obstacle", ["image", "stranger"])
async def test_an_incomplete_handover_is_aborted(tmp_path, btrfs_pool, monkeypatch, obstacle):
    monkeypatch.setattr(handover, "COPYING_TIMEOUT_S" if obstacle == "image" else "STOPPING_TIMEOUT_S", 0.0)
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        asked = []

        async def refuse_image(image, **options):
            asked.append(image)
            raise ImageNotFound("no such image")

        if obstacle == "image":
            b.host.engine.ensure_image = refuse_image
            site.arrange(a, b)
            assert await until(lambda: asked) == ["i"]
            cause = "node b cannot get image i"
        else:
            deliver = handover.HandoverRunner._deliver_round

            async def write_and_deliver(steps, patience_s):
                (data / "rows").write_bytes(os.urandom(10))
                return await deliver(steps, TIMEOUT_S)

            monkeypatch.setattr(handover.HandoverRunner, "_deliver_round", write_and_deliver)
            cause = "a program on node a still writes"
        site.world.feed.accepted(c.BeginHandover("data", "b"))
        await until(lambda: site.end_tasks() or site.group.setback)
        assert cause in site.group.setback.problem
        assert site.group.writer == "a"
        assert await a.host.mount("data") == data
        assert not list(b.host.pool.root.glob("volumes/*"))


async def test_a_transfer_slice_ends_even_if_the_source_sends_nothing(monkeypatch):
    monkeypatch.setattr(wire, "_SLICE_S", 0.01)
    sending, receiving = (ReplicationStream(FakeStream(end)) for end in memory_stream_pair())
    (source, program), (target, reader) = trio.socket.socketpair(), trio.socket.socketpair()
    with source, program, target, reader:
        assert await sending.send_slice(source) == (0, False)
        assert await receiving.receive_slice(target)
        await program.send(b"late")
        while await sending.send_slice(source) != (4, False):
            await receiving.receive_slice(target)
        assert await receiving.receive_slice(target)
        assert await reader.recv(10) == b"late"


def encode_command(kind, *attributes):
    """Return a command of a send stream (fs/btrfs/send.h), with its CRC-32C."""
    body = b"".join(struct.pack("<HH", number, len(value)) + value for number, value in attributes)
    crc = 0
    for byte in struct.pack("<IHI", len(body), kind, 0) + body:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return struct.pack("<IHI", len(body), kind, crc) + body


async def test_a_stream_cannot_write_outside_its_directory(tmp_path, btrfs_pool):
    folder = (await btrfs_pool()).root / "mirrors" / "key"
    outside, path = tmp_path / "outside", 15
    folder.mkdir()
    outside.mkdir()
    stream = b"btrfs-stream\0" + struct.pack("<I", 1)
    stream += encode_command(1, (path, b"round"), (1, os.urandom(16)), (2, bytes(8)))
    stream += encode_command(8, (path, b"link"), (3, bytes(8)), (17, os.fsencode(outside)))
    stream += encode_command(3, (path, b"link/file"), (3, bytes(8)))
    with lock_folder(folder) as lock:
        async with btrfs_processes.start_receive(folder, lock) as program:
            await program.socket.send(stream)
            with pytest.raises(btrfs_processes.ProgramFailed, match="link/file"):
                await program.finish()
    assert not list(outside.iterdir())
