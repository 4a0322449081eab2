"""Tests snapshot-based volume replication between real pools."""

import os
import subprocess
from functools import partial

import pytest
import trio
import zstandard

from consensus import commands as c
from consensus.model.volume import Volume
from consensus.model.volume_group import Mirror
from runtime.volumes.copying.directory_replacement import replace_contents
from runtime.volumes.mirrors.services import PREPARE, PrepareRequest
from runtime.volumes.pool import btrfs
from runtime.volumes.results import VolumeNotHere
from tests.runtime.volumes.mirrors.machines import count_written, open_site, read_tree, sync_deleted_snapshots, until
from tests.runtime.volumes.sync.test_folder_sync import write

MIB = 1 << 20


def write_sample_files(top):
    (top / "dir").mkdir()
    (top / "dir" / "big").write_bytes(os.urandom(2 * MIB))
    (top / "small").write_text("one")
    os.chown(top / "small", 999, 999)
    os.setxattr(top / "small", "user.mark", b"x")
    os.link(top / "small", top / "same")
    os.symlink("/etc/passwd", top / "link")
    os.mkfifo(top / "pipe")


def reflink_file(top, name):
    """A stream names the snapshot that has the extents of such a file, and the receiver must find it, too."""
    subprocess.run(["cp", "--reflink=always", top / "dir" / "big", top / name], check=True)


