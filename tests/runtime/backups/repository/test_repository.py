"""Tests that every listed recovery point restores exactly after changes, pruning, interruptions and damage."""

import errno
import io
import itertools
import os
import random
import shutil
import tempfile
from pathlib import Path

import msgspec
import pytest
import trio
from msgspec.structs import replace

from consensus.model.recovery_point import PointRetention, RecoveryPoint, VolumeEntry, make_point_id
from runtime.backups.repository import legacy_file_backups
from runtime.backups.repository.errors import NoRepository, RepositoryDamaged, RepositoryExists, WrongPassphrase
from runtime.backups.repository.key_file import KEY_FILE
from runtime.backups.repository.repository import Repository
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.retries import StoreUnavailable
from runtime.stores.store import StoreError
from runtime.volumes.archives.archive import read_archive
from runtime.volumes.backups import increment_format
from tests.support.repositories import PASSPHRASE, back_up

pytestmark = pytest.mark.slow
DAY_S = 86_400
ONE = PointRetention(last=1, daily=0, weekly=0, monthly=0)


in_old_format = pytest.mark.parametrize("repository", ["level 6"], indirect=True)
"""For tests that know its objects. Their counterparts are in the files `test_restic_*.py`."""


@pytest.fixture(params=["level 6", "restic"])
async def repository(request, repository):
    repository.writes_restic = request.param == "restic"
    return repository


@pytest.fixture
def root(tmp_path):
    (tmp_path / "volume/folder").mkdir(parents=True)
    (tmp_path / "volume/folder/large").write_bytes(random.Random(0).randbytes(400_000))
    (tmp_path / "volume/small").write_text("confidential")
    return tmp_path / "volume"


def read_tree(root):
    return {str(path.relative_to(root)): path.read_bytes() for path in Path(root).rglob("*") if path.is_file()}


def list_objects(repository, pattern="*"):
    paths = Path(str(repository.location), "clusters").rglob(pattern)
    return sorted(path for path in paths if path.is_file() and path.name != f"key-{repository.id}")


async def restore(repository, point):
    await repository.read_contents(point)
    with tempfile.TemporaryDirectory() as folder:
        await repository.restore_files(point, point.volumes[0], Path(folder))
        return read_tree(folder)


async def test_the_location_and_the_passphrase_are_enough_to_open_a_repository(repository, root, tmp_path):
    written = await back_up(repository, "shop", {"data": root}, contents=b"confidential")
    reader = await Repository.unlock(repository.location, f"\ufeff{PASSPHRASE}\r\n")
    point = await reader.find_point("shop")
    assert point == written == await repository.write_point(written, b"repeated")
    assert (point.size_bytes, point.volumes[0].data.files) == (400_012, 2)
    assert await reader.read_contents(point) == b"confidential"
    async with reader.read_volume(point, point.volumes[0]) as pieces:
        read_archive(tmp_path / "copy", io.BytesIO(b"".join([piece async for piece in pieces])))
    assert await restore(reader, point) == read_tree(tmp_path / "copy") == read_tree(root)
    assert not any(b"confidential" in path.read_bytes() for path in list_objects(repository))
    with pytest.raises(StoreError, match="read-only"):
        await back_up(reader, "shop", {"data": root})


async def test_the_key_file_is_replaced_only_with_the_same_key(repository, root, tmp_path):
    location, path = repository.location, tmp_path / "repository" / KEY_FILE
    await back_up(repository, "shop", {"data": root})
    with pytest.raises(RepositoryExists):
        await Repository.create(location, "other", "second")
    with pytest.raises(NoRepository, match="different"):
        await Repository(location, bytes(32), "first").change_passphrase("other")
    await repository.change_passphrase("caf\u00e9")
    with pytest.raises(WrongPassphrase):
        await Repository.unlock(location, PASSPHRASE)
    for damage in (lambda: path.write_text(path.read_text().replace('"key": "', '"key": "AAAA')), path.unlink):
        damage()
        with pytest.raises(StoreError, match=f"{KEY_FILE}.*`hivemind backup passphrase`"):
            await back_up(repository, "shop", {"data": root})
        with pytest.raises(RepositoryDamaged, match="`hivemind backup passphrase`"):
            await Repository.create(location, "other", "second")
        await repository.change_passphrase("caf\u00e9")
        assert (await Repository.unlock(location, "cafe\u0301")).key == repository.key
    path.write_text('{"format": 2}')
    with pytest.raises(StoreError, match="upgrade"):
        await repository.change_passphrase("other")


