"""Tests reconciliation of volume data on a node: removal, retention, reporting, and checks before use."""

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
def cluster_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    monkeypatch.setattr(os, "sync", lambda: None)
    return World(tmp_path)


def list_retained_data(world: World) -> list[tuple[str, str, str, int | None]]:
    copies = world.state.kept_copies.values()
    return sorted((copy.volume, copy.node_id, copy.reason, copy.size and copy.size.files) for copy in copies)


def list_alert_kinds(world: World) -> list[str]:
    return sorted(alert.kind for alert in world.state.alerts.values())


def rows_on(host: Host) -> list[list[str]]:
    return sorted(sorted(rows) for rows in host.copies().values())


async def test_a_machine_that_returns_after_a_restore_keeps_its_copy(cluster_model: World) -> None:
    one, two = cluster_model.join("n1"), cluster_model.join("n2")
    await one.write("shop/v", "old")
    archive = await one.backup("shop/v")
    await one.write("shop/v", "new")
    cluster_model.lose("n1")
    await two.restore("shop/v", archive)
    assert (list_retained_data(cluster_model), list_alert_kinds(cluster_model)) == (
        [("shop/v", "n1", "replaced", None)],
        [],
    )
    one = cluster_model.bring_back(one)
    await one.clean()
    assert (list_retained_data(cluster_model), list_alert_kinds(cluster_model)) == (
        [("shop/v", "n1", "replaced", 2)],
        ["copy-kept"],
    )

    (copy_id,) = cluster_model.state.kept_copies
    cluster_model.feed.accepted(c.RestoreKeptCopy(copy_id, "v"))
    await two.clean()
    assert await one.rows("shop/v") == {"old", "new"}
    assert list_retained_data(cluster_model) == [("shop/v", "n2", "replaced", 1)]
    cluster_model.feed.accepted(c.DeleteKeptCopy(*cluster_model.state.kept_copies))
    await two.clean()
    assert (rows_on(two), list_alert_kinds(cluster_model), len(cluster_model.state.discarded_copies)) == ([], [], 0)


@pytest.mark.parametrize("per_replica", [False, True])
async def test_missing_data_is_not_recreated_until_a_user_confirms(cluster_model: World, per_replica: bool) -> None:
    one, name = cluster_model.join("n1"), "shop/v-1" if per_replica else "shop/v"
    cluster_model.place("shop/v", "n1", per_replica=per_replica)
    (await one.mount(name) / "row").touch()
    assert not cluster_model.accepts(c.ResetVolume(name))
    one.prune()
    with pytest.raises(VolumeNotHere, match=rf"`hivemind volume reset {name[5:]} -n shop`"):
        await one.mount(name)
    with pytest.raises(VolumeNotHere, match="is missing on node n1"):
        await one.backup(name)
    assert (rows_on(one), list_alert_kinds(cluster_model)) == ([], ["volume-missing"])
    (waiting,) = cluster_model.state.tasks
    cluster_model.feed.accepted(c.ResetVolume(name))
    assert waiting not in cluster_model.state.tasks, "its container may mount the old name"
    assert (await one.rows(name), list_alert_kinds(cluster_model)) == (set(), [])


async def test_a_same_named_volume_created_by_the_engine_is_not_accepted_as_the_data(cluster_model: World) -> None:
    one = cluster_model.join("n1")
    await one.write("v", "row")
    (name,) = one.copies()
    one.prune()
    await one.engine.create_volume(name, labels={})
    with pytest.raises(VolumeNotHere):
        await one.mount("v")


async def test_missing_data_that_reappears_is_used_again(cluster_model: World, tmp_path: Path) -> None:
    one = cluster_model.join("n1")
    await one.write("v", "row")
    directory = await one.mount("v")
    directory.rename(tmp_path / "unmounted")
    await one.clean()
    assert list_alert_kinds(cluster_model) == ["volume-missing"]
    (tmp_path / "unmounted").rename(directory)
    await one.clean()
    assert (list_alert_kinds(cluster_model), await one.rows("v")) == ([], {"row"})


async def test_no_container_gets_a_new_volume_before_the_cluster_has_recorded_it(cluster_model: World) -> None:
    one = cluster_model.join("n1")
    await one.write("old", "row")
    cluster_model.place("new", "n1")
    cluster_model.leaderless = True
    with pytest.raises(VolumeBusy, match="no leader"):
        await one.mount("new")
    assert await one.rows("old") == {"row"}, "recorded data needs no leader"


