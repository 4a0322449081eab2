"""Reads a restic snapshot in order, as entries, a tar or a dump, while prefetching the next blobs.

The iterators block, and raise StoreError.
"""

import tarfile
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

import trio

from consensus.model.recovery_point import BackupDataReference
from runtime.backups.repository.errors import FilesDamaged, RepositoryDamaged
from runtime.backups.repository.restic.blobs import BATCH_BYTES, BlobStore
from runtime.backups.repository.restic.crypto import Corrupt
from runtime.backups.repository.restic.index import BlobLocation, Pack, run_index_call_in_thread
from runtime.backups.repository.restic.packs import MAX_DATA_BYTES, compute_zero_blob_id, make_blob_key
from runtime.backups.repository.restic.store import DATA, run_each_concurrently
from runtime.backups.repository.restic.trees import FORMATS, TreeEntry, batch_nodes, unquote_name
from runtime.stores.store import ObjectMissing, StoreError
from runtime.volumes.archives import tar_writer
from runtime.volumes.archives.archive import CHUNK_BYTES
from runtime.volumes.archives.fast_tar_headers import encode_file_headers
from runtime.waiting import open_first_error_nursery

_PACKS_AT_ONCE = 2
_BATCHES_AHEAD = 4
"""With fewer, the consumer waits for the round trips to a distant store."""
_BATCH_ITEMS = 2000


class FileChunk(NamedTuple):
    """A range of `size` bytes of a file, at the offset `at`. If `place` is None, it is a sparse hole or lost data."""

    at: int
    size: int
    place: BlobLocation | None = None
    is_hole: bool = False


class SnapshotEntry(NamedTuple):
    """A file or directory in a snapshot, with a `path` such as `./a/b`.

    Attributes:
        first: for a hard link, the path under which the file first appeared.
        is_lost: whether the directory's listing cannot be read.
    """

    path: str
    node: TreeEntry
    chunks: list[FileChunk]
    first: str = ""
    is_lost: bool = False


Item = tuple[SnapshotEntry | FileChunk, bytes]
"""An item of the output stream, in which each entry is followed by its chunks. A chunk has its data, unless it is a
hole or lost.
"""


def walk_tree(blobs: BlobStore, root: str, only: str | None = None) -> Iterator[tuple[str, TreeEntry, bool | None]]:
    """Walk a snapshot depth-first, yielding (path, node, whether it is an unreadable directory).

    Each directory is yielded a second time after its contents, with None as the flag. With `only`, yield just that
    path, its parents and its contents. Raises RepositoryDamaged.
    """
    invalid = f"a snapshot in {blobs.store} is invalid"
    try:
        top = next(blobs.read_tree(root), None)
    except Corrupt:
        raise _make_unreadable_root_error(blobs) from None
    if top is None:
        raise RepositoryDamaged(f"{invalid}: it is empty")
    folders: list[tuple[str, TreeEntry, Iterator[TreeEntry]]] = []
    names: list[bytes] = []
    path, node = ".", top
    while True:
        trio.from_thread.check_cancelled()
        if node.type not in FORMATS:
            raise RepositoryDamaged(f"{invalid}: {path!r:.200} has an unknown type")
        if only is None or f"{path}/".startswith(f"{only}/") or only.startswith(f"{path}/"):
            below: Iterator[TreeEntry] | None = None
            if node.type == "dir":
                with suppress(Corrupt):
                    below = blobs.read_tree(node.subtree) if node.subtree else None
                if below is None and not folders:
                    raise _make_unreadable_root_error(blobs)
                folders.append((path, node, below or iter(())))
                names.append(b"")
            yield path, node, node.type == "dir" and below is None
        try:
            while folders and (following := next(folders[-1][2], None)) is None:
                names.pop()
                yield *folders.pop()[:2], None
        except Corrupt:
            raise RepositoryDamaged(f"{invalid}: the list of {folders[-1][0]!r:.200} cannot be decoded") from None
        if not folders or following is None:
            return
        node, name = following, unquote_name(following.name)
        # A duplicate name would allow a file to be written through a symbolic link.
        if name <= names[-1] or name in (b".", b"..") or b"/" in name or b"\0" in name:
            raise RepositoryDamaged(f"{invalid}: it has the name {name!r:.200}")
        path, names[-1] = f"{folders[-1][0]}/{name.decode('utf-8', 'surrogateescape')}", name


def _make_unreadable_root_error(blobs: BlobStore) -> RepositoryDamaged:
    return RepositoryDamaged(
        f"the list of the volume's files cannot be read: {_describe_damage_causes(blobs)}; use another point"
    )


