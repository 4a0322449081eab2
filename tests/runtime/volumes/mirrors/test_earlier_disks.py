"""Tests that a pool rolled back to an earlier state, as by a VM snapshot, overwrites no newer data."""

import subprocess

from hypothesis import given
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.alert import Severity
from runtime.volumes.mirrors import lineage
from runtime.volumes.pool import btrfs
from tests.runtime.volumes.mirrors.machines import open_site, until
from tests.support.pools import unmount_pool


async def switch_off(machine):
    await machine.stop()
    unmount_pool(machine.host.pool.directory)


def copy_disk(source, target):
    subprocess.run(["cp", "--sparse=always", source, target], check=True)


async def roll_back_disk(site, machine, writer, mirror, earlier):
    """Write `yesterday`, save the machine's disk, write `today`, and switch the machine off with the saved disk."""
    (data,) = await site.create(writer)
    (data / "yesterday").touch()
    site.arrange(writer, mirror)
    await writer.deliver(mirror)
    await switch_off(machine)
    copy_disk(machine.host.pool.file, earlier)
    await machine.start()
    (await writer.host.mount("data") / "today").touch()
    await writer.deliver(mirror)
    await switch_off(machine)
    copy_disk(earlier, machine.host.pool.file)


def list_rows(folder):
    return sorted(path.name for path in folder.iterdir())


async def test_the_newer_data_of_a_replica_is_retained_with_an_alert(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        await roll_back_disk(site, a, a, b, tmp_path / "earlier")
        line = a.host.data.line("data")
        await a.start()
        await a.deliver(b)

        (kept,) = site.world.state.kept_copies.values()
        assert (kept.node_id, kept.reason, kept.expires) == ("b", "newer", False)
        assert list_rows(b.host.pool.get_subvolume_path(kept.engine_name)) == ["today", "yesterday"]
        assert list_rows(b.find_reported_snapshot()) == ["yesterday"]
        alerts = {key: alert.severity for key, alert in site.world.state.alerts.items()}
        assert alerts == dict.fromkeys((f"copy-kept.{kept.id}", "disk-reverted.a"), Severity.CRITICAL)
        assert a.host.data.line("data") != line, "its backups must not push out those with the newer data"

        site.world.stop_apps()
        site.world.feed.accepted(c.RestoreKeptCopy(kept.id, "data"), c.AcknowledgeAlert("disk-reverted.a", "admin"))
        assert await b.host.rows("data") == {"today", "yesterday"}
        assert "disk-reverted.a" not in site.world.state.alerts


async def test_a_replica_that_cannot_retain_its_newer_data_is_not_synced(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        await roll_back_disk(site, a, a, b, tmp_path / "earlier")
        site.world.leaderless = True
        await a.start()
        link = await a.get_link(b)
        assert "has newer data than the writer" in await until(lambda: link.problem)
        assert list_rows(b.find_reported_snapshot()) == ["today", "yesterday"]


async def test_a_replica_whose_disk_was_rolled_back_catches_up_and_retains_nothing(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        await roll_back_disk(site, b, a, b, tmp_path / "earlier")
        await b.start()
        await a.deliver(b)
        assert list_rows(b.find_reported_snapshot()) == ["today", "yesterday"]
        assert not site.world.state.kept_copies


async def test_a_move_blocked_by_a_nested_subvolume_is_aborted_immediately(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool, patience_s=60) as site:
        a, _ = await site.add("ab")
        (data,) = await site.create(a)
        site.world.stop_apps()
        btrfs.create_subvolume(data / "inner")
        site.world.feed.accepted(c.BeginHandover("data", "b"))
        assert "inner is a btrfs subvolume" in (await until(lambda: site.group.setback)).problem


@given(st.lists(st.integers(1, 4), min_size=1, max_size=5), st.data())
def test_exactly_the_snapshots_after_the_saved_state_are_forgotten(runs, data):
    names = [
        lineage.name_snapshot("copy", run, number)
        for run, count in ((f"{index:08x}", count) for index, count in enumerate(runs))
        for number in range(1, count + 1)
    ]
    saved = data.draw(st.integers(0, len(names)))
    taken = lineage.update_highest_snapshot_numbers({}, names[:saved])
    assert [name for name in names if lineage.is_forgotten(taken, "copy", name)] == names[saved:]
    assert not any(lineage.is_forgotten(taken, "of another writer", name) for name in names)
    assert not lineage.is_forgotten(taken, "copy", "0123456789abcdef"), "the name of an earlier version"