async def test_an_empty_mount_point_is_an_error(repository, root, tmp_path):
    await back_up(repository, "shop", {"data": root})
    (tmp_path / "repository").rename(tmp_path / "unmounted")
    (tmp_path / "repository").mkdir()
    for call in (
        lambda: back_up(repository, "shop", {"data": root}),
        lambda: back_up(repository, "stateless", {}),
        lambda: repository.open_folder("images").put("blob", b"x"),
        lambda: repository.prune("shop", ONE, before_s=0),
        lambda: repository.change_passphrase("other"),
        repository.list_points,
        repository.probe,
    ):
        with pytest.raises(NoRepository):
            await call()
    assert not os.listdir(tmp_path / "repository")


@in_old_format
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.soak)])
async def test_a_random_history_restores_and_leaves_no_garbage(repository, root, monkeypatch, seed):
    monkeypatch.setattr(increment_format, "SETTLED_S", -60)
    monkeypatch.setattr(legacy_file_backups, "MAX_REUSED_SOURCES", 3)
    rng, expected = random.Random(seed), {}
    for day in range(1, 21):
        path = root / rng.choice("abcdefgh")
        path.touch()
        with path.open("r+b") as file:
            file.seek(rng.choice([0, 40_000, 2 << 20]))
            file.write(rng.randbytes(rng.randrange(20_000)))
        os.utime(path, (day, day))
        if rng.random() < 0.2:
            path.unlink()
        point = await back_up(repository, "shop", {"data": root}, at_s=day * DAY_S)
        expected[point.id] = read_tree(root)
        assert len(point.volumes[0].data.sources) <= 4
        await repository.prune("shop", replace(ONE, weekly=2), before_s=day * DAY_S)
        points = (await repository.list_points()).points
        for each in points:
            assert await restore(repository, each) == expected[each.id]
        assert len(list_objects(repository)) == len(points) + len({name for each in points for name in each.objects})


@in_old_format
async def test_the_repository_survives_every_interruption_of_a_backup_and_a_prune(
    repository, root, tmp_path, monkeypatch
):
    old = read_tree(root)
    await back_up(repository, "shop", {"data": root}, at_s=DAY_S)
    (root / "folder/large").write_text("new")
    shutil.copytree(tmp_path / "repository", tmp_path / "before")
    write, remove_many, left = DirectoryStore.write, DirectoryStore.remove_many, 0

    def step():
        nonlocal left
        if (left := left - 1) == 0:
            raise StoreUnavailable("interrupted")

    async def write_or_fail(store, name, pieces):
        step()
        return await write(store, name, pieces)

    async def remove_or_fail(store, names):
        for name in names:
            step()
            await remove_many(store, [name])

    monkeypatch.setattr(DirectoryStore, "write", write_or_fail)
    monkeypatch.setattr(DirectoryStore, "remove_many", remove_or_fail)
    for steps in itertools.count(1):
        shutil.rmtree(tmp_path / "repository")
        shutil.copytree(tmp_path / "before", tmp_path / "repository")
        left, run = steps, make_point_id(2 * DAY_S, str(steps))
        try:
            await back_up(repository, "shop", {"data": root}, at_s=2 * DAY_S, point_id=run)
            await repository.prune("shop", ONE, before_s=3 * DAY_S)
            break
        except StoreError:
            assert left == 0
        points = (await repository.list_points()).points
        for point in points:
            assert await restore(repository, point) == (old if point.at_s == DAY_S else read_tree(root))
        await repository.prune("shop", ONE, before_s=3 * DAY_S, failed=[run])
        assert len(list_objects(repository)) == 1 + len(points[0].objects)
    assert steps > 7


@in_old_format
@pytest.mark.parametrize("damage", ["flipped", "truncated", "emptied", "swapped", "deleted"])
async def test_damage_to_any_object_is_reported(repository, root, damage):
    point = await back_up(repository, "shop", {"data": root})
    paths = list_objects(repository)
    assert len(paths) == 4
    for path, other in zip(paths, paths[1:] + paths[:1], strict=True):
        data = path.read_bytes()
        changed = {"flipped": data[:-1] + bytes([data[-1] ^ 1]), "truncated": data[:-1], "swapped": other.read_bytes()}
        path.write_bytes(changed.get(damage, b""))
        if damage == "deleted":
            path.unlink()
        with pytest.raises(RepositoryDamaged, match=path.name):
            await (repository.check_point(point) if path.parent.name == "points" else restore(repository, point))
        path.write_bytes(data)


@in_old_format
async def test_a_damaged_newest_recovery_point_is_neither_skipped_nor_trusted(repository, root):
    first, second = [await back_up(repository, "shop", {"data": root}, at_s=day * DAY_S) for day in (1, 2)]
    for pattern in (f"{second.id}*.index", f"shop.{second.id}"):
        list_objects(repository, pattern)[0].write_text("damaged")
        before = list_objects(repository)
        with pytest.raises(RepositoryDamaged):
            await repository.prune("shop", ONE, before_s=3 * DAY_S)
        assert list_objects(repository) == before
    with pytest.raises(RepositoryDamaged, match=f"to use {first.id}"):
        await repository.find_point("shop")
    assert await repository.find_point("shop", first.id) == await repository.find_point("shop", "1970-01-02") == first


