"""Tests that every backup of a sequence restores exactly, and unchanged files are not opened."""

import os
import random
import sys

import pytest
import trio

from runtime.backups.repository.repository import Repository
from runtime.volumes.archives import tar_writer
from runtime.volumes.archives.archive import read_archive
from runtime.volumes.backups import increment_format
from tests.runtime.backups.repository.test_restic_format import read_volume, restore
from tests.support.released import RELEASES, unpack_release
from tests.support.repositories import back_up
from tests.support.restic import (
    change_tree,
    describe_tree,
    evict_from_page_cache,
    generate_tree,
    restore_with_restic,
    write_disk_image,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
RELEASED_BACKUP = """
import sys, trio
from pathlib import Path
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups import increment_format
from runtime.volumes.backups.location import DirectoryLocation
from tests.support.repositories import back_up

increment_format.SETTLED_S = -60
repository = Repository(DirectoryLocation(Path("../repository")), bytes.fromhex(sys.argv[1]), "first")
trio.run(back_up, repository, "shop", {"data": Path("../volume")})
"""


@pytest.fixture(autouse=True)
def settle_at_once(monkeypatch):
    monkeypatch.setattr(increment_format, "SETTLED_S", -60)


def wait_for_tick(folder):
    folder.touch()
    before_ns = folder.stat().st_ctime_ns
    wait_until(lambda: folder.touch() or folder.stat().st_ctime_ns > before_ns, 5, "the next tick", poll_s=0.002)


async def check_restores(repository, point, expected, folder):
    """Check a restore and an export, and return the size that the restore has reserved."""
    reserved = []

    async def reserve(size_bytes):
        reserved.append(size_bytes)

    (folder / "tar").mkdir(parents=True)
    assert (
        await restore(repository, point, folder / "ours", reserve=reserve, progress=(written := []).append) == expected
    )
    assert sum(written) <= reserved[0]
    read_archive(folder / "tar", await read_volume(repository, point))
    assert describe_tree(folder / "tar") == expected
    return reserved[0]


@pytest.mark.needs("restic")
@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.soak) for each in range(1, 20))])
async def test_each_recovery_point_of_a_generated_sequence_restores_exactly(repository, tmp_path, seed):
    repository, rng = Repository(repository.location, repository.key, "first", tmp_path / "cache"), random.Random(seed)
    generate_tree(root := tmp_path / "volume", rng)
    write_disk_image(root / "disk.img", rng)
    earlier = None
    for number, changes in enumerate([0, 0, *rng.sample([0, 3, 12], 3)]):
        wait_for_tick(tmp_path)
        for _ in range(changes):
            change_tree(root, rng)
        expected = describe_tree(root)
        if number % 2:
            evict_from_page_cache(root)
        point = await back_up(repository, "shop", {"data": root})
        # Version 0.7.0 refuses a snapshot with more data than its manifest declares.
        assert await check_restores(repository, point, expected, tmp_path / point.id) <= point.size_bytes
        data = point.volumes[0].data
        if earlier and not changes:
            assert (data.tree, data.size_bytes, data.files) == (earlier.tree, earlier.size_bytes, earlier.files)
        earlier = data
    folder = tmp_path / "repository/clusters/first/restic/shop"
    assert describe_tree(restore_with_restic(folder, point.id, "data", tmp_path / "restic")) == expected


async def test_a_disk_image_that_version_0_7_has_undercounted_restores(repository, tmp_path):
    """On ext4, the second backup counts fewer extents than the first has stored."""
    (root := tmp_path / "volume").mkdir()
    write_disk_image(root / "disk.img", random.Random(0))
    release = unpack_release(tmp_path / "release", RELEASES[7], "consensus", "membership", "runtime", "tests/support")
    for prepare in (describe_tree, evict_from_page_cache):
        prepare(root)
        await trio.run_process([sys.executable, "-c", RELEASED_BACKUP, repository.key.hex()], cwd=release)
    point = await repository.find_point("shop")
    size_bytes = await check_restores(repository, point, describe_tree(root), tmp_path / "copies")
    if size_bytes <= point.size_bytes:
        pytest.skip("the extents of this file system do not depend on the page cache")
    assert (await back_up(repository, "shop", {"data": root})).size_bytes == size_bytes


async def test_a_moved_directory_does_not_reuse_its_damaged_tree(repository, tmp_path):
    ((root := tmp_path / "volume") / "old").mkdir(parents=True)
    (root / "old/empty").touch()
    await back_up(repository, "shop", {"data": root})
    (trees,) = tmp_path.glob("repository/clusters/first/restic/shop/data/*/*")
    (root / "added").touch()
    await back_up(repository, "shop", {"data": root})
    trees.write_bytes(bytes(trees.stat().st_size))
    (root / "old").rename(root / "new")
    point = await back_up(repository, "shop", {"data": root})
    await check_restores(repository, point, describe_tree(root), tmp_path / "copies")


async def test_only_changed_files_are_opened(repository, tmp_path, monkeypatch):
    generate_tree(root := tmp_path / "volume", random.Random(0))
    (root / "changed").write_text("old")
    await back_up(repository, "shop", {"data": root})
    (root / "changed").write_text("longer")
    opened, open_file = [], tar_writer._open_nofollow
    monkeypatch.setattr(tar_writer, "_open_nofollow", lambda path: opened.append(path) or open_file(path))
    await back_up(repository, "shop", {"data": root})
    assert [*map(os.path.basename, opened)] == ["changed"]
