"""Index the local folders that a compose project mounts, and upload them to their volumes."""

import os
import posixpath
import tarfile
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.deploying.older_node_fallbacks import is_initial_sync_unsupported
from hivemind.system.exception_groups import first_error
from runtime.portable_files import WORK_PREFIX
from runtime.volumes.archives.archive import (
    CHUNK_BYTES,
    ArchiveError,
    fail_if_directory_replaced,
    write_archive,
    write_compressed,
)
from runtime.volumes.archives.tar_writer import SymlinkSafePaths, TarWriter
from runtime.volumes.sync.folder_entries import describe_file
from runtime.volumes.sync.folder_plan import INDEX, Entry, FolderIndex, SyncReport, is_within, list_parent_paths
lazy from api.formats.compose.loader.loading import FolderBackedVolume
lazy from hivemind.client import Client

Write = Callable[[bytes], None]


def _list_existing_parts(folder: FolderBackedVolume) -> list[str]:
    return sorted(part for part in folder.parts if folder.locate(part).exists())


def _list_outermost(parts: Collection[str]) -> list[str]:
    return [part for part in parts if not is_within(part, set(parts) - {part})]


def index_folder(folder: FolderBackedVolume, skipped: list[str] | None = None) -> FolderIndex:
    """Index the existing files in the mounted parts of a folder, skipping sockets, pipes and devices.

    Raises OSError, also for an unreadable file or a name that is not UTF-8. If `skipped` is given, such paths are added
    to it instead, and a sync leaves them unchanged.
    """
    entries: dict[str, Entry] = {}
    parts = _list_existing_parts(folder)
    tops = {*_list_outermost(parts), *folder.moved.keys() & parts}
    waiting = sorted(tops)
    for parent in {parent.as_posix() for part in tops for parent in Path(part).parents[:-1]}:
        # The former parent of a moved part may be gone.
        path = folder.locate(parent) if folder.locate(parent).is_dir() else folder.path
        entries[parent] = describe_file(str(path), path.stat())
    while waiting:
        name = waiting.pop()
        # As with Docker, a symlink that is itself mounted is followed.
        path = folder.locate(name).resolve() if name in tops else folder.locate(name)
        try:
            entry = describe_file(str(path), path.lstat())
            inner = os.listdir(path) if entry.kind == "directory" else []
        except FileNotFoundError:
            # Fail if a whole mount has vanished: treating it as empty would delete its files from the volume.
            if name in tops:
                raise
            continue
        except PermissionError:
            if skipped is None or not name:
                raise
            skipped.append(name)
            continue
        if not _is_utf8(name + entry.content):
            if skipped is None:
                raise OSError(f"expected names in UTF-8, got {str(path)!r}")
            skipped.append(name)
            continue
        names = (posixpath.join(name, each) for each in inner if not each.startswith(WORK_PREFIX))
        waiting += [each for each in names if each not in folder.moved]
        if name and entry.kind != "other":
            entries[name] = entry
    protected = folder.protected - folder.moved.keys() | folder.moved.keys() - parts
    listed = sorted({*protected, *filter(_is_utf8, skipped or ())}) or msgspec.UNSET
    return FolderIndex(entries=entries, parts=parts, read_only=folder.read_only, protected=listed)


def _is_utf8(name: str) -> bool:
    return not any("\ud800" <= letter <= "\udfff" for letter in name)