def _describe_damage_causes(blobs: BlobStore) -> str:
    wrong = [each for each in blobs.index.list_packs() if each.stored_bytes != each.size_bytes and each.index_files]
    wrong = [each for each in wrong if each.id not in blobs.damaged]
    causes = [
        f"{path} is unreadable ({error})" if (error := blobs.store.read_errors.get(name)) else f"{path} is damaged"
        for name, path in blobs.damaged.items()
    ]
    causes += [f"{blobs.store.describe_location(DATA, each.id)} is missing or truncated" for each in wrong]
    if not causes:
        return f"objects in {blobs.store} are missing"
    return causes[0] + (f" (and {len(causes) - 1} more)" if len(causes) > 1 else "")


def _list_chunks(blobs: BlobStore, node: TreeEntry, located: Mapping[str, BlobLocation]) -> list[FileChunk]:
    """Return the chunks of a file. Blobs that are not in `located` are looked up individually."""
    chunks, at = list[FileChunk](), 0
    for blob_id in node.content or ():
        place = located.get(blob_id) or next(iter(blobs.locate(make_blob_key("data", blob_id))), None)
        if place is None or not 0 < (size := place.uncompressed_bytes) <= min(MAX_DATA_BYTES, node.size - at):
            # Without its size, the offsets of all further blobs are unknown.
            break
        if place.length < 64 + (size >> 14) and blob_id == compute_zero_blob_id(size):
            chunks.append(FileChunk(at, size, is_hole=True))
        else:
            chunks.append(FileChunk(at, size, place if place.is_within_stored_pack else None))
        at += size
    return chunks if at == node.size else [*chunks, FileChunk(at, node.size - at)]


def _locate_content_blobs(blobs: BlobStore, nodes: Iterable[TreeEntry]) -> dict[str, BlobLocation]:
    return blobs.index.locate_in_usable_packs([each for node in nodes for each in node.content or ()])


def measure_restored_file_bytes(blobs: BlobStore, node: TreeEntry) -> int:
    """Return how many bytes restoring a file writes. A small file counts in full, which avoids an index lookup."""
    if node.size < tar_writer.MIN_HOLE_BYTES:
        return node.size
    return sum(each.size for each in _list_chunks(blobs, node, _locate_content_blobs(blobs, [node])) if each.place)


def measure_restored_snapshot_bytes(blobs: BlobStore, data: BackupDataReference) -> int:
    """Return how many bytes restoring a snapshot writes. Manifests of version 0.7.0 may understate sparse files."""
    nodes = _walk_with_hard_links(blobs, data.tree, None)
    return sum(
        measure_restored_file_bytes(blobs, node) for _, node, first, _ in nodes if node.type == "file" and not first
    )


def _walk_with_hard_links(blobs: BlobStore, root: str, only: str | None) -> Iterator[tuple[str, TreeEntry, str, bool]]:
    """Walk a snapshot and detect hard links, yielding the fields of each `SnapshotEntry` except its chunks."""
    firsts: dict[tuple[str, int, int], str] = {}
    for path, node, is_lost in walk_tree(blobs, root, only):
        if is_lost is not None:
            is_linked = node.links > 1 and node.type != "dir"
            first = firsts.setdefault((node.type, node.device_id, node.inode), path) if is_linked else path
            yield path, node, "" if first == path else first, is_lost


def list_entries(blobs: BlobStore, data: BackupDataReference, only: str | None = None) -> Iterator[SnapshotEntry]:
    for batch in batch_nodes(_walk_with_hard_links(blobs, data.tree, only), itemgetter(1)):
        located = _locate_content_blobs(blobs, (each[1] for each in batch))
        for path, node, first, is_lost in batch:
            chunks = _list_chunks(blobs, node, located) if node.type == "file" and not first else []
            yield SnapshotEntry(path, node, chunks, first, is_lost)


class _DamagedFileCollector:
    """Collects the paths of the files that cannot be read."""

    def __init__(self, paths: list[str]) -> None:
        self.paths, self._path, self._damaged = paths, "", set[str]()

    @property
    def is_found(self) -> bool:
        return bool(self._damaged)

    def record_if_damaged(self, item: SnapshotEntry | FileChunk, *, is_read: bool) -> None:
        if isinstance(item, SnapshotEntry):
            self._path, is_lost = item.path + "/" * item.is_lost, item.is_lost or item.first in self._damaged
        else:
            is_lost = not item.is_hole and not is_read
        if is_lost and self._path not in self._damaged:
            self._damaged.add(self._path)
            self.paths.append(self._path.removeprefix("./"))


