"""Tests a location into which the objects of two repositories, with different keys, were copied."""

from __future__ import annotations

import shutil

import pytest

from runtime.backups.repository.errors import NoRepository
from runtime.backups.repository.image_blobs import BlobFolder
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_archive import RepositoryArchive
from runtime.stores.store import StoreError
from tests.runtime.backups.repository.test_restic_format import restore
from tests.runtime.backups.test_image_blobs import write_blob
from tests.support.repositories import back_up, make_repository
from tests.support.restic import describe_tree

pytestmark = pytest.mark.slow


@pytest.fixture
async def mixed(repository, tmp_path):
    """The first repository, copied back over a second one that has an image layer of its own."""
    (volume := tmp_path / "volume").mkdir()
    (volume / "file").write_text("first")
    await back_up(repository, "shop", {"data": volume})
    (tmp_path / "repository").rename(tmp_path / "aside")
    await write_blob(await make_repository(tmp_path / "repository"), b"layer")
    shutil.copytree(tmp_path / "aside", tmp_path / "repository", dirs_exist_ok=True)
    return Repository(repository.location, repository.key, "first")


async def test_nothing_is_backed_up_or_deleted_among_the_objects_of_another_key(mixed, tmp_path):
    before = describe_tree(tmp_path / "repository")
    (point,) = (await mixed.list_points()).points
    layers = await BlobFolder.open(mixed)
    for write in (
        mixed.probe,
        lambda: back_up(mixed, "shop", {"data": tmp_path / "volume"}),
        lambda: write_blob(mixed, b"another layer"),
        lambda: layers.prune(lambda _: False),
        RepositoryArchive(mixed, "shop", "data", ["first"]).prepare,
        lambda: mixed.remove_point(point),
    ):
        with pytest.raises(StoreError, match="objects of two backup repositories"):
            await write()
    assert describe_tree(tmp_path / "repository") == before
    assert await restore(mixed, point, tmp_path / "copy") == describe_tree(tmp_path / "volume")


async def test_a_handle_in_use_notices_objects_that_arrive_without_their_key_file(repository, mixed):
    with pytest.raises(StoreError, match="objects of two backup repositories"):
        await repository.claim_own_folder()
    with pytest.raises(StoreError, match="objects of two backup repositories"):
        await write_blob(repository, b"another layer")


async def test_a_restored_cluster_backs_up_to_its_own_folder(mixed, tmp_path):
    await back_up(Repository(mixed.location, mixed.key, "second"), "shop", {"data": tmp_path / "volume"})


async def test_a_replaced_repository_gets_no_marker(repository, tmp_path):
    shutil.rmtree(tmp_path / "repository")
    other = await make_repository(tmp_path / "repository")
    with pytest.raises(NoRepository, match=r"has a different backup repository.*`hivemind backup init`"):
        await repository.claim_own_folder()
    await other.claim_own_folder()
