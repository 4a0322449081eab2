"""Index the local folders that a compose project mounts, and upload them to their volumes."""

from __future__ import annotations

import gzip
import io
import os
import posixpath
import tarfile
from collections.abc import Callable, Collection
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, cast

import msgspec
import trio

from hivemind.client.address import path_part
from hivemind.exception_groups import first_error
from runtime.volumes.archives.archive import CHUNK_BYTES
from runtime.volumes.sync.folder_entries import describe_file
from runtime.volumes.sync.folder_plan import INDEX, Entry, FolderIndex, SyncReport, is_within

if TYPE_CHECKING:
    from api.formats.compose.loader.loading import FolderBackedVolume
    from hivemind.client import Client

Write = Callable[[bytes], None]


def index_folder(folder: FolderBackedVolume) -> FolderIndex:
    """Index the existing files in the mounted parts of a folder, skipping sockets, pipes and devices.

    Raises OSError.
    """
    entries: dict[str, Entry] = {}
    parts = sorted(part for part in folder.parts if (folder.path / part).exists())
    waiting = [part for part in parts if not is_within(part, set(parts) - {part})]
    tops = set(waiting)
    for parent in {parent.as_posix() for part in tops for parent in Path(part).parents[:-1]}:
        entries[parent] = describe_file(str(folder.path / parent), (folder.path / parent).stat())
    while waiting:
        name = waiting.pop()
        # As with Docker, a symlink that is itself mounted is followed.
        path = (folder.path / name).resolve() if name in tops else folder.path / name
        try:
            entry = describe_file(str(path), path.lstat())
            inner = os.listdir(path) if entry.kind == "directory" else []
        except FileNotFoundError:
            # Fail if a whole mount has vanished: treating it as empty would delete its files from the volume.
            if name in tops:
                raise
            continue
        if any("\ud800" <= letter <= "\udfff" for letter in name + entry.content):
            raise OSError(f"expected names in UTF-8, got {str(path)!r}")
        waiting += [posixpath.join(name, each) for each in inner]
        if name and entry.kind != "other":
            entries[name] = entry
    return FolderIndex(entries=entries, parts=parts, read_only=folder.read_only)


async def sync_files_to_volume(
    client: Client, name: str, folder: FolderBackedVolume, index: FolderIndex, paths: Collection[str] | None
) -> SyncReport:
    """Sync the files `paths` to the volume `name`, or do a dry run if `paths` is None.

    Raises ClientError or OSError.
    """

    def pack(write: Write) -> None:
        with (
            io.BufferedWriter(_CallbackWriter(write), CHUNK_BYTES) as sink,
            gzip.GzipFile(fileobj=cast(BinaryIO, sink), mode="wb", compresslevel=1) as packed,
            tarfile.open(fileobj=packed, mode="w|") as tar,
        ):
            data = msgspec.json.encode(index)
            tar.addfile(_make_tar_member(INDEX, len(data)), io.BytesIO(data))
            files = {index.entries[path].content: path for path in paths or () if index.entries[path].kind == "file"}
            for digest, path in files.items():
                with (folder.path / path).open("rb") as file:
                    tar.addfile(_make_tar_member(digest, os.fstat(file.fileno()).st_size), file)

    answer = await upload_packed_archive(client, f"/volumes/{path_part(name)}/sync", pack, dry_run=paths is None)
    return msgspec.convert(answer, SyncReport)


def _make_tar_member(name: str, size: int) -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.size = size
    return member


class _CallbackWriter(io.RawIOBase):
    def __init__(self, write: Write) -> None:
        self._write = write

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._write(bytes(data))
        return len(data)


async def upload_packed_archive(client: Client, path: str, pack: Callable[[Write], None], **params: Any) -> Any:
    """Run `pack` in a worker thread, stream its output in a PUT request, and return the response data.

    Raises ClientError or OSError.
    """
    send, receive = trio.open_memory_channel[bytes](1)

    async def packed() -> None:
        await trio.to_thread.run_sync(pack, lambda piece: trio.from_thread.run(send.send, piece))
        # Close only on success, so that a truncated archive cannot look complete.
        send.close()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(packed)
            answer = await client.upload(path, receive, **params)
    except BaseExceptionGroup as errors:
        raise first_error(errors) from None
    return answer.data
