"""The peer services with which the node that has a folder receives the files of a volume.

The volume is only read. It stays the live data until the cluster applies `ShareVolume`, so every step can be repeated.
"""

import os
import posixpath
import shlex
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import ExitStack, asynccontextmanager
from itertools import count
from pathlib import Path
from typing import IO, cast

import msgspec
import trio
from msgspec import Struct

from consensus.model.mount_source import Place, SourceOrigin, find_relative_path
from consensus.queries.mount_sources.folder_shares import SharedFolder, list_paths_written_in_place
from consensus.store.state import State
from runtime.file_identity import read_file_identity
from runtime.peers.rpc import NodeRpc, Service
from runtime.trees import remove_tree
from runtime.volumes.archives.archive import read_archive
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.gateway import BACKUP, SYNC_BASE, VOLUME_ERRORS, BackupRequest
from runtime.volumes.host_paths.content_swap import WorkDirectory, open_work_directory, require_disk_space
from runtime.volumes.host_paths.safe_access import HostPathAccess, ResolvedHostPath, translate_path_errors
from runtime.volumes.pool import btrfs
from runtime.volumes.results import VolumeError
from runtime.volumes.sync.folder_plan import Entry
from runtime.volumes.thread_streams import BlockingChunkReader
lazy from runtime.volumes.sharing.folder_merge import FolderMerge

_MAX_LISTED_FILES = 20
_TIMEOUT_S = 7 * 86400.0
"""Copying a large volume takes hours. The peer channel detects a failed node within seconds regardless."""


class ShareRequest(Struct, frozen=True, kw_only=True):
    """Names a volume by its key, the node that has its data, and the folder that is to get the files."""

    volume: str
    data_node_id: str
    folder: SharedFolder
    size_bytes: int = 0
    has_data: bool = True

    @property
    def directory_name(self) -> str:
        return self.volume.replace("/", ".")


class KeptFiles(Struct, frozen=True):
    """A directory with the versions of files that a merge has set aside, and the first of their relative paths."""

    directory: str
    files: list[str]
    total: int


CHECK_FOLDER = Service("volume.share_check", ShareRequest, list[str], _TIMEOUT_S, VOLUME_ERRORS)
"""Checks that the folder can get the files, and returns the paths around or in it that others write to."""
MERGE_INTO_FOLDER = Service("volume.share_merge", ShareRequest, list[KeptFiles], _TIMEOUT_S, VOLUME_ERRORS)
"""Puts the files of an unused volume into the folder, and returns what this and earlier attempts have set aside."""
FINISH_SHARE = Service("volume.share_finish", ShareRequest, list[KeptFiles], _TIMEOUT_S, VOLUME_ERRORS)
"""Deletes the journal once the folder is the volume's data, and returns what was set aside."""


class FolderShares:
    """Serves this module's peer services. They raise VolumeError."""

    def __init__(self, nodes: NodeRpc, access: HostPathAccess, get_state: Callable[[], State]) -> None:
        self._nodes, self._access, self._get_state = nodes, access, get_state
        self._locks: dict[str, trio.Lock] = defaultdict(trio.Lock)

    def serve(self) -> None:
        self._nodes.serve(CHECK_FOLDER, self._check)
        self._nodes.serve(MERGE_INTO_FOLDER, self._merge)
        self._nodes.serve(FINISH_SHARE, self._finish)

    @asynccontextmanager
    async def _open(self, path: str) -> AsyncIterator[tuple[ResolvedHostPath, WorkDirectory]]:
        # The thread of an interrupted attempt may still be moving files when the next one begins.
        async with self._locks[path], self._access.open(path, creates_parents=True) as place:
            with translate_path_errors(path), ExitStack() as stack:
                work = open_work_directory(place, is_file=False)
                yield place, await trio.to_thread.run_sync(stack.enter_context, work)

    @asynccontextmanager
    async def _open_checked(self, request: ShareRequest) -> AsyncIterator[tuple[ResolvedHostPath, WorkDirectory]]:
        """Open the folder if it can get the files, with an empty directory in which to unpack them."""
        for origin in request.folder.origins:
            await trio.to_thread.run_sync(_require_not_moved, origin, request.folder)
        async with self._open(request.folder.path) as (place, work):
            work.require_not_writable_by_containers()
            unpacked = _get_unpacked_path(work, request)
            await trio.to_thread.run_sync(_remove_unpacked, work, request)
            await trio.Path(unpacked).mkdir(0o755)
            try:
                await trio.to_thread.run_sync(require_disk_space, unpacked, request.size_bytes, "the copy")
                yield place, work
            finally:
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(_remove_unpacked, work, request)

    async def _check(self, request: ShareRequest) -> list[str]:
        async with self._open_checked(request) as (place, _):
            return await self._list_written_paths(request.folder, place)

    async def _list_written_paths(self, folder: SharedFolder, place: ResolvedHostPath) -> list[str]:
        recorded = list_paths_written_in_place(self._get_state(), folder.node_id)
        paths = await trio.to_thread.run_sync(lambda: {*map(os.path.realpath, recorded), *place.writers.values()})
        return sorted(path for path in paths if path != "/" and folder.overlaps(path))

    async def _merge(self, request: ShareRequest) -> list[KeptFiles]:
        async with self._open_checked(request) as (place, work):
            uploaded = await self._fetch(request, _get_unpacked_path(work, request)) if request.has_data else {}
            written = await self._list_written_paths(request.folder, place)
            await trio.to_thread.run_sync(_merge_unpacked, request, place, work, uploaded, written)
            return await trio.to_thread.run_sync(lambda: list(_list_kept_files(work, request)))

    async def _fetch(self, request: ShareRequest, unpacked: Path) -> dict[str, Entry]:
        """Unpack the volume into an empty directory, and return its sync record."""
        async with self._nodes.call_streaming(request.data_node_id, SYNC_BASE, request.volume) as chunks:
            record = b"".join([chunk async for chunk in chunks])
        wanted = BackupRequest(request.volume, "zstd", moving=True)
        async with self._nodes.call_streaming(request.data_node_id, BACKUP, wanted) as chunks:
            with translate_disk_errors(request.volume):
                await trio.to_thread.run_sync(read_archive, unpacked, cast(IO[bytes], BlockingChunkReader(chunks)))
                await trio.to_thread.run_sync(btrfs.sync, unpacked)
        return msgspec.msgpack.decode(record, type=dict[str, Entry]) if record else {}

    async def _finish(self, request: ShareRequest) -> list[KeptFiles]:
        async with self._open(request.folder.path) as (_, work):
            await trio.Path(_get_journal_path(work, request)).unlink(missing_ok=True)
            return await trio.to_thread.run_sync(lambda: list(_list_kept_files(work, request)))


