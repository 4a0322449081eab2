"""Converts between `docker save` / `docker load` archives and the blobs in a backup repository.

Docker's image stores and versions differ in how they name and compress the layers in an archive. Each layer is
therefore stored uncompressed, under the digest that the image's configuration gives for it.

Source: the Docker image specification, "Combined Image JSON + Filesystem Changeset Format".
"""

import gzip
import io
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator, Sequence
from compression import zstd
from contextlib import aclosing
from functools import partial
from typing import IO, BinaryIO, cast

import msgspec
import trio
from msgspec import Struct

from consensus.model.recovery_point import SavedImage
from runtime.backups.repository.image_blobs import BlobFolder, ImageBlobReader
from runtime.backups.repository.object_names import make_blob_name
from runtime.registry.manifests import MAX_BYTES
from runtime.tar_header_limits import SizeLimitedTarInfo
from runtime.volumes.archives.archive import CHUNK_BYTES, ArchiveError, PeekableReader, translate_archive_errors
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread

MANIFEST = "manifest.json"
_GZIP, _ZSTD = b"\x1f\x8b\x08", b"\x28\xb5\x2f\xfd"
_MAX_DOCUMENTS_BYTES = 64 << 20


class _ManifestEntry(Struct, frozen=True, rename="pascal"):
    config: str
    repo_tags: list[str] | None = None
    layers: list[str] | None = None


class _RootFs(Struct, frozen=True):
    diff_ids: list[str] | None = None


class _ImageConfig(Struct, frozen=True):
    rootfs: _RootFs


class LayersMissing(ArchiveError):
    """The engine's export lacks some of the image's layers.

    The containerd image store does not download a layer that it has unpacked before, and so cannot export it.
    """


def encode_manifest(images: Iterable[tuple[str, Sequence[str]]]) -> bytes:
    """Encode the manifest of a `docker load` archive.

    Each item of `images` is a tag, or "", with the digests of the image's configuration and layers.
    """
    named = ((tag, [*map(make_blob_name, digests)]) for tag, digests in images)
    return msgspec.json.encode(
        [_ManifestEntry(config, [tag] if tag else None, layers) for tag, (config, *layers) in named]
    )


def list_layer_digests(config: bytes) -> list[str]:
    """Return the digests of an image's uncompressed layers. Raises ArchiveError."""
    try:
        return msgspec.json.decode(config, type=_ImageConfig).rootfs.diff_ids or []
    except msgspec.MsgspecError as error:
        raise ArchiveError(f"the image's configuration is invalid: {error}") from error


async def store_image_archive_as_blobs(folder: BlobFolder, archive: AsyncIterator[bytes]) -> list[tuple[str, int]]:
    """Store one image's archive, and return the (digest, size) of its configuration and of each layer.

    The archive's files come in any order, so layers are stored before it is known which image they belong to. Raises
    ArchiveError, StoreError and any error from `archive`.
    """
    documents, sizes = dict[str, bytes](), dict[str, int]()
    members = _read_tar_members(cast(IO[bytes], BlockingChunkReader(archive, gathers=True)))
    with translate_archive_errors():
        while (member := await trio.to_thread.run_sync(next, members, None)) is not None:
            name, content = member
            if isinstance(content, bytes):
                documents[name] = content
                if sum(map(len, documents.values())) > _MAX_DOCUMENTS_BYTES:
                    raise ArchiveError("the image has too much metadata")
            else:
                sizes.update([await store_layer(folder, content)])
    config = _find_image_config(documents)
    if config is None or not sizes.keys() >= set(layers := list_layer_digests(config)):
        raise LayersMissing("the engine does not export all its layers")
    return [await store_layer(folder, io.BytesIO(config)), *((digest, sizes[digest]) for digest in layers)]


async def store_layer(folder: BlobFolder, layer: IO[bytes]) -> tuple[str, int]:
    """Store a possibly compressed layer, and return its uncompressed digest and size.

    Raises ArchiveError, StoreError and any error from `layer`.
    """
    with translate_archive_errors():
        async with aclosing(iterate_in_thread(_decompress(layer))) as pieces:
            return await folder.write(pieces)


def _find_image_config(documents: dict[str, bytes]) -> bytes | None:
    try:
        entries = msgspec.json.decode(documents.get(MANIFEST, b"null"), type=list[_ManifestEntry] | None)
    except msgspec.MsgspecError as error:
        raise ArchiveError(f"the image's {MANIFEST} is invalid: {error}") from error
    return documents.get(entries[0].config) if entries else None


def _read_tar_members(source: IO[bytes]) -> Iterator[tuple[str, bytes | IO[bytes]]]:
    """Yield each file in the archive by name: metadata documents as bytes, and layers as streams."""
    with tarfile.open(fileobj=source, mode="r|", bufsize=CHUNK_BYTES, tarinfo=SizeLimitedTarInfo) as tar:
        for member in tar:
            if not member.isfile() or (file := tar.extractfile(member)) is None:
                continue
            if member.size > MAX_BYTES:
                yield member.name, file
            else:
                data = file.read()
                # Tar headers contain zero bytes, and text does not.
                is_layer = data.startswith((_GZIP, _ZSTD)) or b"\0" in data or member.name.endswith("/layer.tar")
                yield member.name, io.BytesIO(data) if is_layer else data
    while source.read(CHUNK_BYTES):
        continue


def _decompress(layer: IO[bytes]) -> Iterator[bytes]:
    ahead = PeekableReader(layer)
    start, plain = ahead.peek(4), cast(BinaryIO, ahead)
    if start.startswith(_GZIP):
        plain = cast(BinaryIO, gzip.GzipFile(fileobj=plain, mode="rb"))
    elif start.startswith(_ZSTD):
        # The format zstd:chunked has a frame for each file.
        plain = cast(BinaryIO, zstd.ZstdFile(plain))
    yield from iter(partial(plain.read, CHUNK_BYTES), b"")


async def build_docker_load_archive(blobs: ImageBlobReader, image: SavedImage) -> AsyncGenerator[bytes]:
    """Yield a `docker load` archive of the image, without a tag.

    The manifest comes last, so that no engine loads a truncated archive.
    """
    for digest, size in dict(zip(image.blobs, image.sizes, strict=True)).items():
        yield _encode_tar_header(make_blob_name(digest), size)
        async with aclosing(blobs.read(digest)) as pieces:
            async for piece in pieces:
                yield piece
        yield bytes(-size % tarfile.BLOCKSIZE)
    manifest = encode_manifest([("", image.blobs)])
    yield _encode_tar_header(MANIFEST, len(manifest)) + manifest
    yield bytes(-len(manifest) % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE)


def _encode_tar_header(name: str, size: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = size
    return member.tobuf()
