"""Export the container images and project folders that are stored with a recovery point."""

import platform
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from pathlib import Path

from consensus.model.cluster_image import find_image_version, tagged
from consensus.model.image import get_digest_from_reference
from consensus.model.stack_backup_contents import StackContents
from hivemind.recovery.export.exportable_point import Write
from hivemind.recovery.export.output_files import create_new_file_atomically
from runtime.backups.image_archives import MANIFEST, encode_manifest
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.image_blobs import ImageBlobReader
from runtime.backups.repository.object_names import make_blob_name
from runtime.backups.repository.repository import Repository
from runtime.registry.manifests import Manifest, ManifestInvalid, parse_manifest

_MAX_MANIFEST_BYTES = 4 << 20
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


class StoredImageReader:
    """Reads a recovery point's images from the repository.

    Methods raise StoreError, or OSError when writing output.
    """

    def __init__(self, repository: Repository) -> None:
        self._blobs = ImageBlobReader(repository)

    async def find_manifest(self, contents: StackContents, image: str) -> Manifest | None:
        """Return an image's manifest, preferring this machine's architecture, or None for an external image."""
        if get_digest_from_reference(image):
            version = find_image_version(iter(contents.images), image)
        else:
            version = next((row.current for row in contents.images if row.name == tagged(image)), None)
        if version is None:
            return None
        if (manifest := await self._read_manifest(version.digest)).config is None:
            own = _ARCHITECTURES.get(platform.machine())
            matching = (each for each in manifest.manifests if each.platform and each.platform.architecture == own)
            manifest = await self._read_manifest(next(matching, manifest.manifests[0]).digest)
        for digest in list_config_and_layer_digests(manifest):
            await self._blobs.measure(digest)
        return manifest

    async def _read_manifest(self, digest: str) -> Manifest:
        data = bytearray()
        try:
            async with self.read_blob(digest) as pieces:
                async for piece in pieces:
                    data += piece
                    if len(data) > _MAX_MANIFEST_BYTES:
                        raise ManifestInvalid("it is too large")
            return parse_manifest(bytes(data))
        except ManifestInvalid as error:
            raise RepositoryDamaged(f"image manifest {digest} is damaged: {error}") from error

    def read_blob(self, digest: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        return aclosing(self._blobs.read(digest))

    async def copy(self, digest: str, write: Write) -> None:
        async with self.read_blob(digest) as pieces:
            async for piece in pieces:
                write(piece)

    async def write_docker_archive(self, by_tag: Mapping[str, Sequence[str]], folder: Path) -> None:
        """Fill an empty folder with the contents of a ``docker load`` archive.

        `by_tag` maps each tag to the digests of its config and its layers.
        """
        for digest in {digest for digests in by_tag.values() for digest in digests}:
            with create_new_file_atomically(folder / make_blob_name(digest)) as write:
                await self.copy(digest, write)
        with create_new_file_atomically(folder / MANIFEST) as write:
            write(encode_manifest(by_tag.items()))


def list_config_and_layer_digests(manifest: Manifest) -> list[str]:
    if manifest.config is None or not manifest.layers:
        raise RepositoryDamaged("an image has no configuration or no layers")
    return [each.digest for each in (manifest.config, *manifest.layers)]
