"""Stores the files of each volume of type `folder` as an image in the cluster's registry.

The image is an OCI artifact with two layers: an archive of the files, and the record of the last sync. A sync unpacks
the archive, applies the client's edits as for a local volume, and stores the result as the image's next version.
"""

import hashlib
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import IO, cast

import msgspec
import trio

from consensus.model.cluster_image import ImageVersion
from consensus.model.volume import Volume
from consensus.store.state import State
from runtime.registry.blob_readers import BlobUnavailable
from runtime.registry.blob_store import DiskTooFull
from runtime.registry.cluster_store import Content, ImageRefused, NotStoredTwice
from runtime.registry.digests import BlobError
from runtime.registry.maintenance_plan import is_orphaned
from runtime.registry.manifests import OCI_MANIFEST, parse_manifest
from runtime.trees import remove_tree
from runtime.volumes.archives.archive import CHUNK_BYTES, read_archive, write_archive
from runtime.volumes.copying.directory_replacement import replace_contents
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.results import VolumeBusy, VolumeError, VolumeNotHere, VolumeStorageFull
from runtime.volumes.sync.folder_plan import SyncReport
from runtime.volumes.sync.folder_sync import compare_with_last_sync, sync_folder
from runtime.volumes.sync.last_sync_record import get_sync_record_path
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread

_CONFIG = "application/vnd.oci.empty.v1+json"
_ARCHIVE = "application/vnd.oci.image.layer.v1.tar+zstd"
_BASE = "application/vnd.hivemind.folder-base.v1+msgpack"


class FolderStore:
    """Reads and updates the registry images of `folder` volumes. All methods raise VolumeError.

    `staging` is a directory for unpacked files, which need not exist.
    """

    def __init__(self, content: Content, get_state: Callable[[], State], staging: Path) -> None:
        self._content = content
        self._get_state = get_state
        self._staging = staging
        # A daemon that was killed during a sync may have left a full copy there.
        remove_tree(staging)

    def find_version(self, volume: Volume) -> ImageVersion | None:
        """Return the image version with the volume's files; None if none exists or all its holders were removed."""
        state = self._get_state()
        version = state.find_registry_image(volume.image, volume.namespace)
        return None if version is None or is_orphaned(state, version) else version

    async def unpack(self, volume: Volume, version: ImageVersion, directory: Path) -> None:
        """Replace the contents of `directory` by the files of `version`."""
        with _translate_errors(volume):
            async with self._open_image_layer(volume, version, _ARCHIVE) as pieces:
                fill = partial(read_archive, read=cast(IO[bytes], BlockingChunkReader(pieces)))
                await trio.to_thread.run_sync(replace_contents, directory, fill)

    async def sync(self, volume: Volume, pieces: AsyncIterator[bytes], *, dry_run: bool) -> SyncReport:
        """Apply the edits from a client's folder to the volume. Only new containers see the changes."""
        version, read = self.find_version(volume), cast(IO[bytes], BlockingChunkReader(pieces))
        with _translate_errors(volume):
            async with self._make_staging_directory() as files:
                if version is not None:
                    await self._fetch_sync_record(volume, version, get_sync_record_path(files))
                if dry_run:
                    return await trio.to_thread.run_sync(compare_with_last_sync, files, read)
                if version is not None:
                    await self.unpack(volume, version, files)
                sync = partial(sync_folder, files, read, dry_run=False, created_at_s=0.0)
                report = await trio.to_thread.run_sync(sync)
                if not (report.conflicts or report.up_to_date):
                    await self._publish_new_version(volume, files, after=version)
                return report

    @asynccontextmanager
    async def _make_staging_directory(self) -> AsyncIterator[Path]:
        self._staging.mkdir(mode=0o700, parents=True, exist_ok=True)
        files = Path(tempfile.mkdtemp(dir=self._staging)) / "files"
        try:
            files.mkdir()
            files.chmod(0o755)
            yield files
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(remove_tree, files.parent)

    @asynccontextmanager
    async def _open_image_layer(
        self, volume: Volume, version: ImageVersion, kind: str
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        manifest = await self._content.manifest(volume.namespace, version.digest)
        layers = () if manifest is None else parse_manifest(manifest).layers
        if (digest := next((layer.digest for layer in layers if layer.media_type == kind), None)) is None:
            raise VolumeNotHere(f"image {volume.image} has no files of a volume: remove it, and deploy again")
        async with self._content.open_blob_from_holders(digest, 0, version.holders) as blob:
            yield blob.pieces

    async def _fetch_sync_record(self, volume: Volume, version: ImageVersion, path: Path) -> None:
        async with self._open_image_layer(volume, version, _BASE) as pieces, await trio.open_file(path, "wb") as file:
            async for piece in pieces:
                await file.write(piece)

    async def _publish_new_version(self, volume: Volume, files: Path, *, after: ImageVersion | None) -> None:
        archive, config = files.with_name("archive"), files.with_name("config")

        def pack() -> None:
            config.write_text("{}")
            with archive.open("wb") as file:
                write_archive(files, cast(Callable[[bytes], None], file.write), "zstd")

        await trio.to_thread.run_sync(pack)
        parts = {_CONFIG: config, _ARCHIVE: archive, _BASE: get_sync_record_path(files)}
        first, *layers = [await self._store_file_as_blob(volume, path, kind) for kind, path in parts.items()]
        manifest = {"schemaVersion": 2, "mediaType": OCI_MANIFEST, "artifactType": _BASE, "config": first}
        now = self.find_version(volume)
        if (now and now.digest) != (after and after.digest):
            raise VolumeBusy(f"another deploy has changed volume {volume.name!r} meanwhile: try again")
        image, _, tag = volume.image.rpartition(":")
        data = msgspec.json.encode({**manifest, "layers": layers})
        await self._content.publish(volume.namespace, image, data, tag=tag, origin=None)

    async def _store_file_as_blob(self, volume: Volume, path: Path, kind: str) -> dict[str, str | int]:
        """Store a file as a blob, and return its descriptor."""
        blob = await self._content.begin(volume.namespace, volume.image.rpartition(":")[0])
        try:
            with path.open("rb") as file:
                digest = f"sha256:{(await trio.to_thread.run_sync(hashlib.file_digest, file, 'sha256')).hexdigest()}"
                file.seek(0)
                await blob.write(iterate_in_thread(iter(partial(file.read, 4 * CHUNK_BYTES), b"")))
            await self._content.commit(volume.namespace, blob, digest)
        finally:
            await blob.discard()
        return {"mediaType": kind, "digest": digest, "size": blob.size}


@contextmanager
def _translate_errors(volume: Volume) -> Iterator[None]:
    try:
        with translate_disk_errors(volume.name):
            yield
    except DiskTooFull as error:
        raise VolumeStorageFull(f"volume {volume.name!r}: {error}") from error
    except (BlobUnavailable, NotStoredTwice) as error:
        raise VolumeBusy(f"volume {volume.name!r}: {error}") from error
    except (BlobError, ImageRefused) as error:
        raise VolumeError(f"volume {volume.name!r}: {error}") from error
