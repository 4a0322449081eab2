"""Tests compatibility with restic's repository format, deduplication, and containment of damage."""

import io
import os
import random
import re
import shutil
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trio

import runtime.backups.repository.restic.compose_project  # noqa: F401 (a later import would keep the patched name)
from consensus.model.backup_selection import make_exclusion_filter
from consensus.model.recovery_point import PointRetention, RecoveryPoint, VolumeEntry, make_point_id
from runtime.backups.repository.errors import FilesDamaged, RepositoryDamaged
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.restic import directory_writer, packs, pruning, snapshot_reader, trees
from runtime.backups.repository.restic.restoring import holds_interrupted_restore
from runtime.stores import retries
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.store import StoreError
from runtime.volumes.archives.archive import read_archive
from runtime.volumes.backups import increment_format
from runtime.volumes.backups.dump_format import DumpPacker, unpack_dump
from tests.support.released import RELEASES, unpack_release
from tests.support.repositories import PASSPHRASE, back_up
from tests.support.restic import describe_tree, generate_tree, restore_with_restic, run_restic

pytestmark = pytest.mark.slow
needs_restic = pytest.mark.needs("restic")
DAY_S = 86_400
ONE = PointRetention(last=1, daily=0, weekly=0, monthly=0)


@pytest.fixture
def folder(tmp_path):
    """The stack's restic repository."""
    return tmp_path / "repository/clusters/first/restic/shop"


@pytest.fixture
def root(tmp_path, monkeypatch):
    """A volume whose files count as settled, so that a backup reads only those that have changed."""
    monkeypatch.setattr(increment_format, "SETTLED_S", -60)
    for number in range(20):
        (path := tmp_path / f"volume/{'ab'[number // 10]}/{number:02}").parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(random.Random(number).randbytes(10_000))
    return tmp_path / "volume"


async def restore(repository, point, target, **options):
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir()
    await repository.restore_files(point, point.volumes[0], target, **options)
    return describe_tree(target)


async def read_volume(repository, point):
    async with repository.read_volume(point, point.volumes[0]) as pieces:
        return io.BytesIO(b"".join([piece async for piece in pieces]))


def list_packs(folder):
    """Largest first."""
    return sorted(folder.glob("data/*/*"), key=os.path.getsize, reverse=True)


def corrupt_file(path, at):
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)


@needs_restic
@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.soak) for each in range(1, 30))])
@pytest.mark.guarantee
async def test_all_three_readers_restore_a_generated_tree_exactly(repository, folder, tmp_path, monkeypatch, seed):
    monkeypatch.setattr(trees, "_BUFFERED_BYTES", 2000)
    generate_tree(root := tmp_path / "volume", random.Random(seed))
    point, expected = await back_up(repository, "shop", {"data": root}), describe_tree(root)
    assert "no errors" in run_restic(folder, "check", "--read-data")
    assert describe_tree(restore_with_restic(folder, point.id, "data", tmp_path / "restic")) == expected
    assert await restore(repository, point, tmp_path / "ours") == expected
    (tmp_path / "tar").mkdir()
    read_archive(tmp_path / "tar", await read_volume(repository, point))
    assert describe_tree(tmp_path / "tar") == expected


async def test_our_own_readers_preserve_metadata_that_restic_drops(repository, tmp_path):
    (root := tmp_path / "volume").mkdir()
    (root / "link").symlink_to(os.fsdecode(b"\xff"))
    os.link(root / "link", root / "second", follow_symlinks=False)
    with (root / "sparse").open("wb") as file:
        file.seek(20 << 20)
        file.write(b"end")
    os.setxattr(root / "sparse", b"user.\xff", b"1")
    point = await back_up(repository, "shop", {"data": root})
    assert point.size_bytes < 10_000
    (tmp_path / "tar").mkdir()
    read_archive(tmp_path / "tar", await read_volume(repository, point))
    assert await restore(repository, point, tmp_path / "ours") == describe_tree(tmp_path / "tar") == describe_tree(root)
    assert all((tmp_path / each / "sparse").stat().st_blocks < 200 for each in ("ours", "tar"))


