"""Tests a location into which the objects of two repositories, with different keys, were copied."""

import shutil
from contextlib import aclosing

import pytest

from runtime.backups.repository import image_blobs, reuse_check
from runtime.backups.repository.errors import NoRepository
from runtime.backups.repository.image_blobs import BlobFolder
from runtime.backups.repository.key_file import KEY_FILE
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_archive import RepositoryArchive
from runtime.registry.digests import compute_digest
from runtime.stores.store import StoreError
from tests.runtime.backups.repository.test_restic_format import restore
from tests.runtime.backups.test_image_blobs import LAYER, PART, read_blob, stream_chunks, write_blob
from tests.runtime.databases import test_wal_archiver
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


def copy_without_marker(source, target):
    """Add a repository's objects as version 0.8.0 wrote them, and keep the target's key file."""
    shutil.copytree(source, target, dirs_exist_ok=True, ignore=shutil.ignore_patterns("key-*", KEY_FILE))


@pytest.fixture
async def other(tmp_path):
    (tmp_path / "volume").mkdir()
    return await make_repository(tmp_path / "other")


async def store_layer(repository):
    folder = await BlobFolder.open(repository)
    if not await folder.can_reuse(compute_digest(LAYER)):
        async with aclosing(stream_chunks(LAYER)) as pieces:
            await folder.write_with_digest(pieces, compute_digest(LAYER), len(LAYER))


@pytest.fixture(params=["one part", "several parts", "whole"])
def layout(request, repository, other, monkeypatch):
    repository.writes_restic = other.writes_restic = request.param != "whole"
    if request.param == "several parts":
        monkeypatch.setattr(image_blobs, "PART_BYTES", PART)


@pytest.mark.parametrize("was_reused", [False, True])
async def test_the_layers_of_an_unmarked_repository_are_not_reused_or_replaced(
    repository, other, layout, tmp_path, was_reused
):
    for _ in range(2 * was_reused):
        await store_layer(repository)
    await store_layer(other)
    await back_up(other, "shop", {"data": tmp_path / "volume"})
    copy_without_marker(tmp_path / "other", tmp_path / "repository")
    for _ in range(2):
        with pytest.raises(StoreError, match="may belong to another backup repository"):
            await store_layer(repository)
    if repository.writes_restic:
        with pytest.raises(StoreError, match="may belong to another backup repository"):
            await write_blob(repository, LAYER)
    assert await read_blob(Repository(repository.location, other.key), compute_digest(LAYER)) == LAYER


async def test_an_unreadable_layer_that_no_other_point_can_need_is_replaced(repository, other, layout, tmp_path):
    await store_layer(other)
    copy_without_marker(tmp_path / "other", tmp_path / "repository")
    await store_layer(repository)
    assert await read_blob(repository, compute_digest(LAYER)) == LAYER


async def test_a_reused_layer_is_read_only_once(repository, layout, monkeypatch):
    for _ in range(2):
        await store_layer(repository)
    monkeypatch.delattr(reuse_check, "read_first_bytes")
    await store_layer(repository)


@pytest.mark.parametrize("has_point", [False, True])
async def test_archiving_does_not_continue_the_wal_of_an_unmarked_repository(
    repository, other, tmp_path, monkeypatch, has_point
):
    def open_archive(*_):
        return RepositoryArchive(current, "shop", "data", ["first"])

    monkeypatch.setattr(test_wal_archiver, "open_archive", open_archive)
    scenario = test_wal_archiver.Scenario(tmp_path / "unused")
    for current in (repository, other):  # noqa: B007
        async with scenario.archiving():
            await scenario.send(100)
    if has_point:
        await back_up(other, "shop", {"data": tmp_path / "volume"})
    copy_without_marker(tmp_path / "other", tmp_path / "repository")
    current, before = repository, describe_tree(tmp_path / "repository")
    async with scenario.archiving() as archiver:
        if has_point:
            assert "may belong to another backup repository" in archiver.status.problem
            assert describe_tree(tmp_path / "repository") == before
        else:
            history, catalog = archiver.history_and_catalog
            wal = bytearray(scenario.server.wal[: test_wal_archiver.SEGMENT])
            for chunk in sorted(catalog.list_entries(history)):
                wal[chunk.start : chunk.end] = await open_archive().read(chunk)
            assert wal == scenario.server.wal