@in_old_format
async def test_a_backup_does_not_build_on_lost_data(repository, root):
    await back_up(repository, "shop", {"data": root})
    second = await back_up(repository, "shop", {"data": root})
    assert second.added_bytes < 2000
    list_objects(repository, second.volumes[0].data.sources[0].name)[0].unlink()
    with pytest.raises(RepositoryDamaged, match="missing"):
        await repository.write_point(replace(second, id=make_point_id(0, "late")), b"")
    third = await back_up(repository, "shop", {"data": root})
    assert "uploaded again" in third.volumes[0].data.warning
    assert await restore(repository, third) == read_tree(root)


async def test_a_final_pass_works_offline_and_survives_a_prune(repository, root, tmp_path):
    point_id, counted = make_point_id(DAY_S + 0.7, ""), []
    async with repository.begin_files("shop", point_id, None, volume="data", progress=counted.append) as backup:
        await backup.upload(root)
        await repository.prune("shop", ONE, before_s=DAY_S + 0.5)
        (root / "small").write_text("changed")
        expected = read_tree(root)
        (tmp_path / "repository").rename(tmp_path / "away")
        await backup.stage(root)
        (root / "small").write_text("too late")
        with trio.move_on_after(0):
            await backup.stage(root)
        (tmp_path / "away").rename(tmp_path / "repository")
        entry = VolumeEntry(name="data", consistency="frozen", data=await backup.finish())
    point = RecoveryPoint(id=point_id, incarnation="first", name="shop", at_s=DAY_S, volumes=(entry,))
    assert await restore(repository, await repository.write_point(point, b"")) == expected
    assert sum(counted) == 400_012


async def test_a_read_error_stores_nothing(repository, root, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "pread", fail)
    with pytest.raises(OSError, match="folder/large"):
        await back_up(repository, "shop", {"data": root})
    assert not [each for each in list_objects(repository) if "config" not in each.parts and "keys" not in each.parts]


async def test_only_a_user_deletes_the_recovery_points_of_another_incarnation(repository, root):
    old = [await back_up(repository, "shop", {"data": root}, at_s=day * DAY_S) for day in (1, 2)]
    second = Repository(repository.location, repository.key, "second")
    new = [await back_up(second, "shop", {"data": root}, at_s=day * DAY_S) for day in (3, 400, 5)]
    pruned = await second.prune("shop", ONE, before_s=6 * DAY_S, protect=[new[0].id])
    assert pruned.points == [new[1].id], "its clock was wrong"
    assert (await second.list_points()).points == [new[2], new[0], old[1], old[0]]
    with pytest.raises(StoreError, match="read-only"):
        await second.open_folder("state", incarnation="first").put("x", b"")
    await second.remove_point(old[0])
    assert await restore(second, old[1]) == read_tree(root)
    await second.remove_point(old[1])
    assert not any(path.stat().st_size > 1000 for path in list_objects(second) if "first" in path.parts)


async def test_manifest_contents_are_validated(repository, root):
    point = await back_up(repository, "shop", {"data": root})
    entry = point.volumes[0]
    for change in (
        {"name": "other"},
        {"incarnation": "second"},
        {"at_s": 1e300},
        {"contents": None},
        {"contents": replace(point.contents, size_bytes=1)},
        {"volumes": [replace(entry, name="../../etc")]},
        {"volumes": [replace(entry, data=replace(entry.data, name="../x"))]},
        {"volumes": [replace(entry, data=replace(entry.data, sources=(), tree=entry.data.tree[::-1]))]},
        {"volumes": [replace(entry, data=point.contents)]},
    ):
        await repository.open_folder("points").put(f"shop.{point.id}", msgspec.json.encode(replace(point, **change)))
        with pytest.raises(RepositoryDamaged):
            await restore(repository, await repository.find_point("shop"))


async def test_a_restore_writes_no_more_than_it_has_reserved(repository, root, tmp_path):
    """Version 0.7.0 could declare too small a size for a snapshot, so the size of its tree counts."""
    point, reserved = await back_up(repository, "shop", {"data": root}), []
    entry = replace(point.volumes[0], data=replace(point.volumes[0].data, size_bytes=1))
    (copy := tmp_path / "copy").mkdir()

    async def reserve(size_bytes):
        reserved.append((size_bytes, read_tree(copy)))

    if repository.writes_restic:
        await repository.restore_files(point, entry, copy, reserve=reserve)
        assert (reserved, read_tree(copy)) == ([(400_012, {})], read_tree(root))
    else:
        with pytest.raises(RepositoryDamaged, match="more data than its manifest declares"):
            await repository.restore_files(point, entry, copy, reserve=reserve)
        assert reserved == [(1, {})]