@needs_restic
async def test_a_dump_is_readable_after_a_passphrase_change(repository, folder, tmp_path):
    output = random.Random(0).randbytes(1500) * 1000 + bytes(1 << 20)
    packed, point_id = DumpPacker("zstd").pack(output, is_last=True), make_point_id(DAY_S, "")

    async def pieces():
        yield packed

    data = await repository.write_dump("shop", point_id, pieces(), volume="db")
    entry = VolumeEntry(name="db", consistency="dump", data=data, dump="postgres")
    point = RecoveryPoint(id=point_id, incarnation="first", name="shop", at_s=DAY_S, volumes=(entry,))
    point = await repository.write_point(point, b"")
    assert (data.size_bytes, b"".join(unpack_dump(await read_volume(repository, point)))) == (len(packed), output)
    assert restore_with_restic(folder, point.id, "db", tmp_path / "restic").read_bytes() == output
    await Repository(repository.location, repository.key, "second").change_passphrase(" cafe\u0301\n")
    assert point.id in run_restic(folder, "snapshots", passphrase="caf\u00e9")
    with pytest.raises(AssertionError, match="wrong password"):
        run_restic(folder, "snapshots")
    corrupt_file(list_packs(folder)[0], 100)
    with pytest.raises(FilesDamaged, match="the dump cannot be read"):
        await read_volume(repository, point)


@needs_restic
async def test_a_repository_of_the_last_release_remains_usable(repository, root, folder, tmp_path):
    shutil.rmtree(tmp_path / "repository/restic")
    repository.writes_restic = False
    old = await back_up(repository, "shop", {"data": root}, at_s=DAY_S)
    repository.writes_restic = True
    new = await back_up(repository, "shop", {"data": root}, at_s=2 * DAY_S)
    await repository.prune("shop", PointRetention(), before_s=3 * DAY_S)
    for point in (old, new):
        assert await restore(repository, point, tmp_path / "copy") == describe_tree(root)
    assert (await repository.prune("shop", ONE, before_s=3 * DAY_S)).points == [old.id]
    assert [each.suffix for each in tmp_path.glob("repository/*/*/data/shop/*")] == [".contents"]
    await repository.enable_restic_access(PASSPHRASE)
    assert "no errors" in run_restic(folder, "check")


RELEASED_PRUNE = """
import sys, trio
from pathlib import Path
from consensus.model.recovery_point import PointRetention
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.location import DirectoryLocation

repository = Repository(DirectoryLocation(Path("../repository")), bytes.fromhex(sys.argv[1]), "first")
trio.run(lambda: repository.prune("shop", PointRetention(last=1, daily=0, weekly=0, monthly=0), before_s=1e9))
"""


async def test_version_0_6_refuses_to_prune(repository, root, tmp_path):
    for day, repository.writes_restic in enumerate((False, False, True), 1):
        await back_up(repository, "shop", {"data": root}, at_s=day * DAY_S)
    before = describe_tree(tmp_path / "repository")
    release = unpack_release(tmp_path / "release", RELEASES[6], "consensus", "membership", "runtime")
    command = [sys.executable, "-c", RELEASED_PRUNE, repository.key.hex()]
    done = await trio.run_process(command, cwd=release, capture_stderr=True, check=False)
    assert b"no data of shop is deleted" in done.stderr
    assert describe_tree(tmp_path / "repository") == before


async def test_moved_and_copied_files_and_unchanged_pages_are_not_stored_again(repository, root, tmp_path, monkeypatch):
    (root / "table").write_bytes(random.Random(0).randbytes(1 << 20))
    await back_up(repository, "shop", {"data": root})
    with monkeypatch.context() as patch:
        patch.setattr(directory_writer.ZeroPaddingFileReader, "read", None)
        assert (await back_up(repository, "shop", {"data": root})).added_bytes < 500
    (root / "a").rename(root / "moved")
    shutil.copytree(root / "b", root / "copied")
    assert (await back_up(repository, "shop", {"data": root})).added_bytes < 5000
    with (root / "table").open("r+b") as file:
        file.seek(500_000)
        file.write(b"changed")
    point = await back_up(repository, "shop", {"data": root})
    assert point.added_bytes < 40_000
    assert await restore(repository, point, tmp_path / "copy") == describe_tree(root)


async def test_a_frozen_pass_hashes_only_what_has_changed(repository, root, monkeypatch):
    monkeypatch.setattr(increment_format, "SETTLED_S", 60)
    hashed, compute_id = [], directory_writer.compute_content_id
    async with repository.begin_files("shop", make_point_id(DAY_S, ""), None, volume="data") as backup:
        await backup.upload(root)
        (root / "a/00").write_text("changed")
        monkeypatch.setattr(
            directory_writer, "compute_content_id", lambda data: hashed.append(bytes(data)) or compute_id(data)
        )
        await backup.stage(root)
    assert hashed == [b"changed"]