def check_snapshot_data_present(blobs: BlobStore, data: BackupDataReference) -> None:
    """Raise FilesDamaged unless all of a snapshot's data appears in the repository's listings."""
    damage = _DamagedFileCollector([])
    for entry in list_entries(blobs, data):
        damage.record_if_damaged(entry, is_read=True)
        for chunk in entry.chunks:
            damage.record_if_damaged(chunk, is_read=chunk.place is not None)
    if damage.is_found:
        raise FilesDamaged(damage.paths, _describe_damage_causes(blobs))


async def check_restic_compatibility(blobs: BlobStore, snapshots: Mapping[str, BackupDataReference]) -> None:
    """Raise RepositoryDamaged for damage that Hivemind's own reader tolerates, but restic itself does not."""
    await blobs.store.check_config_keys_and_snapshots(snapshots)
    for data in snapshots.values():
        with suppress(Corrupt):
            await run_index_call_in_thread(blobs.mark_tree_needed, data.tree)

    async def check_header(pack: Pack) -> None:
        try:
            await blobs.read_pack_header(pack.id, pack.size_bytes)
        except Corrupt, ObjectMissing:
            await blobs.record_damage(DATA, pack.id)

    await run_each_concurrently(check_header, packs := (await run_index_call_in_thread(blobs.index.survey)).weights)
    if blobs.damaged:
        raise RepositoryDamaged(f"Hivemind can read all files, but {_describe_damage_causes(blobs)}")
    if unindexed := [each.id for each in packs if not each.index_files]:
        pack = blobs.store.describe_location(DATA, min(unindexed))
        raise RepositoryDamaged(f"Hivemind can read all files, but the index file of {pack} is missing")


async def map_needed_pack_sizes(blobs: BlobStore, snapshots: Iterable[BackupDataReference]) -> dict[str, int]:
    """Return the size of each pack that the snapshots need. Raises RepositoryDamaged."""
    try:
        for data in snapshots:
            await run_index_call_in_thread(blobs.mark_tree_needed, data.tree)
    except Corrupt:
        raise _make_unreadable_root_error(blobs) from None
    return {each.id: each.size_bytes for each in (await run_index_call_in_thread(blobs.index.survey)).weights}


async def verify_packs(blobs: BlobStore, names: Collection[str]) -> None:
    """Raise RepositoryDamaged unless these packs match their checksums. A prune may have replaced some."""
    packs = [each for each in blobs.index.list_packs() if each.id in names and each.stored_bytes is not None]
    await run_each_concurrently(blobs.verify_pack, packs, _PACKS_AT_ONCE)
    if blobs.damaged:
        raise RepositoryDamaged(_describe_damage_causes(blobs))


@dataclass
class _DownloadBatch:
    """A batch of items whose blobs are downloaded together. An empty batch marks the end."""

    items: list[SnapshotEntry | FileChunk] = field(default_factory=list)
    found: dict[bytes, tuple[BlobLocation, bytes]] = field(default_factory=dict)
    failure: StoreError | None = None
    is_read: trio.Event = field(default_factory=trio.Event)


def _take_batch(items: Iterator[SnapshotEntry | FileChunk]) -> list[SnapshotEntry | FileChunk]:
    taken, size = list[SnapshotEntry | FileChunk](), 0
    for item in items:
        taken.append(item)
        size += item.size if isinstance(item, FileChunk) and item.place else 0
        if size >= BATCH_BYTES or len(taken) == _BATCH_ITEMS:
            break
    return taken


