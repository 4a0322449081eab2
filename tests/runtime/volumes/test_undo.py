"""Tests undo of restores and syncs, and the expiry of the data retained for it."""

from pathlib import Path

import pytest

from consensus import commands as c
from consensus.model.node import ConditionKind, NodeCondition
from consensus.model.volume import Volume
from consensus.model.volume_copies import DumpLoad
from consensus.queries.backups.undo_copies import MAX_UNDO_COPIES, find_undo_copy
from hivemind.orchestrator.stacks import undo_copy_expiry as expiry
from runtime.volumes.undo import undo_copies
from tests.runtime.volumes.hosts import World, as_chunks
from tests.runtime.volumes.sync.test_folder_sync import read, write

WEEK_S = 7 * 86400


@pytest.fixture
async def host(tmp_path):
    world = World(tmp_path)
    host = world.join("a")
    world.feed.accepted(c.CreateVolume(Volume(name="v", created_at_s=1.0)))
    await host.write("v", "monday")
    return host


async def restore(host, archive):
    host.bind("v", await host.data.restore("v", as_chunks(archive)))
    return find_undo_copy(host.world.state, host.world.state.volumes["v"])


def undo_last_change(host):
    state = host.world.state
    host.world.feed.accepted(c.UndoVolume("v", find_undo_copy(state, state.volumes["v"]).id))


def list_expiring(host, after_s=0.0):
    state = host.world.state
    now_s = max(copy.kept_at_s for copy in state.kept_copies.values()) + after_s
    return [command.copy_id for command in expiry.plan_expiry(state, now_s)[0]]


async def test_a_restore_is_undone_and_so_is_the_undo(host):
    archive = await host.backup("v")
    await host.write("v", "tuesday")
    await restore(host, archive)
    await host.clean()
    (kept,) = host.world.state.kept_copies.values()
    assert (kept.size.files, await host.rows("v"), dict(host.world.state.alerts)) == (2, {"monday"}, {})
    undo_last_change(host)
    assert await host.rows("v") == {"monday", "tuesday"}
    undo_last_change(host)
    assert await host.rows("v") == {"monday"}


async def test_a_sync_is_undone_and_the_next_one_copies_the_files_again(host, tmp_path):
    local, state = tmp_path / "local", lambda: host.world.state
    write(local, {"page": "first"})
    await host.sync("v", local, overwrite=["page"])
    write(local, {"page": "second", "new/page": "new"})
    assert "`hivemind volume undo v" in (await host.sync("v", local)).kept
    copy = find_undo_copy(state(), state().volumes["v"])
    kept = read(Path((await host.provider.find_copy(copy.engine_name)).path))
    assert (kept.keys(), kept["files/page"]) == ({"changes.json", "files/page"}, "first")
    for command in (c.UndoVolume("v", copy.id), c.RestoreKeptCopy(copy.id, "v")):
        assert f"volume undo v -n default --kept-copy {copy.id}" in host.world.feed(command).message
    await host.write("v", "tuesday")
    await host.undo_sync("v")
    assert read(await host.mount("v")) == {"monday": "monday", "tuesday": "tuesday", "page": "first"}
    assert (await host.sync("v", local)).copied == ["new", "new/page", "page"]


async def test_a_sync_is_undone_after_its_volume_has_moved(host, tmp_path):
    write(local := tmp_path / "local", {"monday": "mine"})
    await host.sync("v", local, overwrite=["monday"])
    other = host.world.join("b")
    await other.restore("v", await host.backup("v", moving=True), moved=True)
    await other.undo_sync("v")
    assert read(await other.mount("v")) == {"monday": "monday"}


async def test_until_all_nodes_are_upgraded_a_large_volume_is_copied_only_for_conflicts(tmp_path, monkeypatch):
    world = World(tmp_path, level=6)
    host = world.join("a")
    world.feed.accepted(c.CreateVolume(Volume(name="v", created_at_s=1.0)))
    await host.write("v", "monday")
    monkeypatch.setattr(undo_copies, "MAX_ROUTINE_COPY_BYTES", 1)
    local = tmp_path / "local"
    for text in ("first", "second"):
        write(local, {"page": text})
        report = await host.sync("v", local, overwrite=["page"] * (text == "first"))
    assert ("not kept" in report.kept, len(host.world.state.kept_copies)) == (True, 0)
    write(local, {"monday": "mine"})
    await host.sync("v", local, overwrite=["monday"])
    undo_last_change(host)
    assert read(await host.mount("v"))["monday"] == "monday"


async def test_retained_data_expires_unless_it_may_be_the_only_copy(host):
    world, kept = host.world, await restore(host, await host.backup("v"))
    assert (list_expiring(host, WEEK_S - 1), list_expiring(host, WEEK_S)) == ([], [kept.id])
    world.lose("a")
    assert (list_expiring(host, WEEK_S), world.accepts(c.ExpireKeptCopy(kept.id))) == ([], False)
    host = world.bring_back(host)
    world.feed.accepted(c.ExpireKeptCopy(kept.id))
    await host.clean()
    assert len(host.copies()) == 1


async def test_data_on_a_lost_node_never_expires_and_an_undo_returns_to_it(host):
    world, other = host.world, host.world.join("b")
    world.lose("a")
    world.feed.accepted(c.ResetVolume("v"))
    await other.write("v", "tuesday")
    host = world.bring_back(host)
    await host.clean()
    assert list_expiring(host, 100 * WEEK_S) == []
    undo_last_change(host)
    assert await host.rows("v") == {"monday"}
    assert list_expiring(host, 100 * WEEK_S) == []


async def test_repeated_restores_retain_the_oldest_and_newest_data_or_only_the_newest_on_a_full_disk(host):
    archive = await host.backup("v")
    kept = [(await restore(host, archive)).id for _ in range(MAX_UNDO_COPIES + 2)]
    assert list_expiring(host) == sorted(kept[1:3])
    full = NodeCondition(kind=ConditionKind.DISK_FULL, message="full", since_s=1.0)
    host.world.feed.accepted(c.ReportConditions("a", host.world.state.nodes["a"].boot_id, (full,)))
    assert list_expiring(host) == sorted(kept[:-1])


async def test_retained_data_is_deleted_with_its_volume(host):
    await restore(host, await host.backup("v"))
    host.world.feed.accepted(c.DeleteVolume("v"))
    await host.clean()
    assert (host.copies(), dict(host.world.state.kept_copies)) == ({}, {})


async def test_neither_an_undo_nor_the_expiry_interrupts_a_restore(host):
    kept = await host.data.keep("v", "the restore of b")
    load = DumpLoad(backup="b", app="db", undo_id=kept)
    await host.provider.confirm_copy_is_live("v", await host.provider.ensure_engine_volume("v"), load)
    assert not host.world.accepts(c.UndoVolume("v", kept))
    assert list_expiring(host, WEEK_S) == []