@pytest.mark.parametrize(
    "damage",
    [
        "flipped",
        "deleted",
        *(pytest.param(each, marks=pytest.mark.soak) for each in ("truncated", "emptied", "swapped")),
    ],
)
async def test_damage_to_any_object_is_local_and_repaired(repository, root, folder, tmp_path, monkeypatch, damage):
    monkeypatch.setattr(packs, "PACK_BYTES", 110_000)
    old, expected = await back_up(repository, "shop", {"data": root}, at_s=DAY_S), describe_tree(root)
    shutil.copytree(tmp_path / "repository", tmp_path / "intact")
    paths = [*list_packs(folder), *folder.glob("index/*"), *folder.glob("snapshots/*"), folder / "config"]
    assert len(paths) == 8
    for path, other in zip(paths, [*paths[2:], *paths[:2]], strict=True):
        shutil.rmtree(tmp_path / "repository")
        shutil.copytree(tmp_path / "intact", tmp_path / "repository")
        changed = {"flipped": path.read_bytes(), "truncated": path.read_bytes()[:-600], "swapped": other.read_bytes()}
        path.write_bytes(changed.get(damage, b""))
        if damage in ("flipped", "deleted"):
            corrupt_file(path, 50) if damage == "flipped" else path.unlink()
        if path in paths[:3]:
            with pytest.raises(RepositoryDamaged, match=path.name) as caught:
                await restore(repository, old, tmp_path / "copy")
            if isinstance(caught.value, FilesDamaged):
                found = await restore(repository, old, tmp_path / "copy", lost=(lost := []))
                wrong = {
                    name.partition("/")[0] + "/" if name not in found else name
                    for name in expected
                    if found.get(name) != expected[name]
                }
                assert lost == caught.value.paths == sorted(wrong)
                assert len(lost) == (1 if damage in ("flipped", "truncated") else 10)
        else:
            assert await restore(repository, old, tmp_path / "copy") == expected
        new = await back_up(repository, "shop", {"data": root}, at_s=2 * DAY_S)
        assert ("uploaded again" in new.volumes[0].data.warning) == (path in paths[:3])
        assert new.added_bytes < 120_000
        assert await restore(repository, old, tmp_path / "copy") == expected
        await repository.prune("shop", ONE, before_s=3 * DAY_S)
        await repository.check_restic_only_objects(new)
        assert [len(list(folder.glob(each))) for each in ("data/*/*", "index/*", "marks/*")] == [3, 3, 0]


async def test_a_suspect_backup_is_read_back_and_old_damage_blocks_no_prune(repository, root, folder, tmp_path):
    old = await back_up(repository, "shop", {"data": root}, at_s=DAY_S)
    for at in (50, 15_000):
        corrupt_file(list_packs(folder)[0], at)
    (root / "a/00").unlink()
    new = await back_up(repository, "shop", {"data": root}, at_s=2 * DAY_S, is_doubtful=True)
    await repository.prune("shop", PointRetention(), before_s=3 * DAY_S)
    assert await restore(repository, new, tmp_path / "copy") == describe_tree(root)
    with pytest.raises(FilesDamaged, match=r"1 file \('a/00'\)"):
        await restore(repository, old, tmp_path / "copy")
    await repository.prune("shop", ONE, before_s=3 * DAY_S)
    assert sum(map(os.path.getsize, list_packs(folder))) < 210_000


async def test_the_cache_hides_no_damaged_tree_from_a_backup(repository, root, folder, tmp_path):
    repository = Repository(repository.location, repository.key, "first", tmp_path / "cache")
    old = await back_up(repository, "shop", {"data": root})
    await repository.prune("shop", ONE, before_s=0)
    corrupt_file(list_packs(folder)[-1], 50)
    await back_up(repository, "shop", {"data": root})
    assert await restore(repository, old, tmp_path / "copy") == describe_tree(root)


async def test_nothing_expires_while_the_newest_recovery_point_lacks_data(repository, root, folder):
    await back_up(repository, "shop", {"data": root}, at_s=DAY_S)
    before = set(list_packs(folder))
    (root / "new").write_bytes(random.Random("new").randbytes(50_000))
    new = await back_up(repository, "shop", {"data": root}, at_s=2 * DAY_S)
    max(set(list_packs(folder)) - before, key=os.path.getsize).unlink()
    with pytest.raises(RepositoryDamaged, match=r"volume data: 1 file \('new'\)"):
        await repository.check_point(new)
    with pytest.raises(RepositoryDamaged, match=new.id):
        await repository.prune("shop", ONE, before_s=3 * DAY_S)
    assert len((await repository.list_points()).points) == 2


