"""Tests that pinned recovery points survive pruning and deletion requests."""

import pytest

from consensus.model.recovery_point import NoSuchPoint, PointRetention
from runtime.backups.repository.errors import PointPinned
from runtime.backups.repository.repository import Repository
from runtime.stores.directory_store import DirectoryStore
from tests.support.repositories import back_up

ONE = PointRetention(last=1, daily=0, weekly=0, monthly=0)


@pytest.fixture
async def older_recovery_point(repository, tmp_path):
    """The older of two points."""
    (root := tmp_path / "data").mkdir()
    points = []
    for day in (1, 2):
        (root / "file").write_text(f"day {day}")
        points.append(await back_up(repository, "shop", {"data": root}, at_s=day * 86400))
    return points[0]


async def prune(repository):
    return (await repository.prune("shop", ONE, before_s=30 * 86400)).points


async def read_restored_file(repository, point, directory):
    directory.mkdir()
    await repository.restore_files(await repository.find_point("shop", point.id), point.volumes[0], directory)
    return (directory / "file").read_text()


@pytest.mark.parametrize("incarnation", ["first", "restored"])
async def test_a_pin_applies_to_every_cluster_until_it_is_removed(
    repository, older_recovery_point, tmp_path, incarnation
):
    other = Repository(repository.location, repository.key, incarnation)
    await other.set_pinned(older_recovery_point, is_pinned=True)
    assert await prune(repository) == []
    for each in (repository, other):
        assert (await each.list_points()).pinned == {older_recovery_point.id}
        with pytest.raises(PointPinned, match=f"backup unpin shop {older_recovery_point.id}"):
            await each.remove_point(older_recovery_point)
    assert await read_restored_file(repository, older_recovery_point, tmp_path / "copy") == "day 1"
    await other.set_pinned(older_recovery_point, is_pinned=False)
    assert await prune(repository) == [older_recovery_point.id]
    assert not list(tmp_path.glob("repository/*/*/points/*pin-*"))
    with pytest.raises(NoSuchPoint):
        await other.set_pinned(older_recovery_point, is_pinned=True)


async def test_pin_changes_neither_delete_nor_overwrite_objects(repository, older_recovery_point, tmp_path):
    before = {}
    for is_pinned in (False, True, True, False, False) + (True, False) * 5 + (True,):
        await repository.set_pinned(older_recovery_point, is_pinned=is_pinned)
        assert bool((await repository.list_points()).pinned) == is_pinned
        after = {each: each.read_bytes() for each in tmp_path.glob("repository/*/*/points/*")}
        assert before.items() <= after.items()
        before = after


async def test_an_unpin_without_the_key_is_ignored(repository, older_recovery_point, tmp_path):
    await repository.set_pinned(older_recovery_point, is_pinned=True)
    (marker,) = tmp_path.glob("repository/*/*/points/*.pin-1")
    marker.with_suffix(".unpin-2").write_bytes(marker.read_bytes())
    assert await prune(repository) == []
    await repository.set_pinned(older_recovery_point, is_pinned=False)
    assert await prune(repository) == [older_recovery_point.id]


async def test_a_pin_just_before_the_deletion_is_respected(repository, older_recovery_point, tmp_path, monkeypatch):
    remove_many = DirectoryStore.remove_many

    async def pin_first(store, names):
        if f"shop.{older_recovery_point.id}" in names:
            await repository.set_pinned(older_recovery_point, is_pinned=True)
        await remove_many(store, names)

    monkeypatch.setattr(DirectoryStore, "remove_many", pin_first)
    assert await prune(repository) == []
    assert await read_restored_file(repository, older_recovery_point, tmp_path / "copy") == "day 1"


async def test_a_prune_duplicates_a_single_pin_marker(repository, older_recovery_point, tmp_path):
    await repository.set_pinned(older_recovery_point, is_pinned=True)
    # Version 0.7.0 wrote only the first marker.
    for lost in ("pin-2", "pin-1"):
        (marker,) = tmp_path.glob(f"repository/*/*/points/*.{lost}")
        marker.unlink()
        assert await prune(repository) == await prune(repository) == []
        assert len(list(tmp_path.glob("repository/*/*/points/*.pin-*"))) == 2
    await repository.set_pinned(older_recovery_point, is_pinned=False)
    assert await prune(repository) == [older_recovery_point.id]
