"""Restores a restic snapshot to a directory. After an interruption, it downloads only the missing blocks."""

import os
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from consensus.model.recovery_point import BackupDataReference
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.restic.blobs import BlobStore
from runtime.backups.repository.restic.crypto import compute_content_id
from runtime.backups.repository.restic.index import BlobIndex, run_index_call_in_thread
from runtime.backups.repository.restic.snapshot_reader import (
    FileChunk,
    Item,
    SnapshotEntry,
    list_entries,
    stream_entries_with_data,
)
from runtime.backups.repository.restic.trees import FORMATS, TreeEntry
from runtime.stores.store import StoreError
from runtime.volumes.archives.xattrs import set_attributes

_MARKER = ".hivemind-restoring-"
"""The name prefix of the empty file that marks a restore in progress, followed by the tree's id.

While that file exists, nothing else has written to the directory.
"""


def holds_interrupted_restore(directory: Path) -> bool:
    """Return whether the directory holds an interrupted restore. Blocks."""
    with suppress(OSError), os.scandir(directory) as entries:
        return any(each.name.startswith(_MARKER) for each in entries)
    return False


async def restore_snapshot(
    blobs: BlobStore,
    data: BackupDataReference,
    directory: Path,
    progress: Callable[[int], object] | None,
    lost: list[str] | None,
) -> None:
    """Restore a snapshot into a directory that is empty or holds an interrupted restore of the same data.

    Raises StoreError and OSError.
    """
    marker = directory / (_MARKER + data.tree)
    writer = _SnapshotExtractor(
        str(directory), blobs.index, is_resumed=await run_index_call_in_thread(_create_or_resume_marker, marker)
    )
    entries = list_entries(blobs, data)
    async with stream_entries_with_data(blobs, writer.skip_restored_chunks(entries, progress), progress, lost) as items:
        await run_index_call_in_thread(writer.write_all, items)
    await run_index_call_in_thread(marker.unlink)
    await run_index_call_in_thread(writer.apply_directory_metadata)


def _create_or_resume_marker(marker: Path) -> bool:
    if marker.exists():
        return True
    for other in marker.parent.glob(f"{_MARKER}*"):
        # The next attempt then begins in a new directory.
        other.unlink(missing_ok=True)
        raise StoreError("the interrupted restore used another recovery point")
    marker.touch(0o600)
    return False


