"""Tests image layers in a backup repository: chunking, resumed uploads, damage, pruning and engine archives."""

import gzip
import io
import json
import random
import shutil
import tarfile
from contextlib import aclosing

import msgspec
import pytest
import zstandard

from consensus.model.recovery_point import SavedImage
from runtime.backups.image_archives import LayersMissing, build_docker_load_archive, store_image_archive_as_blobs
from runtime.backups.repository import image_blobs
from runtime.backups.repository.encrypted_store import EncryptedStore
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.image_blobs import BlobFolder, ImageBlobReader
from runtime.backups.repository.repository import Repository
from runtime.registry.digests import compute_digest
from tests.support.repositories import back_up, make_repository

pytestmark = pytest.mark.slow
PART = 4096
LAYER = random.Random(1).randbytes(3 * PART + 100)


@pytest.fixture
async def repository(tmp_path, monkeypatch):
    monkeypatch.setattr(image_blobs, "PART_BYTES", PART)
    monkeypatch.setattr("runtime.volumes.archives.encryption.MEMORY_BYTES", 1 << 16)
    return await make_repository(tmp_path / "repository")


@pytest.fixture
def uploads(monkeypatch):
    names, put = [], EncryptedStore.put

    async def record(store, name, data):
        names.append(name)
        return await put(store, name, data)

    monkeypatch.setattr(EncryptedStore, "put", record)
    return names


async def stream_chunks(data):
    for start in range(0, len(data), 1000):
        yield data[start : start + 1000]


async def write_blob(repository, data):
    async with aclosing(stream_chunks(data)) as pieces:
        return (await (await BlobFolder.open(repository)).write(pieces))[0]


async def read_blob(repository, digest):
    return b"".join([piece async for piece in ImageBlobReader(repository).read(digest)])


def list_objects(tmp_path):
    return sorted(each for each in tmp_path.glob("repository/clusters/first/layers/*") if ".size-" not in each.name)


async def test_blobs_of_any_size_are_stored_once_in_bounded_objects(repository, tmp_path, uploads):
    blobs = [LAYER[:size] for size in (0, 1, PART - 1, PART, PART + 1, 2 * PART, len(LAYER))] + [bytes(3 * PART)]
    for data in blobs * 2:
        assert await read_blob(repository, await write_blob(repository, data)) == data
    assert len(uploads) == len(set(uploads))
    assert max(each.stat().st_size for each in list_objects(tmp_path)) < PART + 200


@pytest.mark.parametrize("is_split", [True, False])
async def test_a_check_reads_the_objects_of_earlier_versions_once_and_finds_truncation(
    repository, tmp_path, monkeypatch, is_split
):
    async def check():
        return "".join(await ImageBlobReader(repository).list_damaged_objects(compute_digest(LAYER)))

    async def store_without_sizes():
        for folder in tmp_path.glob("repository/clusters/first/*/"):
            shutil.rmtree(folder)
        await (await BlobFolder.open(repository)).write_with_digest(
            stream_chunks(LAYER), compute_digest(LAYER), len(LAYER)
        )
        for marker in tmp_path.rglob("*.size-*"):
            marker.unlink()
        return sorted(tmp_path.glob("repository/clusters/first/*/*"))

    repository.writes_restic = is_split
    for path in await store_without_sizes():
        for is_checked_before in (False, True):
            await store_without_sizes()
            assert not (is_checked_before and await check())
            path.write_bytes(path.read_bytes()[:-1])
            assert path.name in await check()
    await store_without_sizes()
    assert not await check()
    for reader in ("_read_part", "_read_unsplit_blob"):
        monkeypatch.delattr(BlobFolder, reader)
    assert not await check()


async def test_an_interrupted_upload_resumes(repository, tmp_path, uploads):
    await write_blob(repository, LAYER)
    for name in (uploads[1], uploads[-1]):
        (list_objects(tmp_path)[0].parent / name).unlink()
    missing, uploads[:] = [uploads[1], uploads[-1]], []
    assert await (await BlobFolder.open(repository)).measure(compute_digest(LAYER)) is None
    assert await read_blob(repository, await write_blob(repository, LAYER)) == LAYER
    assert uploads == missing