async def test_a_replica_syncs_incrementally_and_only_when_the_volume_changes(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        write_sample_files(data)
        site.arrange(a, b)
        await until(lambda: site.group.mirrors == (Mirror("b", current=True),))
        assert read_tree(b.find_reported_snapshot()) == read_tree(data)

        for number in range(3):
            # Without an fsync: the kernel alone would keep it in memory for half a minute.
            (data / "small").write_text(str(number))
            assert 0 < (await a.deliver(b)).size_bytes < MIB // 10
            assert read_tree(b.find_reported_snapshot()) == read_tree(data)
        assert (len(a.list_snapshots()), len(b.list_snapshots())) == (2, 1)

        for _ in range(2):
            await a.deliver(b)
        for machine in (a, b):
            sync_deleted_snapshots(machine.root)
        before, written = (await b.report())["data"], [count_written(each.root) for each in (a, b)]
        for _ in range(3):
            assert (await a.deliver(b)).size_bytes == 0
        after = (await b.report())["data"]
        assert [count_written(each.root) for each in (a, b)] == written
        assert after.round == before.round
        assert after.data_at_s > before.data_at_s
        assert (len(a.list_snapshots()), len(b.list_snapshots())) == (1, 1)

        (data / "small").write_text("awake")
        await a.deliver(b)
        assert read_tree(b.find_reported_snapshot()) == read_tree(data)

        await trio.to_thread.run_sync(replace_contents, data, lambda new: (new / "restored").write_text("old"))
        await a.deliver(b)
        assert list(read_tree(b.find_reported_snapshot())) == ["restored"]

        site.arrange(a)
        await until(lambda: not site.world.state.mirror_discards)
        assert a.list_snapshots() == b.list_snapshots() == []
        assert (data / "restored").read_text() == "old"


async def test_after_a_failover_all_replicas_continue_incrementally(tmp_path, btrfs_pool):
    """The third node has missed rounds, and all daemons but the new writer's have started again."""
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b, third = await site.add("abc")
        (data,) = await site.create(a)
        write_sample_files(data)
        site.arrange(a, b, third)
        await a.deliver(b)
        await a.deliver(third)
        await third.stop()
        for number in range(3):
            (data / "small").write_text(str(number))
            await a.deliver(b)
        stale, group = (await b.report())["data"].round, site.group
        (data / "small").write_text("copied")
        await a.deliver(b)
        with pytest.raises(VolumeNotHere):
            await b.nodes.call("b", PREPARE, PrepareRequest(group=group.id, epoch=group.epoch, rounds={"data": stale}))
        (data / "small").write_text("lost")

        await site.fail_over(a, b)
        promoted = await b.host.mount("data")
        assert (promoted / "small").read_text() == "copied"
        reflink_file(promoted, "clone")
        await third.start()
        await until(lambda: Mirror("c", current=True) in site.group.mirrors)
        assert not (await b.get_link(third)).delivered.is_full
        for number in range(2):
            (promoted / "small").write_text(str(number))
            await b.deliver(third)
        assert await b.report() == {}

        await b.stop()
        await b.start()
        await b.deliver(third)
        site.world.bring_back(a.host)
        await a.start()
        link = await b.get_link(a)
        assert (await until(lambda: link.delivered)).size_bytes < MIB
        assert read_tree(a.find_reported_snapshot()) == read_tree(third.find_reported_snapshot()) == read_tree(promoted)
        assert (data / "small").read_text() == "lost"


async def test_a_handover_keeps_all_writes_in_both_directions(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        write_sample_files((await site.create(a, ["data", "uploads"]))[0])
        site.arrange(a, b)
        for old, new in ((a, b), (b, a)):
            folders = [await old.host.mount(name) for name in site.volumes]
            site.world.feed.accepted(c.BeginHandover("data", new.node_id))
            await until(lambda: site.group.is_stopping)
            # A database writes while it shuts down.
            for folder in folders:
                (folder / f"last of {old.node_id}").write_text("words")
            reflink_file(folders[0], f"clone of {old.node_id}")
            expected = list(map(read_tree, folders))
            if old is b:
                await old.stop()
                await old.start()
            site.end_tasks()
            await until(partial(lambda new: site.group.writer == new.node_id, new))
            assert [read_tree(await new.host.mount(name)) for name in site.volumes] == expected

            link = await new.get_link(old)
            assert (await until(partial(getattr, link, "delivered"))).size_bytes < MIB
            await old.host.clean()
            assert not any(folder.exists() for folder in folders)
            assert not site.world.state.kept_copies
            site.world.start_waiting(new.node_id)


async def test_the_former_writer_becomes_a_replica_after_being_offline_since_the_handover(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        (data / "rows").write_text("all of them")
        site.arrange(a, b)

        async def never_arrive(piece):
            await trio.sleep_forever()

        a.before_data = never_arrive
        site.world.feed.accepted(c.BeginHandover("data", "b"))
        await until(lambda: site.end_tasks() or site.group.writer == "b")
        while data.exists():
            await a.host.clean()
        await a.stop()
        await a.start()
        await site.fail_over(b, a)
        assert (await a.host.mount("data") / "rows").read_text() == "all of them"


async def test_a_nested_subvolume_stops_syncing_and_is_reported(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool, period_s=0.2) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        site.arrange(a, b)
        link = await a.get_link(b)
        await link.deliver()
        btrfs.create_subvolume(data / "inner")
        assert f"{data}/inner is a btrfs subvolume" in await until(lambda: link.problem)
        assert read_tree(b.find_reported_snapshot()) == {}

        btrfs.delete_subvolume(data / "inner")
        (data / "plain").mkdir()
        await link.deliver()
        assert list(read_tree(b.find_reported_snapshot())) == ["plain"]


async def test_replica_data_is_kept_if_the_volume_is_deleted_while_its_writer_is_unreachable(tmp_path, btrfs_pool):
    """The volume is deleted while its writer is away, so the mirror may have all that is left."""
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        (data / "row").write_text("only here")
        site.arrange(a, b)
        await a.deliver(b)
        await a.stop()
        site.world.stop_apps()
        site.world.lose("a")
        site.world.feed.accepted(c.DeleteVolume("data"))
        await until(lambda: not b.list_snapshots())
        assert [path.read_text() for path in b.root.glob("volumes/*/data/row")] == ["only here"]


async def test_a_rollback_and_its_undo_reach_the_replica_as_small_increments(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        write_sample_files(data)
        done = await a.host.data.copy("data", "before")
        snapshot = Volume(name="before", created_at_s=2.0, node_id="a", cloned_from="data", snapshot=True)
        site.world.feed.accepted(c.CreateVolume(snapshot, done.engine_name))
        (data / "later").write_text("later")
        (data / "small").write_text("damaged")
        site.arrange(a, b)
        await a.deliver(b)

        async def check_increment(text):
            assert site.group.mirrors == (Mirror("b", current=False),), "it must not take over with the former data"
            data = await a.host.mount("data")
            # It gets the inode number that `later` had.
            (data / "other").write_text(text)
            link = await a.get_link(b)
            first = await until(lambda: link.delivered)
            assert not first.is_full
            assert first.size_bytes < MIB // 10
            await a.deliver(b)
            assert read_tree(b.find_reported_snapshot()) == read_tree(data)
            assert (b.find_reported_snapshot() / "small").read_text() == text

        site.world.stop_apps()
        a.host.bind("data", await a.host.data.copy("before", "data"))
        await check_increment("one")
        site.world.feed.accepted(c.UndoVolume("data", *site.world.state.kept_copies))
        await check_increment("damaged")
        assert [copy.reason for copy in site.world.state.kept_copies.values()] == ["replaced"]


async def test_the_record_of_a_sync_survives_a_failover_and_stays_out_of_backups(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        (a, b), local = await site.add("ab"), tmp_path / "local"
        await site.create(a)
        # So many that the record has several parts.
        write(local, {f"page-{number}": str(number) for number in range(300)})
        await a.host.sync("data", local)
        site.arrange(a, b)
        await a.deliver(b)
        await site.fail_over(a, b)
        write(local, {"page-1": "edited"})
        report = await b.host.sync("data", local)
        assert (report.copied, report.conflicts) == (["page-1"], [])
        assert b"trusted." not in zstandard.ZstdDecompressor().decompressobj().decompress(await b.host.backup("data"))