@asynccontextmanager
async def stream_entries_with_data(
    blobs: BlobStore,
    entries: Iterable[SnapshotEntry],
    progress: Callable[[int], object] | None = None,
    lost: list[str] | None = None,
) -> AsyncIterator[Iterator[Item]]:
    """Yield an iterator over the entries and their data, prefetching the blobs.

    If `lost` is a list, damage is skipped and the affected paths are appended to it. Otherwise nothing is yielded from
    the first damage on, and FilesDamaged is raised once the rest has been checked.
    """
    items = (item for entry in entries for item in (entry, *entry.chunks))
    send, receive = trio.open_memory_channel[_DownloadBatch](_BATCHES_AHEAD)

    async def fill(batch: _DownloadBatch) -> None:
        try:
            batch.found = await blobs.read(
                each.place for each in batch.items if isinstance(each, FileChunk) and each.place
            )
        except StoreError as error:
            batch.failure = error
        batch.is_read.set()

    async def plan() -> None:
        while True:
            batch = _DownloadBatch()
            try:
                batch.items = await run_index_call_in_thread(_take_batch, items)
            except StoreError as error:
                batch.failure = error
            nursery.start_soon(fill, batch)
            await send.send(batch)
            if not batch.items:
                return

    async def wait_for_batch() -> _DownloadBatch:
        await (batch := await receive.receive()).is_read.wait()
        if batch.failure is not None:
            raise batch.failure
        return batch

    def consume() -> Iterator[Item]:
        damage = _DamagedFileCollector([] if lost is None else lost)
        while (batch := trio.from_thread.run(wait_for_batch)).items:
            for item in batch.items:
                found = batch.found.get(item.place.key) if isinstance(item, FileChunk) and item.place else None
                damage.record_if_damaged(item, is_read=found is not None)
                if lost is not None or not damage.is_found:
                    yield item, b"" if found is None else found[1]
                if progress is not None and found is not None:
                    progress(len(found[1]))
            # Free the data before waiting for the next batch.
            batch.found.clear()
        if lost is None and damage.is_found:
            raise FilesDamaged(damage.paths, _describe_damage_causes(blobs))

    async with open_first_error_nursery() as nursery:
        nursery.start_soon(plan)
        yield consume()
        nursery.cancel_scope.cancel()


def _yield_data_or_zeros(chunk: FileChunk, data: bytes) -> Iterator[bytes]:
    if data:
        yield data
    else:
        yield from (bytes(min(CHUNK_BYTES, chunk.size - at)) for at in range(0, chunk.size, CHUNK_BYTES))


def yield_dump_content(items: Iterable[Item]) -> Iterator[bytes]:
    """Yield the content of a dump's snapshot, which is the original output of the dump command."""
    for item, data in items:
        if isinstance(item, FileChunk):
            yield from _yield_data_or_zeros(item, data)
        elif item.node.type != "file":
            raise RepositoryDamaged("the snapshot of a dump is not a file")


def encode_tar(items: Iterable[Item]) -> Iterator[bytes]:
    """Yield the items as a tar archive, identical to the one that `tar_writer` would have written."""
    padding, parts, number = 0, tar_writer.DataRegions(), 0
    for item, data in items:
        if isinstance(item, FileChunk):
            if not (item.is_hole and parts):
                yield from _yield_data_or_zeros(item, data)
            continue
        parts = _find_sparse_data_regions(item)
        number += bool(parts)
        yield bytes(padding) + _encode_tar_headers(item, parts, number)
        stored = [size for _, size in parts] or [each.size for each in item.chunks]
        padding = -sum(stored) % tarfile.BLOCKSIZE
    yield bytes(padding + 2 * tarfile.BLOCKSIZE)


def _find_sparse_data_regions(entry: SnapshotEntry) -> tar_writer.DataRegions:
    if sum(each.size for each in entry.chunks if each.is_hole) < tar_writer.MIN_HOLE_BYTES:
        return []
    runs = (list(chunks) for is_hole, chunks in groupby(entry.chunks, lambda each: each.is_hole) if not is_hole)
    return [*((run[0].at, sum(each.size for each in run)) for run in runs), (entry.node.size, 0)]


def _encode_tar_headers(entry: SnapshotEntry, parts: tar_writer.DataRegions, number: int) -> bytes:
    node = entry.node
    numbers = node.permissions, node.uid, node.gid
    is_plain = node.type == "file" and not entry.first and not parts and not node.extended_attributes
    if is_plain and (headers := encode_file_headers(entry.path, *numbers, node.size, node.mtime_ns)):
        return headers
    member = tar_writer.build_tarinfo(entry.path, FORMATS[node.type], numbers, node.mtime_ns, node.attributes)
    if entry.first:
        member.type, member.linkname = tarfile.LNKTYPE, entry.first
    elif parts:
        return tar_writer.encode_sparse_headers(member, parts, node.size, number)
    elif node.type == "file":
        member.size = node.size
    elif node.type == "symlink":
        member.linkname = node.target
    else:
        # Use Linux's device number encoding, even if an export runs on another system.
        member.devmajor = node.device >> 8 & 0xFFF | node.device >> 32 & ~0xFFF
        member.devminor = node.device & 0xFF | node.device >> 12 & 0xFFFFFF00
    return tar_writer.encode_member_header(member)