async def test_the_next_backup_replaces_any_damaged_objects_without_deleting(repository, tmp_path, monkeypatch):
    digest = await write_blob(repository, LAYER)
    files = list_objects(tmp_path)
    monkeypatch.delattr(EncryptedStore, "remove_many")
    for damaged in (*([each] for each in files), [each for each in files if not each.suffix]):
        for file in damaged:
            file.write_bytes(file.read_bytes()[:-1] + b"??")
        for check in (ImageBlobReader.check, ImageBlobReader.measure):
            with pytest.raises(RepositoryDamaged, match=digest):
                await check(ImageBlobReader(repository), digest)
        await write_blob(repository, LAYER)
        assert await read_blob(repository, digest) == LAYER
        assert await ImageBlobReader(repository).measure(digest) > len(LAYER)


@pytest.mark.parametrize("size", [0, 1000, PART])
async def test_a_truncated_object_is_found_without_reading_it_and_replaced(repository, tmp_path, size):
    digest = await write_blob(repository, LAYER)
    for file in (each for each in list_objects(tmp_path) if each.stat().st_size > size):
        file.write_bytes(file.read_bytes()[:size])
        (found,) = await ImageBlobReader(repository).list_damaged_objects(digest)
        assert found.endswith(file.name)
        await write_blob(repository, LAYER)
        assert await read_blob(repository, digest) == LAYER
    await (await BlobFolder.open(repository)).prune(lambda _: False)
    assert not list(tmp_path.glob("repository/clusters/first/layers/*"))


async def test_a_reader_continues_from_another_incarnation_or_the_old_format(repository, tmp_path):
    former = Repository(repository.location, repository.key, "former")
    former.writes_restic = False
    await (await BlobFolder.open(former)).write_with_digest(stream_chunks(LAYER), compute_digest(LAYER), len(LAYER))
    digest = await write_blob(repository, LAYER)
    next(tmp_path.glob(f"repository/**/*{compute_digest(LAYER[2 * PART : 3 * PART])[7:]}")).write_bytes(b"damaged")
    assert await read_blob(repository, digest) == LAYER


async def test_a_prune_keeps_the_parts_that_needed_blobs_share(repository, tmp_path):
    kept = await write_blob(repository, LAYER)
    before = list_objects(tmp_path)
    for data in (LAYER[:PART], LAYER[: 2 * PART] + b"other", b"small"):
        await write_blob(repository, data)
    await (await BlobFolder.open(repository)).prune({kept}.__contains__)
    assert list_objects(tmp_path) == before
    assert await read_blob(repository, kept) == LAYER


async def test_the_previous_release_rejects_a_recovery_point_with_stored_images(repository):
    class ReleasedPoint(msgspec.Struct):
        images: tuple[str, ...] = ()

    point = await back_up(repository, "shop", {}, images=(SavedImage(name="web:1", blobs=(compute_digest(b""),)),))
    with pytest.raises(msgspec.ValidationError):
        msgspec.json.decode(msgspec.json.encode(point), type=ReleasedPoint)


def pack(files):
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
    return packed.getvalue()


def compress_in_frames(data):
    return zstandard.compress(data[:700]) + zstandard.compress(data[700:])


@pytest.mark.parametrize("compress", [bytes, gzip.compress, compress_in_frames])
async def test_an_archive_gives_the_same_blobs_however_its_layers_are_compressed(repository, compress):
    base, empty = pack({"{odd": LAYER}), bytes(1024)
    layers = [base, empty, empty]
    config = json.dumps({"rootfs": {"diff_ids": list(map(compute_digest, layers))}}).encode()
    files = {"a": compress(empty), "b": config, "VERSION": b"1.0", "c": compress(base)}
    files["manifest.json"] = b'[{"Config": "b", "Layers": ["c", "a", "a"]}]'
    folder = await BlobFolder.open(repository)
    found = await store_image_archive_as_blobs(folder, stream_chunks(pack(files)))
    assert found == [(compute_digest(each), len(each)) for each in (config, *layers)]

    image = SavedImage(name="web", blobs=tuple(each for each, _ in found), sizes=tuple(each for _, each in found))
    archive = b"".join([piece async for piece in build_docker_load_archive(ImageBlobReader(repository), image)])
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        (entry,) = json.load(tar.extractfile("manifest.json"))
        assert [tar.extractfile(name).read() for name in (entry["Config"], *entry["Layers"])] == [config, *layers]

    for lacking in ("b", "c", "manifest.json"):
        with pytest.raises(LayersMissing):
            await store_image_archive_as_blobs(
                folder, stream_chunks(pack({name: files[name] for name in files if name != lacking}))
            )
