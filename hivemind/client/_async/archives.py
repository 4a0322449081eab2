"""Client methods that stream large downloads and uploads: backups, volume data, files and build contexts."""

import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any
from urllib.parse import urlencode

from hivemind.client import models
from hivemind.client._async.operations import AsyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class AsyncArchiveMethods(AsyncOperations):
    """The client methods that download or upload archives and files as streams of chunks."""

    async def backup(self, write: Callable[[bytes], object], *, consistent: bool = True) -> None:
        """Download a backup of the replicated state for `hivemind admin restore`, passing each chunk to `write`.

        A `consistent` backup contains every change that was acknowledged before the call. Otherwise the contacted node
        uses its own copy of the state, which works even without a leader.
        """
        async with self.download("/cluster/backup", consistent=consistent) as pieces:
            async for piece in pieces:
                write(piece)

    def backup_volume(
        self,
        name: str,
        *,
        compression: str = "zstd",
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a volume's data as a tar archive, compressed with ``zstd`` or ``gzip``.

        The iterator raises if the archive is incomplete.
        """
        return self.download(f"/volumes/{path_part(name)}/backup", compression=compression)

    def backup_kept_copy(
        self,
        copy_id: str,
        *,
        compression: str = "zstd",
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a retained copy of a volume as a compressed tar archive. The iterator raises if the archive is
        incomplete.
        """
        return self.download(f"/kept-copies/{path_part(copy_id)}/backup", compression=compression)

    def fetch_kept_files(
        self,
        copy_id: str,
        *,
        under: str | None = None,
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream the unreplicated files of a retained volume copy as a gzipped tar archive.

        `under` limits it to a path.
        """
        query = {} if under is None else {"under": under}
        return self.download(f"/kept-copies/{path_part(copy_id)}/files/archive", **query)

    def read_stored_backup(
        self,
        schedule: str,
        backup: str,
        *,
        node: str | None = None,
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a stored backup of a backup schedule, as an unencrypted, compressed tar archive or database dump."""
        return self.download(f"/backup-schedules/{path_part(schedule)}/backups/{path_part(backup)}", node=node)

    def build_image(
        self,
        image: str,
        context: AsyncIterator[bytes],
        *,
        namespace: str | None = None,
        options: Mapping[str, Any] = {},
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Build an image from a tar archive that contains a Dockerfile, and store it in the cluster.

        The response has one JSON object per line. Each line of build output is in `log`. The last object has either
        `digest` or `error`.
        """
        text = json.dumps(dict(options))
        return self.exchange("/images/build", context, image=image, namespace=namespace or self.namespace, options=text)

    async def restore_volume(
        self,
        name: str,
        pieces: AsyncIterator[bytes],
        *,
        node: str | None = None,
    ) -> models.VolumeData:
        """Replace a volume's data with the contents of an archive. If this fails, the volume is unchanged."""
        answer = await self.upload(f"/volumes/{path_part(name)}/restore", pieces, node=node)
        return typed(answer.data, models.VolumeData)

    async def sync_volume(self, name: str, pieces: AsyncIterator[bytes], *, dry_run: bool = False) -> models.SyncReport:
        """Apply a folder's changes to a volume, from an archive in the format that `hivemind stack deploy` creates."""
        answer = await self.upload(f"/volumes/{path_part(name)}/sync", pieces, dry_run=dry_run)
        return typed(answer.data, models.SyncReport)

    def read_volume_file(self, name: str, path: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a file from a volume or a snapshot."""
        return self.download(f"/volumes/{path_part(name)}/file?{_query(path)}")

    async def write_volume_file(
        self,
        name: str,
        path: str,
        pieces: AsyncIterator[bytes],
        *,
        version: str | None = None,
    ) -> models.UploadedFile:
        """Create or replace a file in a volume. If `version` is given, the existing file must have that version."""
        answer = await self.upload(f"/volumes/{path_part(name)}/file?{_query(path)}", pieces, version=version)
        return typed(answer.data, models.UploadedFile)

    def read_files(
        self,
        container_id: str,
        path: str,
        *,
        container: str | None = None,
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a file or directory from a container as a tar archive."""
        # `path` clashes with the first parameter of `download`, so it is put into the query by hand.
        return self.download(f"/containers/{path_part(container_id)}/files?{_query(path)}", container=container)

    async def write_files(
        self,
        container_id: str,
        path: str,
        pieces: AsyncIterator[bytes],
        *,
        container: str | None = None,
    ) -> None:
        """Unpack a tar archive into an existing directory of a container."""
        await self.upload(f"/containers/{path_part(container_id)}/files?{_query(path)}", pieces, container=container)


def _query(path: str) -> str:
    return urlencode({"path": path})
