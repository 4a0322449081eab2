# Made from _async by scripts/sync_client.py; change it there.
"""Data of any length: that of a volume, and the replicated state."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any
from urllib.parse import urlencode

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncArchiveMethods(SyncOperations):
    """Backups that the client reads, and archives that it sends."""

    def backup(self, write: Callable[[bytes], object], *, consistent: bool = True) -> None:
        """Read a backup of the replicated state, which `hivemind admin restore` takes, and give each piece to `write`.

        A `consistent` backup has all changes that were acknowledged before. Without it, the asked node answers from its
        own copy, even if there is no leader.
        """
        with self.download("/cluster/backup", consistent=consistent) as pieces:
            for piece in pieces:
                write(piece)

    def backup_volume(
        self,
        name: str,
        *,
        compression: str = "zstd",
    ) -> AbstractContextManager[Iterator[bytes]]:
        """Read the data of a volume as a tar archive, compressed with ``zstd`` or ``gzip``, piece by piece.

        The iterator raises if the archive is incomplete.
        """
        return self.download(f"/volumes/{path_part(name)}/backup", compression=compression)

    def backup_kept_copy(
        self,
        copy_id: str,
        *,
        compression: str = "zstd",
    ) -> AbstractContextManager[Iterator[bytes]]:
        """Read a kept copy of a volume, as `backup_volume` reads the volume."""
        return self.download(f"/kept-copies/{path_part(copy_id)}/backup", compression=compression)

    def fetch_kept_files(
        self,
        copy_id: str,
        *,
        under: str | None = None,
    ) -> AbstractContextManager[Iterator[bytes]]:
        """Read the unreplicated files of a kept copy, or those `under` a path, as a gzipped tar archive."""
        query = {} if under is None else {"under": under}
        return self.download(f"/kept-copies/{path_part(copy_id)}/files/archive", **query)

    def read_stored_backup(
        self,
        schedule: str,
        backup: str,
        *,
        node: str | None = None,
    ) -> AbstractContextManager[Iterator[bytes]]:
        """Read a stored backup of a schedule, piece by piece: a compressed tar archive or dump, without encryption."""
        return self.download(f"/backup-schedules/{path_part(schedule)}/backups/{path_part(backup)}", node=node)

    def build_image(
        self,
        image: str,
        context: Iterator[bytes],
        *,
        namespace: str | None = None,
        options: Mapping[str, Any] = {},
    ) -> AbstractContextManager[Iterator[bytes]]:
        """Build an image from a tar archive with a Dockerfile, and store it in the cluster.

        The answer has a JSON document in each line: `log`, a line of the output; at the end `digest`, or `error`.
        """
        text = json.dumps(dict(options))
        return self.exchange("/images/build", context, image=image, namespace=namespace or self.namespace, options=text)

    def restore_volume(
        self,
        name: str,
        pieces: Iterator[bytes],
        *,
        node: str | None = None,
    ) -> models.VolumeData:
        """Replace the data of a volume by that of an archive, or change nothing."""
        answer = self.upload(f"/volumes/{path_part(name)}/restore", pieces, node=node)
        return typed(answer.data, models.VolumeData)

    def sync_volume(self, name: str, pieces: Iterator[bytes], *, dry_run: bool = False) -> models.SyncReport:
        """Copy the edits of a folder to a volume, from an archive as `hivemind stack deploy` makes it."""
        answer = self.upload(f"/volumes/{path_part(name)}/sync", pieces, dry_run=dry_run)
        return typed(answer.data, models.SyncReport)

    def read_volume_file(self, name: str, path: str) -> AbstractContextManager[Iterator[bytes]]:
        """Read a file of a volume or a snapshot, piece by piece."""
        return self.download(f"/volumes/{path_part(name)}/file?{_query(path)}")

    def write_volume_file(
        self,
        name: str,
        path: str,
        pieces: Iterator[bytes],
        *,
        version: str | None = None,
    ) -> models.UploadedFile:
        """Create or replace a file of a volume; with `version`, only if the present file has it."""
        answer = self.upload(f"/volumes/{path_part(name)}/file?{_query(path)}", pieces, version=version)
        return typed(answer.data, models.UploadedFile)

    def read_files(
        self,
        container_id: str,
        path: str,
        *,
        container: str | None = None,
    ) -> AbstractContextManager[Iterator[bytes]]:
        """Read a file or directory of a container as a tar archive, piece by piece."""
        # `path` is also the name of a parameter here, so it is given in the query.
        return self.download(f"/containers/{path_part(container_id)}/files?{_query(path)}", container=container)

    def write_files(
        self,
        container_id: str,
        path: str,
        pieces: Iterator[bytes],
        *,
        container: str | None = None,
    ) -> None:
        """Unpack a tar archive into an existing directory of a container."""
        self.upload(f"/containers/{path_part(container_id)}/files?{_query(path)}", pieces, container=container)


def _query(path: str) -> str:
    return urlencode({"path": path})
