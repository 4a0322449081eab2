"""Exports what only the cluster's registry had: built images, and the folders of a project."""

from __future__ import annotations

import hashlib
import json
import platform
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from consensus.model.cluster_image import found_version, tagged
from consensus.model.image import digest_in
from consensus.model.recovery_point import RecoveryPoint
from consensus.model.stack_contents import StackContents
from hivemind.recovery.export.outputs import create_file
from hivemind.recovery.export.point import Write
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.names import IMAGES, name_blob
from runtime.backups.repository.repository import Repository
from runtime.registry.manifests import Manifest, ManifestInvalid, parsed

_MOST_MANIFEST_BYTES = 4 << 20
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


class StoredImages:
    """The images of a recovery point. Methods raise StoreError, and OSError for their output."""

    def __init__(self, repository: Repository, point: RecoveryPoint) -> None:
        self._store = repository.open_folder(IMAGES, incarnation=point.incarnation)

    async def find(self, contents: StackContents, image: str) -> Manifest | None:
        """Return an image's manifest, preferably for this machine; None if it is from another registry."""
        if digest_in(image):
            version = found_version(iter(contents.images), image)
        else:
            version = next((row.current for row in contents.images if row.name == tagged(image)), None)
        if version is None:
            return None
        if (manifest := await self._read_manifest(version.digest)).config is None:
            own = _ARCHITECTURES.get(platform.machine())
            matching = (each for each in manifest.manifests if each.platform and each.platform.architecture == own)
            manifest = await self._read_manifest(next(matching, manifest.manifests[0]).digest)
        if missing := {*map(name_blob, _list_blobs(manifest))} - (await self._store.list_sizes()).keys():
            raise RepositoryDamaged(f"{self._store.describe(min(missing))} is missing")
        return manifest

    async def _read_manifest(self, digest: str) -> Manifest:
        try:
            return parsed(await self._store.get(name_blob(digest), _MOST_MANIFEST_BYTES))
        except ManifestInvalid as error:
            raise RepositoryDamaged(f"{self._store.describe(name_blob(digest))} is damaged: {error}") from error

    def read(self, digest: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        return self._store.read(name_blob(digest))

    async def copy(self, digest: str, write: Write) -> None:
        checksum = hashlib.sha256()
        async with self.read(digest) as pieces:
            async for piece in pieces:
                checksum.update(piece)
                write(piece)
        if f"sha256:{checksum.hexdigest()}" != digest:
            raise RepositoryDamaged(f"{self._store.describe(name_blob(digest))} does not match its digest")

    async def save(self, by_tag: Mapping[str, Manifest], folder: Path) -> None:
        """Fill an empty folder with the files of an archive for ``docker load``."""
        for digest in {digest for manifest in by_tag.values() for digest in _list_blobs(manifest)}:
            with create_file(folder / name_blob(digest)) as write:
                await self.copy(digest, write)
        blobs = {tag: [*map(name_blob, _list_blobs(manifest))] for tag, manifest in by_tag.items()}
        listed = [{"RepoTags": [tag], "Config": config, "Layers": layers} for tag, (config, *layers) in blobs.items()]
        with create_file(folder / "manifest.json") as write:
            write(json.dumps(listed).encode())


def _list_blobs(manifest: Manifest) -> list[str]:
    if manifest.config is None or not manifest.layers:
        raise RepositoryDamaged("an image has no configuration or no layers")
    return [each.digest for each in (manifest.config, *manifest.layers)]
