"""Tests backing up and loading the cluster's registry images."""

import pytest

from runtime.backups.registry_images import download_image_blobs, prune_image_blobs, upload_image_blobs
from runtime.backups.repository.image_blobs import ImageBlobReader
from runtime.registry.digests import compute_digest
from runtime.stores.store import StoreError
from tests.runtime.registry.registries import Registries
from tests.support.repositories import make_repository

pytestmark = pytest.mark.slow


@pytest.fixture
async def nodes_with_images(tmp_path, nursery, monkeypatch):
    """Node n1 has two images, and n2 has none."""
    monkeypatch.setattr("runtime.volumes.archives.encryption.MEMORY_BYTES", 8192)
    registries = Registries(tmp_path, nursery)
    await registries.join("n1")
    for name in ("web", "api"):
        await registries.nodes["n1"].push(name, name.encode())
    (tmp_path / "repository").mkdir()
    repository = await make_repository(tmp_path / "repository", "old")
    versions = [registries.image(name).current for name in ("web:1", "api:1")]
    return repository, registries.nodes["n1"], registries.nodes["n2"], versions


async def test_blobs_are_stored_once_and_loaded_after_a_prune(nodes_with_images, tmp_path):
    repository, source, target, (web, api) = nodes_with_images
    await upload_image_blobs(repository, source.content, [web])
    source.content.blobs.remove(web.blobs)
    await upload_image_blobs(repository, source.content, [web, api])
    await prune_image_blobs(repository, source.content, web.blobs.__contains__)
    await download_image_blobs(repository, target.content, [web])
    assert target.blobs == set(web.blobs)
    with pytest.raises(StoreError, match="missing"):
        await download_image_blobs(repository, target.content, [api])


async def test_a_blob_that_is_damaged_on_its_node_is_not_stored_and_stops_no_other_image(nodes_with_images):
    repository, source, _, (web, api) = nodes_with_images
    source.content.blobs.path(compute_digest(b"web")).write_bytes(b"wob")
    with pytest.raises(StoreError, match="damaged"):
        await upload_image_blobs(repository, source.content, [web, api])
    assert await ImageBlobReader(repository).list_digests() == {*web.blobs, *api.blobs} - {compute_digest(b"web")}


async def test_a_blob_that_is_damaged_in_the_repository_is_not_loaded(nodes_with_images, tmp_path):
    repository, source, target, (web, _) = nodes_with_images
    await upload_image_blobs(repository, source.content, [web])
    (file,) = tmp_path.glob(f"repository/**/*{compute_digest(b'web')[-20:]}")
    file.write_bytes(file.read_bytes()[:-1])
    with pytest.raises(StoreError, match="damaged"):
        await download_image_blobs(repository, target.content, [web])
    assert compute_digest(b"web") not in target.blobs