async def test_a_backup_fails_if_the_volume_vanishes_meanwhile(
    cluster_model: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = cluster_model.join("n1")
    await one.write("v", "row")
    monkeypatch.setattr(data_module, "write_archive", lambda directory, *_: shutil.rmtree(directory.parent))
    with pytest.raises(VolumeNotHere):
        await one.backup("v")


async def test_a_deletion_removes_only_data_that_is_reachable(cluster_model: World) -> None:
    one, two = cluster_model.join("n1"), cluster_model.join("n2")
    await one.write("near", "a")
    await two.write("far", "b")
    cluster_model.lose("n2")
    cluster_model.feed.accepted(c.DeleteVolume("near"), c.DeleteVolume("far"))
    two = cluster_model.bring_back(two)
    await two.write("far", "c")
    await one.clean()
    await two.clean()
    assert (rows_on(one), rows_on(two), list_retained_data(cluster_model)) == (
        [],
        [["b"], ["c"]],
        [("far", "n2", "deleted", 1)],
    )


@pytest.mark.parametrize("meanwhile", ["nothing", "a start", "a restart of the daemon"])
async def test_the_source_of_a_move_is_removed_only_if_it_is_known_to_be_unchanged(
    cluster_model: World, meanwhile: str
) -> None:
    one, two = cluster_model.join("n1"), cluster_model.join("n2")
    await one.write("v", "row")
    line = one.data.line("v")
    command = await two.receive("v", await one.backup("v", moving=True), moved=True)
    if meanwhile == "a start":
        await one.mount("v")
    elif meanwhile != "nothing":
        one = cluster_model.bring_back(one)
    cluster_model.feed.accepted(command)
    await one.clean()
    assert (await two.rows("v"), two.data.line("v")) == ({"row"}, line)
    assert (rows_on(one), list_retained_data(cluster_model)) == (
        ([], []) if meanwhile == "nothing" else ([["row"]], [("v", "n1", "moved", 1)])
    )


async def test_newly_transferred_data_is_kept_until_the_cluster_records_it(
    cluster_model: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two = cluster_model.join("n1"), cluster_model.join("n2")
    await one.write("v", "row")
    await two.receive("v", await one.backup("v", moving=True))
    await two.clean()
    assert list_retained_data(cluster_model) == []
    later_s = trio.current_time() + copy_reconciler.SETTLE_S
    with monkeypatch.context() as patch:
        patch.setattr(trio, "current_time", lambda: later_s)
        await two.clean()
    assert list_retained_data(cluster_model) == [("v", "n2", "unknown", 1)]


async def test_a_volume_created_during_the_engine_listing_is_not_reported_missing(
    cluster_model: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = cluster_model.join("n1")
    look = one.provider.list_unpooled

    async def slowly():
        volumes = await look()
        monkeypatch.setattr(one.provider, "list_unpooled", look)
        await one.write("v", "row")
        return volumes

    monkeypatch.setattr(one.provider, "list_unpooled", slowly)
    await one.cleaner.reconcile_copies()
    assert (list_alert_kinds(cluster_model), rows_on(one)) == ([], [["row"]])


async def test_each_node_of_a_global_app_has_its_own_checked_copy(cluster_model: World) -> None:
    one, two = cluster_model.join("n1"), cluster_model.join("n2")
    cluster_model.place_everywhere("v")
    for host in (one, two):
        (await host.mount("v") / host.node_id).touch()
    cluster_model.stop_apps()
    await two.clean()
    assert (rows_on(two), list_retained_data(cluster_model)) == ([["n2"]], [])
    two.prune()
    await two.clean()
    cluster_model.feed.accepted(c.ResetVolume("v"))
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
    assert (rows_on(hosts["d"]), list_retained_data(world), list_retained_data(other)) == ([["b-c-d"], ["d"]], [], [])


async def test_a_restored_cluster_offers_the_data_of_the_old_one(cluster_model: World) -> None:
    one = cluster_model.join("n1")
    await one.write("known", "a")
    backup = cluster_model.backup()
    await one.write("shop/later", "b")
    cluster_model.restore_cluster(backup, "c2")
    one = cluster_model.join("n1")
    await one.clean()
    assert list_retained_data(cluster_model) == [
        ("known", "n1", "former_cluster", 1),
        ("shop/later", "n1", "former_cluster", 1),
    ]
    with pytest.raises(VolumeNotHere, match="`hivemind stack recover default`"):
        await one.mount("known")
    for copy in list(cluster_model.state.kept_copies.values()):
        cluster_model.feed.accepted(c.RestoreKeptCopy(copy.id, copy.volume.rpartition("/")[2]))
    assert (await one.rows("known"), await one.rows("shop/later"), list_alert_kinds(cluster_model)) == (
        {"a"},
        {"b"},
        [],
    )


class TestUpgrade:
    @pytest.fixture
    def cluster_model(self, tmp_path: Path) -> World:
        return World(tmp_path, level=3)

    async def test_volumes_of_released_versions_get_an_identity(self, cluster_model: World) -> None:
        one = cluster_model.join("n1")
        for name, node_id in (("here", "n1"), ("pruned", "n1"), ("elsewhere", cluster_model.join("n2").node_id)):
            cluster_model.feed.accepted(c.CreateVolume(Volume(name=name, created_at_s=1.0, node_id=node_id)))
        for name in ("here", "elsewhere", "forgotten"):
            await one.make_legacy(name, name)
        await one.clean()
        assert (await one.rows("here"), len(one.copies())) == ({"here"}, 3)
        cluster_model.feed.accepted(c.RaiseFeatureLevel(LEVEL))
        await one.clean()
        assert list_retained_data(cluster_model) == [
            ("elsewhere", "n1", "unknown", 1),
            ("forgotten", "n1", "unknown", 1),
        ]
        assert (await one.rows("here"), one.data.line("here")) == ({"here"}, "")
        with pytest.raises(VolumeNotHere):
            await one.write("pruned", "row")
        one.prune()
        with pytest.raises(VolumeNotHere):
            await one.mount("here")

    async def test_an_older_version_finds_a_new_volume(self, cluster_model: World) -> None:
        one = cluster_model.join("n1")
        await one.write("v", "row")
        (found,) = await one.engine.list_volumes({**labels.make_node_ownership_labels("c1", "n1"), labels.VOLUME: "v"})
        assert found.name == "hivemind-c1-n1-v"

    async def test_an_earlier_copy_is_not_overwritten(self, cluster_model: World) -> None:
        one, two = cluster_model.join("n1"), cluster_model.join("n2")
        await one.write("v", "old")
        archive = await one.backup("v")
        await one.write("v", "new")
        await one.clean()
        await two.restore("v", archive)
        await one.clean()
        with pytest.raises(VolumeBusy, match="has an earlier copy"):
            await one.restore("v", archive)
        assert rows_on(one) == [["new", "old"]]
