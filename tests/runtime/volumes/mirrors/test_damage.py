"""Tests detection and repair of corrupt blocks in replicated volumes on real pools."""

import errno
import itertools
import mmap
import os
from contextlib import closing
from pathlib import Path

import pytest
import trio

from consensus import commands as c
from consensus.model.volume_group import PoolDamage, StoragePoolReport
from consensus.queries.volumes.corruption_alerts import list_damage_problems
from runtime.volumes.mirrors import pool_health
from runtime.volumes.pool import btrfs, damage, scrub
from tests.runtime.volumes.mirrors.machines import open_site, read_tree, until
from tests.support.pools import damage_block

SIZE = 64 << 10


def write_unique_file(path: Path) -> bytes:
    """Write a file, and return bytes that no other one has."""
    path.write_bytes(content := os.urandom(SIZE))
    return content[8192:8256]


async def check_pool_and_list_alerts(machine) -> dict[str, str]:
    """Let the machine check its pool and report it. Returns the messages of the cluster's alerts by id."""
    await machine.mirrors.health.check_for_damage()
    pool = StoragePoolReport(node_id=machine.node_id, kind="file", damage=machine.mirrors.health.get_damage_report())
    machine.site.world.feed.accepted(c.ReportPool(pool))
    return {
        kind.get_lifecycle_id(subject): each.message
        for (kind, subject), each in list_damage_problems(machine.site.world.state)
    }


async def move_volume(site, to) -> None:
    site.world.feed.accepted(c.BeginHandover("data", to.node_id))
    await until(lambda: site.end_tasks() or site.group.handover is None)