async def sync_files_to_volume(
    client: Client,
    name: str,
    folder: FolderBackedVolume,
    index: FolderIndex,
    paths: Collection[str] | None,
    *,
    is_initial: bool = False,
    node: str | None = None,
) -> SyncReport:
    """Sync the files `paths` to the volume `name`, or do a dry run if `paths` is None.

    With `is_initial`, the volume has no node yet, and gets the whole folder with all its metadata, or nothing. The
    cluster chooses the volume's node, unless `node` is given.

    Raises ClientError, ArchiveError or OSError.
    """

    def write_tar(write: Callable[[bytes], object]) -> None:
        data = msgspec.json.encode(index)
        write(_encode_header(INDEX, len(data)) + data + bytes(-len(data) % tarfile.BLOCKSIZE))
        if is_initial:
            _MountedTreeWriter(folder, str(folder.path.resolve()), write).write_all()
            return
        files = {index.entries[path].content: path for path in paths or () if index.entries[path].kind == "file"}
        for digest, path in files.items():
            _write_file(digest, folder.locate(path), write)
        write(bytes(2 * tarfile.BLOCKSIZE))

    url, placement = f"/volumes/{path_part(name)}", {} if node is None else {"node": node}
    params = {"initial": True, **placement} if is_initial else {"dry_run": paths is None}
    try:
        answer = await _upload_packed_archive(
            client, f"{url}/sync", lambda write: write_compressed(write_tar, write, "zstd"), **params
        )
    except ApiError as error:
        if not (is_initial and is_initial_sync_unsupported(error)):
            raise
        # Older nodes take the same files as a restore. The sync then only records the index.
        pack = partial(
            write_archive, folder.path.resolve(), compression="zstd", make_writer=partial(_MountedTreeWriter, folder)
        )
        restored = await _upload_packed_archive(client, f"{url}/restore", pack, **placement)
        report = await sync_files_to_volume(client, name, folder, index, ())
        return replace(report, node_id=restored["node_id"])
    return msgspec.convert(answer, SyncReport)


def _encode_header(name: str, size: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = size
    return member.tobuf(tarfile.GNU_FORMAT)


def _write_file(name: str, path: Path, write: Callable[[bytes], object]) -> None:
    with path.open("rb") as file:
        left = size = os.fstat(file.fileno()).st_size
        write(_encode_header(name, size))
        while left:
            if not (chunk := file.read(min(left, CHUNK_BYTES))):
                raise ArchiveError(f"{path} changed while it was read")
            write(chunk)
            left -= len(chunk)
        write(bytes(-size % tarfile.BLOCKSIZE))


class _MountedTreeWriter(TarWriter):
    """Writes a tar of the mounted parts of a folder, whose real path is `root`."""

    def __init__(self, folder: FolderBackedVolume, root: str, write: Callable[[bytes], object]) -> None:
        super().__init__(root, write)
        tops = _list_outermost(_list_existing_parts(folder))
        parents = {parent for top in tops for parent in list_parent_paths(top)}
        self._is_excluded = lambda path: (
            path not in parents and (not is_within(path, tops) or posixpath.basename(path).startswith(WORK_PREFIX))
        )
        self._folder = _MountedPaths(root, tops)

    def write_all(self) -> str:
        """Write the tar. Raises OSError, or ArchiveError if a file shrinks or the folder is replaced meanwhile."""
        with fail_if_directory_replaced(Path(self._root)):
            if super().write_all():
                raise ArchiveError("a file changed while it was read")
        return ""


class _MountedPaths(SymlinkSafePaths):
    """Follows symbolic links down to each of the mounted paths `tops`, as Docker does, and none below them."""

    def __init__(self, root: str, tops: Collection[str]) -> None:
        super().__init__(root)
        self._mounts = {f"./{top}".rstrip("/"): SymlinkSafePaths(os.path.join(root, top)) for top in tops}

    def open_directory(self, name: str) -> str:
        for top, paths in self._mounts.items():
            if is_within(name, [top]):
                return paths.open_directory(f".{name.removeprefix(top)}")
        return self._root + name[1:]

    def get_entry_path(self, name: str) -> str:
        if is_within(posixpath.dirname(name), self._mounts):
            return super().get_entry_path(name)
        return os.path.realpath(self._root + name[1:])

    def close(self) -> None:
        for paths in self._mounts.values():
            paths.close()


async def _upload_packed_archive(client: Client, path: str, pack: Callable[[Write], object], **params: Any) -> Any:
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
