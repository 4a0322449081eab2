"""Reads selected files of a stopped container, to hash them or to copy them into a volume.

The volume's root stands for the container's. The files' parent directories keep their owners and modes, so that a site
can still write to them after the copy has been unpacked in another container.
"""

import hashlib
import posixpath
import tarfile
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import IO, cast

import trio

from runtime.engine.base import Engine, VolumeState
from runtime.volumes.archives.archive import CHUNK_BYTES, translate_archive_errors, walk_archive
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.layers.container_copy import unpack_archive_into_volume
from runtime.volumes.layers.site_selection import FileSelection, list_parent_folders
from runtime.volumes.thread_streams import BlockingChunkReader
from runtime.waiting import open_first_error_nursery

_TOP = "root"
_MAX_QUEUED_CHUNKS = 4

_Visit = Callable[[tarfile.TarInfo, Iterable[bytes]], None]
"""Receives a member, named by its absolute path, and its contents. It is called in a worker thread."""


async def compute_digest(engine: Engine, engine_id: str, selection: FileSelection) -> str:
    """Return a digest of the selected files that ignores their times, or "" if there are only directories.

    Raises EngineError and VolumeError.
    """
    digest, count = hashlib.sha256(), 0

    def add(member: tarfile.TarInfo, chunks: Iterable[bytes]) -> None:
        nonlocal count
        count += not member.isdir()
        digest.update(repr((member.name, member.type, member.mode, member.uid, member.linkname, member.size)).encode())
        for chunk in chunks:
            digest.update(chunk)

    await _visit_files(engine, engine_id, selection, add)
    return digest.hexdigest() if count else ""


async def copy_into_volume(
    engine: Engine, engine_id: str, selection: FileSelection, volume: VolumeState, labels: Mapping[str, str]
) -> None:
    """Copy the selected files into an empty volume. `labels` mark a helper container.

    Raises EngineError and VolumeError.
    """
    send, receive = trio.open_memory_channel[bytes](_MAX_QUEUED_CHUNKS)

    def pack(member: tarfile.TarInfo, chunks: Iterable[bytes]) -> None:
        member.name = _TOP + member.name
        member.linkname = _TOP + member.linkname if member.islnk() else member.linkname
        pending = member.tobuf(tarfile.PAX_FORMAT)
        for chunk in chunks:
            if len(pending) >= CHUNK_BYTES:
                trio.from_thread.run(send.send, pending)
                pending = b""
            pending += chunk
        trio.from_thread.run(send.send, pending + bytes(-member.size % tarfile.BLOCKSIZE))

    async def produce() -> None:
        await _visit_files(engine, engine_id, selection, pack)
        await send.send(bytes(2 * tarfile.BLOCKSIZE))
        send.close()

    async with open_first_error_nursery() as nursery:
        nursery.start_soon(produce)
        await unpack_archive_into_volume(engine, volume, receive, "", (), labels)


async def _visit_files(engine: Engine, engine_id: str, selection: FileSelection, visit: _Visit) -> None:
    parents = {folder for root in selection.roots for folder in list_parent_folders(root)}
    for path in sorted({*parents, *selection.roots}, key=lambda path: path.split("/")):
        with translate_disk_errors(path):
            async with engine.read_files(engine_id, path) as pieces:
                source = cast(IO[bytes], BlockingChunkReader(pieces, gathers=True))
                await trio.to_thread.run_sync(_visit_archive, source, path, selection, visit)


def _visit_archive(source: IO[bytes], path: str, selection: FileSelection, visit: _Visit) -> None:
    """Visit the selected members of the archive of `path`. Of a root's parent, read only the directory's own entry."""
    folder = posixpath.dirname(path)
    with translate_archive_errors():
        for tar, member in walk_archive(source):
            member.name = posixpath.join(folder, member.name)
            if member.islnk():
                member.linkname = posixpath.join(folder, member.linkname)
            # These would take precedence over the new names.
            member.pax_headers = {
                key: text for key, text in member.pax_headers.items() if key not in ("path", "linkpath")
            }
            if path not in selection.roots:
                visit(member, ())
                return
            if selection.includes(member.name):
                file = tar.extractfile(member) if member.isreg() else None
                visit(member, () if file is None else iter(partial(file.read, CHUNK_BYTES), b""))
