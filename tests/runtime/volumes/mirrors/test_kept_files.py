"""Tests recovery of unreplicated files from a former writer, on real pools."""

import io
import os
import tarfile
import time

import pytest
import trio

from consensus.commands import ReportComparisons
from consensus.model.volume_copies import Comparison
from runtime.volumes.gateway import LIST_KEPT, PACK_KEPT, RECOVER_KEPT, UnreplicatedFileSelection
from runtime.volumes.kept import unreplicated_files
from runtime.volumes.kept.shared_extents import share_all_blocks
from runtime.volumes.kept.unreplicated_files import UnreplicatedFiles
from runtime.volumes.pool import btrfs
from runtime.volumes.results import PathMissing
from tests.runtime.volumes.mirrors.machines import open_site, until


async def rejoin_former_writer(site, old, new):
    """Return the kept copies by volume. The new writer's rounds arrive before the comparison."""
    site.world.bring_back(old.host)
    await old.start()
    for each in (old, new):
        parts = {"nodes": each.nodes, "engine": each.host.engine, "store": each.mirrors.store, "data": each.host.data}
        files = UnreplicatedFiles(
            fsm=site.world.feed.fsm, proposer=site.world, caught_up=trio.lowlevel.checkpoint, **parts
        )
        site.nursery.start_soon(files.run)
    await new.deliver(old)
    await old.host.cleaner.reconcile_copies()
    await until(lambda: all(copy.comparison for copy in site.world.state.kept_copies.values()))
    return {copy.volume: copy for copy in site.world.state.kept_copies.values()}


async def test_only_unreplicated_files_are_listed_fetched_and_recovered(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        old, _ = await site.create(a, ("data", "idle"))
        (old / "removed-later").write_text("replicated")
        site.arrange(a, b)
        await a.deliver(b)
        (old / "up").mkdir()
        for name in ("up/one", "up/\udcff", "two", "repeated", "rewritten", "db-wal"):
            (old / name).write_text("late")
        os.chown(old / "up/one", 1000, 1001)
        await site.fail_over(a, b)
        live = await b.host.mount("data")
        (live / "removed-later").unlink()
        (live / "repeated").write_text("late")
        (live / "rewritten").write_text("later")

        copies = await rejoin_former_writer(site, a, b)
        key = copies["data"].id
        assert copies["idle"].comparison == Comparison(is_identical=True)
        assert copies["data"].comparison == Comparison(missing=4, modified=1)
        async with b.nodes.call_streaming(
            "a", PACK_KEPT, UnreplicatedFileSelection(key, ("/up/one", "/rewritten"))
        ) as pieces:
            packed = io.BytesIO(b"".join([piece async for piece in pieces]))
        with tarfile.open(fileobj=packed) as archive:
            assert archive.getnames() == [".", "./rewritten", "./up", "./up/one"]
        with pytest.raises(PathMissing, match="/u'"):
            await b.nodes.call("a", RECOVER_KEPT, UnreplicatedFileSelection(key, ("/two", "/u")))

        counts = [
            await b.nodes.call("a", RECOVER_KEPT, UnreplicatedFileSelection(key, paths)) for paths in (("/up",), (), ())
        ]
        assert counts == [2, 1, 0]
        assert sorted(os.listdir(live)) == ["repeated", "rewritten", "two", "up"]
        assert ((live / "rewritten").read_text(), (live / "up/one").stat().st_gid) == ("later", 1001)
        left = await b.nodes.call("a", LIST_KEPT, UnreplicatedFileSelection(key))
        assert [(each.path, each.kind) for each in left.changes] == [(b"db-wal", "missing"), (b"rewritten", "modified")]
        (alert,) = site.world.state.alerts.values()
        assert "(1 file only in this copy, 1 file modified)" in alert.message


async def test_retained_data_without_its_snapshot_is_reported_and_never_expires(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        await site.create(a)
        site.arrange(a, b)
        await a.deliver(b)
        await site.fail_over(a, b)
        for snapshot in a.list_snapshots():
            btrfs.delete_subvolume(snapshot)
        assert not (await rejoin_former_writer(site, a, b))["data"].expires
        (alert,) = site.world.state.alerts.values()
        assert "could not be compared" in alert.message


@pytest.mark.parametrize("was_refused", [False, True], ids=["at once", "after an older version gave up"])
async def test_unreplicated_files_are_recovered_without_the_snapshot(tmp_path, btrfs_pool, monkeypatch, was_refused):
    monkeypatch.setattr(unreplicated_files, "_CLOCK_SLACK_S", 0.0)
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b = await site.add("ab")
        (old,) = await site.create(a)
        for name in ("removed-later", "rewritten"):
            (old / name).write_text("replicated")
        site.arrange(a, b)
        await a.deliver(b)
        delivered_s = time.time()
        # The kernel's clock for files advances in steps.
        await until(lambda: (old / "late").write_text("late") and (old / "late").stat().st_ctime > delivered_s)
        os.utime(old / "late", (0, 0))
        (old / "rewritten").write_text("late")
        await site.fail_over(a, b)
        live = await b.host.mount("data")
        (live / "removed-later").unlink()
        for snapshot in a.list_snapshots():
            btrfs.delete_subvolume(snapshot)
        (key,) = site.world.state.kept_copies
        if was_refused:
            site.world.feed.accepted(ReportComparisons("a", {key: Comparison(problem="no snapshot")}))

        await rejoin_former_writer(site, a, b)
        await until(lambda: not site.world.state.kept_copies[key].comparison.problem)
        assert site.world.state.kept_copies[key].comparison == Comparison(missing=1, modified=1)
        assert await b.nodes.call("a", RECOVER_KEPT, UnreplicatedFileSelection(key)) == 1
        assert {each.name: each.read_text() for each in live.iterdir()} == {"late": "late", "rewritten": "replicated"}
        assert not site.world.state.kept_copies[key].expires


async def test_shared_blocks_prove_equality_until_one_byte_changes(tmp_path, btrfs_pool):
    async with open_site(tmp_path, btrfs_pool) as site:
        (a,) = await site.add("a")
        (data,) = await site.create(a)
        with (data / "file").open("w+b") as file:
            for number in range(50):
                os.pwrite(file.fileno(), os.urandom(8192), number << 20)
            btrfs.snapshot(data, a.root / "tmp/base", read_only=True)
            with (a.root / "tmp/base/file").open("rb") as base:
                assert share_all_blocks(file.fileno(), base.fileno())
                os.pwrite(file.fileno(), b"x", 45 << 20)
                assert not share_all_blocks(file.fileno(), base.fileno())