async def test_a_restore_resumes_and_verifies_existing_files(repository, root, tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_reader, "BATCH_BYTES", 10_000)
    (root / "a/link").symlink_to("00")
    (root / "a/second").hardlink_to(root / "a/00")
    point, read_range, read = await back_up(repository, "shop", {"data": root}), DirectoryStore.read_range, []

    async def read_or_fail(store, name, start, size):
        if is_down and start > 150_000:
            raise StoreError("down")
        read.append(data := await read_range(store, name, start, size))
        return data

    monkeypatch.setattr(DirectoryStore, "read_range", read_or_fail)
    is_down, copy = True, tmp_path / "copy"
    with pytest.raises(StoreError, match="down"):
        await restore(repository, point, copy)
    assert holds_interrupted_restore(copy)
    (copy / "a/03").write_bytes(bytes(10_000))
    is_down, read[:] = False, []
    await repository.restore_files(point, point.volumes[0], copy)
    assert describe_tree(copy) == describe_tree(root)
    assert 60_000 < sum(map(len, read)) < 70_000


@pytest.mark.parametrize("names", [["..", "x"], ["a/b", "x"], ["link", "link"], ["", "x"], ["\\x2e\\x2e", "x"]])
async def test_a_snapshot_with_invalid_names_is_refused(repository, tmp_path, monkeypatch, names):
    (tmp_path / "outside").mkdir()
    (root := tmp_path / "volume/2").mkdir(parents=True)
    (root / "file").touch()
    (root.parent / "1").symlink_to(tmp_path / "outside")
    monkeypatch.setattr(
        trees, "quote_name", lambda name: dict(zip((b"1", b"2"), names, strict=True)).get(name, name.decode())
    )
    point = await back_up(repository, "shop", {"data": root.parent})
    with pytest.raises(RepositoryDamaged, match="has the name"):
        await restore(repository, point, tmp_path / "copy")
    assert not os.listdir(tmp_path / "outside")


@needs_restic
async def test_restics_locks_snapshots_and_index_files_are_respected(repository, root, folder, tmp_path, monkeypatch):
    await back_up(repository, "shop", {"data": root}, at_s=DAY_S)
    run_restic(folder, "backup", "--tag", "mine", root / "a")
    run_restic(folder, "rebuild-index")
    expected = describe_tree(root / "a")
    shutil.rmtree(root / "a")
    shutil.rmtree(root / "b")
    await back_up(repository, "shop", {"data": root}, at_s=2 * DAY_S)
    store = repository._restic.open("first", "shop", is_writable=True)
    lock = await store.add(
        "locks", store.key.encrypt_json({"time": datetime.now(UTC), "exclusive": True, "hostname": "pc"})
    )
    with retries.limit_retries_to_seconds(), pytest.raises(StoreError, match="restic on 'pc'"):
        await back_up(repository, "shop", {"data": root}, at_s=3 * DAY_S)
    with pytest.raises(StoreError, match="restic on 'pc'"):
        await repository.prune("shop", ONE, before_s=4 * DAY_S)
    (folder / "locks" / lock).unlink()
    monkeypatch.setattr(pruning, "MAX_SMALL_PACKS", 0)
    await repository.prune("shop", ONE, before_s=4 * DAY_S)
    assert "no errors" in run_restic(folder, "check", "--read-data")
    run_restic(folder, "restore", "latest", "--tag", "mine", "--target", tmp_path / "mine")
    assert describe_tree(Path(f"{tmp_path}/mine/{root}/a")) == expected


@needs_restic
@pytest.mark.parametrize(
    "patterns",
    [["*.log", "!keep.log", "/cache", "b/c/", "[^a-c]?"], ["a/**/x", "/b/*", "!/b/cache", "\\*", "#ü"]],
    ids=["names", "paths"],
)
async def test_exclude_patterns_match_like_restic(repository, tmp_path, patterns):
    root = tmp_path / "volume"
    for folder in ("", "a", "a/b/c", "b", "b/c", "cache", "a/cache", "b/cache"):
        (root / folder).mkdir(parents=True, exist_ok=True)
        for name in ("x", "xy", "ax", "1.log", ".log", "keep.log", "1.LOG", "*", "#ü"):
            (root / folder / name).write_text(name)
    await back_up(repository, "shop", {"data": root}, is_excluded=make_exclusion_filter(patterns))
    folder = tmp_path / "repository/clusters/first/restic/shop"
    ours = run_restic(folder, "ls", "latest").splitlines()[1:]
    flags = [f"--exclude={re.sub('^(!?)/', lambda match: f'{match[1]}{root}/', each)}" for each in patterns]
    run_restic(folder, "backup", str(root), "--tag", "own", *flags)
    theirs = [
        each for each in run_restic(folder, "ls", "latest", "--tag", "own").splitlines() if each.startswith(str(root))
    ]
    assert {each.removeprefix("/volume") for each in ours} == {each.removeprefix(str(root)) for each in theirs}
