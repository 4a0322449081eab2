"""Tests the local index cache, which avoids loading index files and never changes results."""

import os
import random
import shutil
import sqlite3
from contextlib import closing

import pytest

import runtime.backups.repository.restic.pruning  # noqa: F401 (a later import would keep the patched PACK_BYTES)
from consensus.model.recovery_point import make_point_id
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.restic import index, index_cache, packs
from runtime.volumes.backups import increment_format
from tests.runtime.backups.repository.test_restic_format import DAY_S, ONE, corrupt_file, list_packs, restore
from tests.support.repositories import back_up, make_repository
from tests.support.restic import describe_tree

pytestmark = pytest.mark.slow


class Site:
    """A volume with one backup, a node that has saved the index, and another node without a cache."""

    def __init__(self, other, home):
        self.other, self.home, self.root, self.day = other, home, home / "volume", 0
        self.node = Repository(other.location, other.key, "first", home / "cache")
        self.folder, self.saved = (
            home / "repository/clusters/first/restic/shop",
            home / "cache/shop" / index_cache.FOLDER,
        )

    async def back_up(self, repository, root=None):
        self.day += 2
        return await back_up(repository, "shop", {"data": root or self.root}, at_s=self.day * DAY_S)

    async def prune(self, repository):
        await repository.prune("shop", ONE, before_s=(self.day + 1) * DAY_S)

    async def check_next_backup(self):
        point = await self.back_up(self.node)
        await self.prune(self.node)
        for reader in (self.node, self.other):
            assert await restore(reader, point, self.home / "copy") == describe_tree(self.root)
        await self.other.check_restic_only_objects(point)
        assert len(list_packs(self.folder)) == len(os.listdir(self.folder / "index"))


@pytest.fixture
async def site(repository, tmp_path, monkeypatch):
    monkeypatch.setattr(increment_format, "SETTLED_S", -60)
    monkeypatch.setattr(packs, "PACK_BYTES", 35_000)
    site = Site(repository, tmp_path)
    site.root.mkdir()
    for number in range(6):
        (site.root / str(number)).write_bytes(random.Random(number).randbytes(10_000))
    await site.back_up(site.node)
    return site


@pytest.fixture(params=["saved again", "left stale"])
def cache_staleness(request, monkeypatch):
    """A large index is not saved after a small change."""
    if request.param == "left stale":
        monkeypatch.setattr(index, "_MAX_STALE_SHARE", 100)


async def test_no_operation_loads_a_cached_index_file(site, monkeypatch):
    monkeypatch.setattr(index.BlobIndex, "add", None)
    point = await site.back_up(site.node)
    await site.prune(site.node)
    await site.node.check_point(point)
    await site.node.verify_objects(point, await site.node.list_objects(point))
    assert await restore(site.node, point, site.home / "copy") == describe_tree(site.root)


@pytest.mark.parametrize("damage", ["DELETE FROM blobs", "UPDATE blobs SET offset = 1", "truncated", "unwritable"])
async def test_a_damaged_cache_is_not_used(site, damage):
    (path,), before = site.saved.iterdir(), set(list_packs(site.folder))
    if damage == "truncated":
        os.truncate(path, 5000)
    elif damage == "unwritable":
        shutil.rmtree(site.saved)
        site.saved.touch()
    else:
        with closing(sqlite3.connect(path)) as database, database:
            database.execute(damage)
    await site.prune(site.node)
    await site.check_next_backup()
    assert set(list_packs(site.folder)) == before


@pytest.mark.usefixtures("cache_staleness")
@pytest.mark.parametrize("lost", [["data"], ["index"], ["data", "index"]], ids=" and ".join)
async def test_vanished_objects_are_replaced(site, lost):
    for path in [*list_packs(site.folder)[:1] * ("data" in lost), *[*site.folder.glob("index/*")] * ("index" in lost)]:
        path.unlink()
    await site.check_next_backup()


@pytest.mark.usefixtures("cache_staleness")
async def test_the_cache_survives_another_node_deleting_and_repacking(site):
    before = set(list_packs(site.folder))
    shutil.copytree(site.root, site.home / "less", ignore=shutil.ignore_patterns("[1-5]"))
    await site.back_up(site.other, site.home / "less")
    await site.prune(site.other)
    assert before.isdisjoint(list_packs(site.folder))
    await site.check_next_backup()


async def test_a_backup_survives_deletion_of_the_cache(site):
    previous, point_id = await site.node.find_previous("shop", "data"), make_point_id(3 * DAY_S, "")
    async with site.node.begin_files("shop", point_id, previous, volume="data") as backup:
        shutil.rmtree(site.home / "cache")
        (site.root / "new").write_text("new")
        await backup.upload(site.root)
        assert (await backup.finish()).added_bytes < 5000
    await site.check_next_backup()


async def test_a_restore_test_finds_a_damaged_index_file_behind_the_cache(site):
    corrupt_file(path := next(site.folder.glob("index/*")), 20)
    with pytest.raises(RepositoryDamaged, match=path.name):
        await site.node.check_restic_only_objects(await site.node.find_point("shop"))
    await site.check_next_backup()


async def test_the_cache_of_a_repository_with_another_key_is_not_used(site):
    (site.home / "repository").rename(site.home / "aside")
    (site.root / "new").write_bytes(random.Random(7).randbytes(10_000))
    other = await make_repository(site.home / "repository")
    await site.back_up(other := Repository(other.location, other.key, "first", site.home / "cache"))
    await site.prune(other)
    # Versions before 0.9.0 write no key markers.
    for marker in site.home.glob("repository/clusters/first/key-*"):
        marker.unlink()
    shutil.copytree(site.home / "aside", site.home / "repository", dirs_exist_ok=True)
    point = await site.back_up(site.node)
    assert await restore(site.other, point, site.home / "copy") == describe_tree(site.root)
