"""Which copies of volumes a node removes, keeps and reports, and that data is checked before it is used."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest
import trio

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.volume import Volume
from runtime import labels
from runtime.volumes import copy_reconciler
from runtime.volumes import data as data_module
from runtime.volumes.results import VolumeBusy, VolumeNotHere
from tests.runtime.volumes.hosts import Host, World


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    monkeypatch.setattr(os, "sync", lambda: None)
    return World(tmp_path)


def kept(world: World) -> list[tuple[str, str, str, int | None]]:
    copies = world.state.kept_copies.values()
    return sorted((copy.volume, copy.node_id, copy.reason, copy.size and copy.size.files) for copy in copies)


def alerts(world: World) -> list[str]:
    return sorted(alert.kind for alert in world.state.alerts.values())


def rows_on(host: Host) -> list[list[str]]:
    return sorted(sorted(rows) for rows in host.copies().values())


async def test_a_machine_that_returns_after_a_restore_keeps_its_copy(world: World) -> None:
    one, two = world.join("n1"), world.join("n2")
    await one.write("shop/v", "old")
    archive = await one.backup("shop/v")
    await one.write("shop/v", "new")
    world.lose("n1")
    await two.restore("shop/v", archive)
    assert (kept(world), alerts(world)) == ([("shop/v", "n1", "replaced", None)], [])
    one = world.bring_back(one)
    await one.clean()
    assert (kept(world), alerts(world)) == ([("shop/v", "n1", "replaced", 2)], ["copy-kept"])

    (copy_id,) = world.state.kept_copies
    world.feed.accepted(c.RestoreKeptCopy(copy_id, "v"))
    await two.clean()
    assert await one.rows("shop/v") == {"old", "new"}
    assert kept(world) == [("shop/v", "n2", "replaced", 1)]
    world.feed.accepted(c.DeleteKeptCopy(*world.state.kept_copies))
    await two.clean()
    assert (rows_on(two), alerts(world), len(world.state.discarded_copies)) == ([], [], 0)


@pytest.mark.parametrize("per_replica", [False, True])
async def test_missing_data_is_not_created_again_until_a_user_confirms(world: World, per_replica: bool) -> None:
    one, name = world.join("n1"), "shop/v-1" if per_replica else "shop/v"
    world.place("shop/v", "n1", per_replica=per_replica)
    (await one.mount(name) / "row").touch()
    assert not world.accepts(c.ResetVolume(name))
    one.prune()
    with pytest.raises(VolumeNotHere, match=rf"`hivemind volume reset {name[5:]} -n shop`"):
        await one.mount(name)
    with pytest.raises(VolumeNotHere, match="is missing on node n1"):
        await one.backup(name)
    assert (rows_on(one), alerts(world)) == ([], ["volume-missing"])
    (waiting,) = world.state.tasks
    world.feed.accepted(c.ResetVolume(name))
    assert waiting not in world.state.tasks, "its container may mount the old name"
    assert (await one.rows(name), alerts(world)) == (set(), [])


async def test_a_same_named_volume_created_by_the_engine_is_not_accepted_as_the_data(world: World) -> None:
    one = world.join("n1")
    await one.write("v", "row")
    (name,) = one.copies()
    one.prune()
    await one.engine.create_volume(name, labels={})
    with pytest.raises(VolumeNotHere):
        await one.mount("v")


async def test_data_that_returns_is_used_again(world: World, tmp_path: Path) -> None:
    one = world.join("n1")
    await one.write("v", "row")
    directory = await one.mount("v")
    directory.rename(tmp_path / "unmounted")
    await one.clean()
    assert alerts(world) == ["volume-missing"]
    (tmp_path / "unmounted").rename(directory)
    await one.clean()
    assert (alerts(world), await one.rows("v")) == ([], {"row"})


async def test_no_container_gets_a_new_volume_before_the_cluster_has_recorded_it(world: World) -> None:
    one = world.join("n1")
    await one.write("old", "row")
    world.place("new", "n1")
    world.leaderless = True
    with pytest.raises(VolumeBusy, match="no leader"):
        await one.mount("new")
    assert await one.rows("old") == {"row"}, "recorded data needs no leader"


async def test_a_backup_fails_if_the_volume_vanishes_meanwhile(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    one = world.join("n1")
    await one.write("v", "row")
    monkeypatch.setattr(data_module, "write_archive", lambda directory, *_: shutil.rmtree(directory.parent))
    with pytest.raises(VolumeNotHere):
        await one.backup("v")


async def test_a_deletion_removes_only_data_that_is_reachable(world: World) -> None:
    one, two = world.join("n1"), world.join("n2")
    await one.write("near", "a")
    await two.write("far", "b")
    world.lose("n2")
    world.feed.accepted(c.DeleteVolume("near"), c.DeleteVolume("far"))
    two = world.bring_back(two)
    await two.write("far", "c")
    await one.clean()
    await two.clean()
    assert (rows_on(one), rows_on(two), kept(world)) == ([], [["b"], ["c"]], [("far", "n2", "deleted", 1)])


@pytest.mark.parametrize("meanwhile", ["nothing", "a start", "a restart of the daemon"])
async def test_the_source_of_a_move_is_removed_only_if_it_is_known_to_be_unchanged(
    world: World, meanwhile: str
) -> None:
    one, two = world.join("n1"), world.join("n2")
    await one.write("v", "row")
    line = one.data.line("v")
    command = await two.receive("v", await one.backup("v", moving=True), moved=True)
    if meanwhile == "a start":
        await one.mount("v")
    elif meanwhile != "nothing":
        one = world.bring_back(one)
    world.feed.accepted(command)
    await one.clean()
    assert (await two.rows("v"), two.data.line("v")) == ({"row"}, line)
    assert (rows_on(one), kept(world)) == (
        ([], []) if meanwhile == "nothing" else ([["row"]], [("v", "n1", "moved", 1)])
    )


async def test_data_that_has_just_arrived_waits_for_its_record(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    one, two = world.join("n1"), world.join("n2")
    await one.write("v", "row")
    await two.receive("v", await one.backup("v", moving=True))
    await two.clean()
    assert kept(world) == []
    later_s = trio.current_time() + copy_reconciler.SETTLE_S
    with monkeypatch.context() as patch:
        patch.setattr(trio, "current_time", lambda: later_s)
        await two.clean()
    assert kept(world) == [("v", "n2", "unknown", 1)]


async def test_a_volume_created_while_the_engine_is_asked_is_not_missing(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = world.join("n1")
    look = one.provider.list_unpooled

    async def slowly():
        volumes = await look()
        monkeypatch.setattr(one.provider, "list_unpooled", look)
        await one.write("v", "row")
        return volumes

    monkeypatch.setattr(one.provider, "list_unpooled", slowly)
    await one.cleaner.reconcile_copies()
    assert (alerts(world), rows_on(one)) == ([], [["row"]])


async def test_each_node_of_a_global_app_has_its_own_checked_copy(world: World) -> None:
    one, two = world.join("n1"), world.join("n2")
    world.place_everywhere("v")
    for host in (one, two):
        (await host.mount("v") / host.node_id).touch()
    world.stop_apps()
    await two.clean()
    assert (rows_on(two), kept(world)) == ([["n2"]], [])
    two.prune()
    await two.clean()
    world.feed.accepted(c.ResetVolume("v"))
    assert (await one.rows("v"), await two.rows("v")) == ({"n1"}, set())


@pytest.mark.parametrize("level", [3, LEVEL])
async def test_name_collisions_on_a_shared_engine_are_handled(tmp_path: Path, level: int) -> None:
    world, other = World(tmp_path, level=level), World(tmp_path, level=level, cluster_id="c1-a")
    hosts = {"b-c-d": world.join("a", "one"), "c-d": world.join("a-b", "one"), "d": other.join("b-c", "one")}
    for name, host in hosts.items():
        await host.write(name, name)
    assert [await host.rows(name) for name, host in hosts.items()] == [{name} for name in hosts]
    for host in hosts.values():
        await host.clean()
    world.feed.accepted(c.DeleteVolume("c-d"))
    for host in hosts.values():
        await host.clean()
    assert (rows_on(hosts["d"]), kept(world), kept(other)) == ([["b-c-d"], ["d"]], [], [])


async def test_a_restored_cluster_offers_the_data_of_the_old_one(world: World) -> None:
    one = world.join("n1")
    await one.write("known", "a")
    backup = world.backup()
    await one.write("shop/later", "b")
    world.restore_cluster(backup, "c2")
    one = world.join("n1")
    await one.clean()
    assert kept(world) == [("known", "n1", "former_cluster", 1), ("shop/later", "n1", "former_cluster", 1)]
    with pytest.raises(VolumeNotHere, match="`hivemind stack recover default`"):
        await one.mount("known")
    for copy in list(world.state.kept_copies.values()):
        world.feed.accepted(c.RestoreKeptCopy(copy.id, copy.volume.rpartition("/")[2]))
    assert (await one.rows("known"), await one.rows("shop/later"), alerts(world)) == ({"a"}, {"b"}, [])


class TestUpgrade:
    @pytest.fixture
    def world(self, tmp_path: Path) -> World:
        return World(tmp_path, level=3)

    async def test_volumes_of_released_versions_get_an_identity(self, world: World) -> None:
        one = world.join("n1")
        for name, node_id in (("here", "n1"), ("pruned", "n1"), ("elsewhere", world.join("n2").node_id)):
            world.feed.accepted(c.CreateVolume(Volume(name=name, created_at_s=1.0, node_id=node_id)))
        for name in ("here", "elsewhere", "forgotten"):
            await one.make_legacy(name, name)
        await one.clean()
        assert (await one.rows("here"), len(one.copies())) == ({"here"}, 3)
        world.feed.accepted(c.RaiseFeatureLevel(LEVEL))
        await one.clean()
        assert kept(world) == [("elsewhere", "n1", "unknown", 1), ("forgotten", "n1", "unknown", 1)]
        assert (await one.rows("here"), one.data.line("here")) == ({"here"}, "")
        with pytest.raises(VolumeNotHere):
            await one.write("pruned", "row")
        one.prune()
        with pytest.raises(VolumeNotHere):
            await one.mount("here")

    async def test_an_older_version_finds_a_new_volume(self, world: World) -> None:
        one = world.join("n1")
        await one.write("v", "row")
        (found,) = await one.engine.list_volumes({**labels.make_node_ownership_labels("c1", "n1"), labels.VOLUME: "v"})
        assert found.name == "hivemind-c1-n1-v"

    async def test_an_earlier_copy_is_not_overwritten(self, world: World) -> None:
        one, two = world.join("n1"), world.join("n2")
        await one.write("v", "old")
        archive = await one.backup("v")
        await one.write("v", "new")
        await one.clean()
        await two.restore("v", archive)
        await one.clean()
        with pytest.raises(VolumeBusy, match="has an earlier copy"):
            await one.restore("v", archive)
        assert rows_on(one) == [["new", "old"]]