class _SnapshotExtractor:
    """Writes a snapshot's entries to disk. The methods block.

    No path can lead through a symlink, because `walk_tree` never yields a name twice.
    """

    def __init__(self, root: str, index: BlobIndex, *, is_resumed: bool) -> None:
        self._root, self._is_resumed = root, is_resumed
        self._is_root = os.geteuid() == 0
        self._index = index
        self._folders: list[tuple[int, int]] = []
        """The position in the index's spool file of each directory's path and node."""
        self._creator: tuple[int, int] | None = None
        """The owner and group that new files get.

        They are the same in all directories, which inherit them from the root directory.
        """

    def skip_restored_chunks(
        self, entries: Iterable[SnapshotEntry], progress: Callable[[int], object] | None
    ) -> Iterator[SnapshotEntry]:
        """Filter out the chunks that are already on disk.

        Each chunk's hash is checked, since a power cut may have lost any of them.
        """
        for entry in entries:
            lacking = entry.chunks
            if self._is_resumed and lacking:
                # Usually the file does not exist yet. Any other error will recur when the file is written.
                with suppress(OSError), open(self._root + entry.path[1:], "rb", buffering=0) as file:
                    lacking = [each for each in entry.chunks if not _is_chunk_on_disk(file.fileno(), each, progress)]
            yield entry if lacking is entry.chunks else entry._replace(chunks=lacking)

    def write_all(self, items: Iterable[Item]) -> None:
        current: tuple[int, SnapshotEntry] | None = None
        end = 0
        try:
            for item, data in items:
                if isinstance(item, FileChunk):
                    assert current is not None
                    written = 0
                    while written < len(data):
                        written += os.pwrite(current[0], data[written:], item.at + written)
                        end = item.at + written
                    continue
                if current is not None:
                    finished, current = current, None
                    self._finish_file(*finished, end)
                descriptor, end = self._create_on_disk(item), 0
                current = None if descriptor is None else (descriptor, item)
        except BaseException:
            if current is not None:
                os.close(current[0])
            raise
        if current is not None:
            self._finish_file(*current, end)

    def _create_on_disk(self, entry: SnapshotEntry) -> int | None:
        """Create an entry on disk. For a regular file, return the descriptor to write its contents to."""
        path, node = self._root + entry.path[1:], entry.node
        if node.type == "dir":
            record = msgspec.msgpack.encode((os.fsencode(path), node))
            self._folders.append((self._index.append_to_spool(record), len(record)))
        if entry.path == ".":
            if node.type != "dir":
                raise RepositoryDamaged("the snapshot of a volume is not a directory")
            return None
        is_file = node.type == "file" and not entry.first
        if self._is_resumed and os.path.lexists(path):
            found = stat.S_IFMT(os.lstat(path).st_mode)
            if found == stat.S_IFDIR and node.type == "dir":
                return None
            if found == stat.S_IFREG and is_file:
                os.chmod(path, 0o600)
                return os.open(path, os.O_WRONLY | os.O_NOFOLLOW)
            os.unlink(path)
        if is_file:
            return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        if entry.first:
            os.link(self._root + entry.first[1:], path, follow_symlinks=False)
        elif node.type == "dir":
            os.mkdir(path, 0o700)
        else:
            if node.type == "symlink":
                os.symlink(node.target, path)
            else:
                os.mknod(path, FORMATS[node.type] | 0o600, node.device)
            self._set_metadata(path, node)
        return None

    def _finish_file(self, descriptor: int, entry: SnapshotEntry, end: int) -> None:
        try:
            if end != entry.node.size:
                os.ftruncate(descriptor, entry.node.size)
            self._set_metadata(self._root + entry.path[1:], entry.node, descriptor)
        finally:
            os.close(descriptor)

    def apply_directory_metadata(self) -> None:
        """Set the directories' metadata. This is done last, since it would affect the files in them."""
        for place in reversed(self._folders):
            trio.from_thread.check_cancelled()
            path, node = msgspec.msgpack.decode(self._index.read_spooled(*place), type=tuple[bytes, TreeEntry])
            self._set_metadata(os.fsdecode(path), node)

    def _already_has_right_owner(self, node: TreeEntry, descriptor: int | None) -> bool:
        if descriptor is None or self._is_resumed:
            return False
        if self._creator is None:
            status = os.fstat(descriptor)
            self._creator = status.st_uid, status.st_gid
        return self._creator == (node.uid, node.gid)

    def _set_metadata(self, path: str, node: TreeEntry, descriptor: int | None = None) -> None:
        file, follows = path if descriptor is None else descriptor, node.type != "symlink"
        # A file system without owners or modes does not fail the restore.
        with suppress(OSError):
            if self._is_root and not self._already_has_right_owner(node, descriptor):
                os.chown(file, node.uid, node.gid, follow_symlinks=follows)
        # Attributes come after the owner, which clears capabilities, and before a mode that forbids writing them.
        if node.extended_attributes:
            set_attributes(path, node.attributes)
        with suppress(OSError):
            if follows:
                os.chmod(file, node.permissions)
        os.utime(file, ns=(node.mtime_ns,) * 2, follow_symlinks=follows)


def _is_chunk_on_disk(descriptor: int, chunk: FileChunk, progress: Callable[[int], object] | None) -> bool:
    trio.from_thread.check_cancelled()
    if chunk.place is None or compute_content_id(os.pread(descriptor, chunk.size, chunk.at)) != chunk.place.blob_id:
        return False
    if progress is not None:
        progress(chunk.size)
    return True
