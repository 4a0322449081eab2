"""Tests that pruning deletes only expired or failed backups, and scans a large stack's trees once a day."""

import itertools
import os
import random
import shutil
import tempfile
from pathlib import Path

import pytest

from consensus.model.recovery_point import PointRetention, make_point_id
from runtime.backups.repository import integrity_check_cache
from runtime.backups.repository.errors import ObjectLost, PointPinned
from runtime.backups.repository.restic.blobs import BlobStore
from tests.support.repositories import back_up
from tests.support.restic import run_restic

pytestmark = pytest.mark.slow
HOUR_S = 3600
ONE = PointRetention(last=1, daily=0, weekly=0, monthly=0)
FOLDERS = ("points", "data/shop", "restic/shop/snapshots", "restic/shop/index", "restic/shop/data")


class Shop:
    def __init__(self, repository, home):
        self.repository, self.home, self.folder = repository, home, home / "repository/clusters/first"
        (home / "volume").mkdir()

    async def back_up(self, hour):
        (self.home / "volume/file").write_bytes(random.Random(hour).randbytes(10_000))
        return await back_up(self.repository, "shop", {"data": self.home / "volume"}, at_s=hour * HOUR_S, number=hour)

    async def prune(self, hour, keep=ONE):
        await self.repository.prune("shop", keep, before_s=hour * HOUR_S)
        return await self.repository.survey("shop", before_s=hour * HOUR_S)

    async def check(self, point):
        await self.repository.check_point(point)
        await self.repository.restore_files(point, point.volumes[0], copy := Path(tempfile.mkdtemp(dir=self.home)))
        assert (copy / "file").read_bytes() == random.Random(point.number).randbytes(10_000)

    def list_data_packs(self):
        return [each for each in self.folder.glob("restic/shop/data/*/*") if each.stat().st_size > 10_000]


@pytest.fixture
def shop(repository, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    return Shop(repository, tmp_path)


def list_partial_copies():
    for count in range(1, len(FOLDERS) + 1):
        for absent in itertools.combinations(FOLDERS, count):
            marks = () if absent in (FOLDERS[:1], FOLDERS[:4]) else pytest.mark.soak
            yield pytest.param(absent, marks=marks, id="+".join(absent))


@pytest.mark.parametrize("absent", list(list_partial_copies()))
async def test_backups_into_an_unfinished_copy_destroy_nothing(shop, tmp_path, absent):
    old = [await shop.back_up(hour) for hour in (1, 2)]
    shutil.copytree(shop.folder, tmp_path / "original")
    for name in absent:
        shutil.rmtree(shop.folder / name)
    await shop.repository.mark_missing_point_as_orphan("shop", old[-1].id)
    for hour in (1000, 2000):
        new = await shop.back_up(hour)
        findings = await shop.prune(hour, ONE if "points" in absent else PointRetention(last=4))
    if "points" in absent and not set(FOLDERS[:3]) <= set(absent):
        assert findings.orphans.keys() == {each.id for each in old}
    for name in absent:
        shutil.copytree(tmp_path / "original" / name, shop.folder / name, dirs_exist_ok=True)
    assert await shop.repository.find_point("shop") == new
    for point in (*old, new):
        await shop.check(point)
    findings = await shop.prune(2001)
    assert (findings.checked, findings.damaged, findings.orphans) == ({new.id}, {}, {})
    assert len(shop.list_data_packs()) == 1


async def test_a_pin_overrides_a_recorded_failure_and_a_request(shop):
    repository, point = shop.repository, await shop.back_up(1)
    await repository.set_pinned(point, is_pinned=True)
    (shop.folder / f"points/shop.{point.id}").unlink()
    await repository.record_failures("shop", [point.id])
    await shop.back_up(2)
    assert list((await shop.prune(1000)).orphans) == [point.id]
    assert len(shop.list_data_packs()) == 2
    with pytest.raises(PointPinned):
        await repository.remove_point(*await repository.find_orphans_and_damaged())
    with pytest.raises(ObjectLost, match=f"backup rm shop {point.id}"):
        await repository.list_own_points_strictly()


async def test_leftovers_of_a_backup_are_deleted_only_once_it_is_recorded_as_failed(shop, tmp_path):
    (tmp_path / "volume/file").write_bytes(random.Random(0).randbytes(10_000))
    async with shop.repository.begin_files("shop", run := make_point_id(HOUR_S, ""), None, volume="data") as backup:
        await backup.upload(tmp_path / "volume")
        await backup.finish()
    assert not (await shop.prune(1)).orphans, "it may still run"
    await shop.back_up(2)
    assert list((await shop.prune(1000)).orphans) == [run]
    await shop.repository.record_failures("shop", [run])
    assert not (await shop.prune(1000)).orphans
    assert len(shop.list_data_packs()) == len(list(shop.folder.glob("data/shop/*"))) == 1


@pytest.mark.needs("restic")
async def test_a_snapshot_that_a_user_has_tagged_stays_until_it_is_deleted(shop):
    await shop.back_up(1)
    run_restic(shop.folder / "restic/shop", "tag", "--add", "keep")
    assert not (await shop.prune(2)).orphans
    await shop.back_up(3)
    (key,) = (await shop.prune(1000)).orphans
    assert key in run_restic(shop.folder / "restic/shop", "snapshots", "--tag", "keep")
    assert len(shop.list_data_packs()) == 2
    await shop.repository.remove_point(*await shop.repository.find_orphans_and_damaged("shop"))
    assert not (await shop.prune(1000)).orphans
    assert len(shop.list_data_packs()) == 1


async def test_the_trees_of_a_large_stack_are_scanned_daily_and_after_a_loss(shop, monkeypatch):
    monkeypatch.setattr(integrity_check_cache, "SMALL_COST", 0)
    for hour in (1, 2):
        await shop.back_up(hour)
        await shop.prune(hour)
    for hour in (3, 4):
        point = await shop.back_up(hour)
        with monkeypatch.context() as patch:
            patch.setattr(BlobStore, "refresh", None)
            assert (await shop.prune(hour)).checked == {point.id}
    assert len(shop.list_data_packs()) == 3
    await shop.prune(26)
    (pack,) = shop.list_data_packs()
    pack.unlink()
    assert (await shop.prune(27)).damaged == {point.id: (str(pack),)}


async def test_a_selection_by_time_warns_of_a_newer_recovery_point_without_a_manifest(repository, tmp_path):
    (root := tmp_path / "files").mkdir()
    old, absent, new = [await back_up(repository, "shop", {"data": root}, at_s=day * 86400) for day in (1, 2, 3)]

    async def warn(after, until_s=new.at_s):
        return "".join(await repository.warn_of_absent("shop", old.incarnation, after, until_s))

    assert not await warn(old.id)
    next(tmp_path.glob(f"repository/*/*/points/shop.{absent.id}")).unlink()
    assert not await warn(new.id)
    assert not await warn(old.id, absent.at_s - 1)
    # A point that a person has deleted is not missing.
    await repository.remove_point(new)
    for after in (old.id, ""):
        assert absent.id in await warn(after)