async def test_a_damaged_replica_is_kept_until_its_replacement_is_verified(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        data, _ = await site.create(a, ["data", "uploads"])
        mark = write_unique_file(data / "photo")
        site.arrange(a, b)
        link = await a.get_link(b)
        await link.deliver()
        await b.mirrors.health.scrub()
        assert not await check_pool_and_list_alerts(b)

        damage_block(b.host.pool, mark)
        await b.mirrors.health.scrub()
        assert (
            "unreadable files: photo. It is being rebuilt"
            in (await check_pool_and_list_alerts(b))["volume-damaged.data@b"]
        )
        await b.stop()
        await b.start()
        assert list(await check_pool_and_list_alerts(b)) == ["volume-damaged.data@b"]
        old, sync = b.find_reported_snapshot(), b.mirrors.store.sync

        async def sync_and_damage(not_before_s):
            b.mirrors.store.sync = sync
            synced_s = await sync(not_before_s)
            damage_block(b.host.pool, mark)
            return synced_s

        b.mirrors.store.sync = sync_and_damage
        link.hurry()
        await until(lambda: "the new replica is damaged, too" in link.problem)
        assert b.list_snapshots() == [old]
        assert "Its rebuild failed" in (await check_pool_and_list_alerts(b))["volume-damaged.data@b"]

        write_unique_file(data / "later")
        assert not (await link.deliver()).is_full, "increments continue until the next attempt"
        expected = read_tree(data)
        assert await b.mirrors.health.verify_replicas(["data", "uploads"]) == ["data"]
        await link.deliver()
        await link.deliver()
        assert not await check_pool_and_list_alerts(b)
        assert [read_tree(each) for each in b.list_snapshots()] == [expected]


async def test_a_volume_is_never_moved_to_a_replica_with_undetected_damage(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        mark, expected = write_unique_file(data / "photo"), read_tree(data)
        site.arrange(a, b)
        await a.deliver(b)
        damage_block(b.host.pool, mark)
        await move_volume(site, b)
        assert site.group.writer == "b"
        assert read_tree(await b.host.mount("data")) == expected
        assert not await check_pool_and_list_alerts(b)


async def test_a_damaged_writer_is_kept_until_a_user_acts_on_the_alert(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        photo = data / os.fsdecode(b"f\xf6to\n")
        mark, expected = write_unique_file(photo), read_tree(data)
        site.arrange(a, b)
        await a.deliver(b)
        await until(lambda: site.group.mirrors[0].current)
        damage_block(a.host.pool, mark)
        with photo.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            with pytest.raises(OSError, match=os.strerror(errno.EIO)):
                file.read()
        message = (await check_pool_and_list_alerts(a))["volume-damaged.data@a"]
        assert "files: f\\xf6to\\u000a. Switch to the replica with `hivemind volume move data b -n default`" in message
        await a.deliver(b)
        assert (site.group.writer, read_tree(b.find_reported_snapshot())) == ("a", expected)

        await move_volume(site, b)
        assert read_tree(await b.host.mount("data")) == expected
        await b.deliver(a)
        assert not await check_pool_and_list_alerts(a)
        assert [read_tree(each) for each in a.list_snapshots()] == [expected]


async def test_with_damage_on_both_nodes_nothing_is_replaced_until_the_writer_is_repaired(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        marks = write_unique_file(data / "one"), write_unique_file(data / "two")
        site.arrange(a, b)
        await a.deliver(b)
        for machine, mark in zip((a, b), marks, strict=True):
            damage_block(machine.host.pool, mark)
            await machine.mirrors.health.scrub()
            alerts = await check_pool_and_list_alerts(machine)
        assert "files: one. Replace or delete these files" in alerts["volume-damaged.data@a"]
        assert "files: two. It is not rebuilt yet" in alerts["volume-damaged.data@b"]
        await move_volume(site, b)
        assert (site.group.writer, "on node b is damaged" in site.group.setback.problem) == ("a", True)

        (data / "one").write_bytes((b.find_reported_snapshot() / "one").read_bytes())
        assert list(await check_pool_and_list_alerts(a)) == ["volume-damaged.data@b"]
        await a.deliver(b)
        await a.deliver(b)
        assert not await check_pool_and_list_alerts(b)
        assert read_tree(b.find_reported_snapshot()) == read_tree(data)


async def test_a_regular_scrub_reports_errors_outside_of_volumes_until_they_are_gone(tmp_path, btrfs_pool, monkeypatch):
    monkeypatch.setattr(pool_health, "POLL_S", 0.02)
    monkeypatch.setattr(pool_health, "FIRST_SCRUB_S", 0.0)
    async with open_site(tmp_path, btrfs_pool) as site:
        (a,) = await site.add("a")
        await site.create(a)
        damage_block(a.host.pool, write_unique_file(a.root / "other"))
        site.nursery.start_soon(a.mirrors.health.run)
        await until(lambda: a.mirrors.health.get_damage_report() not in (None, PoolDamage()))
        assert f"`btrfs device stats -z {a.root}`" in (await check_pool_and_list_alerts(a))["pool-damaged.a"]
        assert scrub.count_device_errors(a.root)
        await trio.run_process(["btrfs", "-q", "device", "stats", "-z", a.root], capture_stdout=True)
        await until(lambda: a.mirrors.health.get_damage_report() == PoolDamage())


async def test_an_inspection_reads_any_tree_and_follows_no_link(btrfs_pool):
    pool = await btrfs_pool()
    btrfs.create_subvolume(top := pool.root / "tmp" / "data")
    marks = [
        write_unique_file(pool.root / "tmp" / "outside"),
        *(write_unique_file(top / f"file-{number:02}") for number in range(11)),
    ]
    os.symlink("../outside", top / "link")
    os.symlink("..", top / "up")
    os.mkfifo(top / "pipe")
    (top / "small").write_text("inline")
    (deep := top / "a" / "b").mkdir(parents=True)
    with (deep / "sparse").open("wb") as file:
        file.seek(1 << 40)
        file.write(content := os.urandom(mmap.PAGESIZE + 1))
    damage_block(pool, *marks, content[:64])
    with closing(damage.DamageScan(top)) as inspection:
        while not inspection.scan_next_step():
            pass
    found = inspection.result
    assert (found.count, len(found.files), found.files[0].path) == (12, damage.MAX_LISTED, b"a/b/sparse")
    assert not damage.have_damaged_files_changed(top, found)
    (top / "file-00").unlink()
    assert damage.have_damaged_files_changed(top, found)


async def test_a_scrub_that_finishes_after_the_repair_leaves_no_alert(tmp_path, btrfs_pool, monkeypatch):
    async with open_site(tmp_path, btrfs_pool) as site:
        (a,) = await site.add("a")
        (data,) = await site.create(a)
        damage_block(a.host.pool, write_unique_file(data / "photo"))
        run_scrub = scrub.scrub

        async def scrub_slowly(root):
            is_intact = await run_scrub(root)
            assert list(await check_pool_and_list_alerts(a)) == ["volume-damaged.data@a"]
            (data / "photo").unlink()
            assert not await check_pool_and_list_alerts(a)
            return is_intact

        monkeypatch.setattr(scrub, "scrub", scrub_slowly)
        await a.mirrors.health.scrub()
        assert not await check_pool_and_list_alerts(a)


@pytest.mark.parametrize("role", ["writer", "replica"])
async def test_a_transient_read_error_does_not_leave_intact_data_marked_as_damaged(
    tmp_path, btrfs_pool, monkeypatch, role
):
    """A mark blocks the failover to a replica, and advises restoring a backup of a writer."""
    monkeypatch.setattr(pool_health, "_FIRST_RETRY_S", 0.0)
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        (data / "album").mkdir()
        mark = write_unique_file(data / "album" / "photo")
        site.arrange(a, b)
        await a.deliver(b)
        machine, other = (a, b) if role == "writer" else (b, a)
        await other.stop()
        damage_block(machine.host.pool, mark)
        await machine.mirrors.health.scrub()
        for _ in range(2):
            assert list(await check_pool_and_list_alerts(machine)) == [f"volume-damaged.data@{machine.node_id}"]

        # Inverting the byte again restores it.
        damage_block(machine.host.pool, bytes([mark[0] ^ 0xFF]) + mark[1:])
        for _ in range(2):
            assert not await check_pool_and_list_alerts(machine)


async def test_errors_outside_of_a_replica_cause_no_rebuild(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (data,) = await site.create(a)
        write_unique_file(data / "photo")
        site.arrange(a, b)
        link = await a.get_link(b)
        await link.deliver()
        damage_block(b.host.pool, write_unique_file(b.root / "other"))
        await b.mirrors.health.scrub()
        assert list(await check_pool_and_list_alerts(b)) == ["pool-damaged.b"]
        assert not any([(await link.deliver()).is_full for _ in range(2)])


async def test_files_that_change_during_an_inspection_are_not_damaged(btrfs_pool, monkeypatch):
    monkeypatch.setattr(damage, "_STEP_S", 0.0)
    pool = await btrfs_pool()
    changes = (
        Path.unlink,
        lambda path: os.truncate(path, 1001),
        lambda path: path.write_bytes(os.urandom(SIZE + 7)),
        lambda path: (path.unlink(), path.mkdir()),
        lambda path: (path.unlink(), path.parent.rmdir()),
    )
    for (number, change), steps in itertools.product(enumerate(changes), range(1, 7)):
        top = pool.root / "tmp" / f"{number}-{steps}"
        (top / "folder").mkdir(parents=True)
        write_unique_file(file := top / "folder" / "file")
        with closing(damage.DamageScan(top)) as inspection:
            for _ in range(steps):
                inspection.scan_next_step()
            change(file)
            while not inspection.scan_next_step():
                pass
        assert inspection.result is None