def _require_not_moved(origin: SourceOrigin, folder: SharedFolder) -> None:
    """Raise VolumeError unless a source is still where its last deploy found it."""
    path = origin.place.path
    # Editors replace a file to save it, so a file is recognised by its project.
    place = origin.project if os.path.isfile(path) else origin.place
    is_host_path = origin.place == origin.project and not place.identity
    if is_host_path and (real := os.path.realpath(path)) != path:
        raise VolumeError(f"{path} on node {folder.node_id} is a link: mount {real} instead, and deploy again")
    if is_host_path and not os.path.exists(path):
        raise VolumeError(
            f"node {folder.node_id} has no {path}: run `mkdir -p {shlex.quote(path)}` there, and try again"
        )
    if os.path.realpath(path) != path or not _is_in_place(place):
        raise VolumeError(
            f"{path} on node {folder.node_id} was moved, deleted or replaced since the last deploy. Move it back, or"
            f" run `hivemind stack deploy {folder.stack}` in the project's folder on that node; then try again"
        )


def _is_in_place(place: Place) -> bool:
    existing = Path(place.path.removesuffix(place.rest))
    return existing.exists() and place.identity in ("", read_file_identity(existing))


def _get_unpacked_path(work: WorkDirectory, request: ShareRequest) -> Path:
    return work.path / f"unpacked-{request.directory_name}"


def _get_journal_path(work: WorkDirectory, request: ShareRequest) -> Path:
    return work.path / f"journal-{request.directory_name}"


def _remove_unpacked(work: WorkDirectory, request: ShareRequest) -> None:
    if (unpacked := _get_unpacked_path(work, request)).exists():
        remove_tree(unpacked)


def _merge_unpacked(
    request: ShareRequest,
    place: ResolvedHostPath,
    work: WorkDirectory,
    uploaded: dict[str, Entry],
    written: Collection[str],
) -> None:
    folder = request.folder
    if not os.path.lexists(place.parent / place.name):
        (place.parent / place.name).mkdir()
    around = [path for path in written if folder.is_inside(path)]
    used = [find_relative_path(path, folder.path) or "" for path in written if path not in around]
    kept = work.path / f"shared-{request.directory_name}"
    attempt = next(path for number in count(1) if not (path := kept / str(number)).exists())
    with place.open_as_directory() as live:
        FolderMerge(
            _get_unpacked_path(work, request),
            live,
            parts=folder.parts,
            uploaded=uploaded,
            used=used,
            is_exposed=bool(around),
            journal=_get_journal_path(work, request),
        ).run(attempt / "from-folder", attempt / "from-volume")


def _list_kept_files(work: WorkDirectory, request: ShareRequest) -> Iterator[KeptFiles]:
    for directory in sorted(work.path.glob(f"shared-{request.directory_name}/*/from-*")):
        files = sorted(
            os.fsencode(Path(parent, name).relative_to(directory)).decode(errors="replace")
            for parent, _, names in os.walk(directory)
            for name in names
        )
        real = posixpath.join(work.real, directory.relative_to(work.path))
        yield KeptFiles(real, files[:_MAX_LISTED_FILES], len(files))
