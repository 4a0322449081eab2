"""Incremental directory backups in the format of `increment_format`, used below feature level 7.

A backup refers to file blocks in the objects of earlier backups, called sources. There are no periodic full backups.
Instead, a backup uploads the blocks of mostly obsolete or small sources again, which bounds both the wasted space and
the number of objects that a restore reads concurrently.
"""

import secrets
import shutil
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from compression import zstd
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import IO

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.recovery_point import BackupDataReference, BlockObjectUsage
from runtime.backups.repository.errors import ObjectLost, RepositoryDamaged
from runtime.volumes.archives.archive import CHUNK_BYTES, ArchiveError, contents, write_archive
from runtime.volumes.backups.increment_format import BackupIndexReader, IncrementalBackupWriter, rebuild_tar
from runtime.volumes.thread_streams import iterate_in_thread, open_chunks_as_file, produce_in_thread, read_ahead
lazy from runtime.backups.repository.encrypted_store import EncryptedStore

Progress = Callable[[int], object]
"""A callback that is called in a worker thread with the number of file bytes processed since the last call."""
MAX_REUSED_SOURCES = 10
"""The maximum number of earlier backups' block objects (sources) that a backup refers to.

A restore needs about 4 MiB of memory for each.
"""
_SMALL_DISK_BYTES = 64 << 30
"""The disk usage below which a backup's size need not be measured.

This is less than half of what fits in an S3 object with the smallest multipart upload parts.
"""


def make_object_name(point_id: str, kind: str) -> str:
    """Return a new object name. Its random part prevents a repeated run from overwriting data that is in use."""
    return f"{point_id}.{secrets.token_hex(6)}.{kind}"


def require_objects_present(store: EncryptedStore, needed: Mapping[str, int], sizes: Mapping[str, int]) -> None:
    """Raise RepositoryDamaged unless the listing `sizes` contains all `needed` objects with the right sizes."""
    for name, size in needed.items():
        if name not in sizes:
            raise ObjectLost(f"{store.describe(name)} is missing")
        if sizes[name] != size:
            raise RepositoryDamaged(f"{store.describe(name)} is damaged: it has {sizes[name]} bytes instead of {size}")


def choose_reusable_block_objects(sources: Iterable[BlockObjectUsage]) -> list[BlockObjectUsage]:
    """Return the block objects of earlier backups that the next backup may refer to instead of uploading again."""
    kept = sorted((each for each in sources if 2 * each.used_bytes >= each.size_bytes), key=lambda s: -s.used_bytes)
    merged_bytes = 0
    # Sources of similar size are merged together, so that a block is uploaded only a few times in its life.
    while len(kept) > MAX_REUSED_SOURCES or (kept and kept[-1].used_bytes < 2 * merged_bytes):
        merged_bytes += kept.pop().used_bytes
    return kept


class _ReadPassResult(Struct, frozen=True):
    """The result of reading a directory once. `own` holds the blocks that are in none of the `reused` sources."""

    index: IO[bytes]
    reused: list[BlockObjectUsage]
    own: BlockObjectUsage
    files: int
    warning: str


class IncrementalDirectoryBackup:
    """A directory backup in progress. Methods raise StoreError, and OSError or ArchiveError for local files.

    Args:
        open_store: returns the stack's data folder, for objects of about the given size.
        open_scratch: returns a temporary file, which the caller closes at the end.
    """

    def __init__(
        self,
        open_store: Callable[[int], EncryptedStore],
        point_id: str,
        open_scratch: Callable[[], IO[bytes]],
        progress: Progress | None,
    ) -> None:
        self._open_store, self._open_scratch = open_store, open_scratch
        self._point_id, self._progress = point_id, progress
        self._index: IO[bytes] | None = None
        self._sources: list[BlockObjectUsage] = []
        self._uploaded: _ReadPassResult | None = None
        self._staged: tuple[_ReadPassResult, IO[bytes]] | None = None
        self._added_bytes = 0
        self._warning = ""

    async def use_as_base(self, previous: BackupDataReference) -> None:
        """Use `previous` as the base, so that only new blocks are stored. A damaged base is ignored with a warning."""
        store, index = self._open_store(0), self._open_scratch()
        try:
            require_objects_present(store, previous.objects, await store.list_sizes())
            async with store.read_blocking(previous.name) as pieces:
                await trio.to_thread.run_sync(index.writelines, pieces)
        except RepositoryDamaged as error:
            self._warning = f"all files were uploaded again, because {error}"
        else:
            self._index, self._sources = index, choose_reusable_block_objects(previous.sources)

    async def upload(self, root: Path, began_s: float | None = None) -> None:
        """Read `root` and upload its new blocks. For a snapshot, `began_s` must be a time before it was taken."""
        name, done = make_object_name(self._point_id, "blocks"), list[_ReadPassResult]()
        read = partial(self._read_directory, root, name, time.time() if began_s is None else began_s, self._progress)
        store = self._open_store(await trio.to_thread.run_sync(_estimate_bytes, root))
        async with produce_in_thread(lambda write: done.append(read(write))) as pieces:
            stored_bytes = await store.write(name, pieces)
        self._record_uploaded_pass(done[0], stored_bytes)

    async def stage(self, root: Path) -> None:
        """Read `root` again into local files without using the network, for example while its writers are frozen.

        If this is cancelled or fails, the backup is unchanged.
        """
        name, blocks = make_object_name(self._point_id, "blocks"), self._open_scratch()
        try:
            staged = await trio.to_thread.run_sync(self._read_directory, root, name, time.time(), None, blocks.write)
        except BaseException:
            blocks.close()
            raise
        self._staged = staged, blocks

    async def finish(self) -> BackupDataReference:
        """Upload the staged blocks and the index of the last pass."""
        if self._staged is not None:
            staged, blocks = self._staged
            self._record_uploaded_pass(staged, await self._upload_file(staged.own.name, blocks, staged.own.size_bytes))
        assert self._uploaded is not None, "no pass has been completed"
        name = make_object_name(self._point_id, "index")
        stored_bytes = await self._upload_file(name, self._uploaded.index, 0)
        return BackupDataReference(
            name=name,
            stored_bytes=stored_bytes,
            size_bytes=sum(each.used_bytes for each in self._sources),
            files=self._uploaded.files,
            added_bytes=self._added_bytes + stored_bytes,
            sources=tuple(self._sources),
            warning="; ".join(filter(None, (self._warning, self._uploaded.warning))),
        )

    def _record_uploaded_pass(self, done: _ReadPassResult, stored_bytes: int) -> None:
        sources = [*done.reused, replace(done.own, stored_bytes=stored_bytes)]
        self._index, self._sources = done.index, [each for each in sources if each.used_bytes]
        self._uploaded, self._staged = done, None
        self._added_bytes += stored_bytes

    async def _upload_file(self, name: str, file: IO[bytes], expected_bytes: int) -> int:
        await trio.to_thread.run_sync(file.seek, 0)
        async with aclosing(iterate_in_thread(iter(partial(file.read, CHUNK_BYTES), b""))) as pieces:
            return await self._open_store(expected_bytes).write(name, pieces)

    def _read_directory(
        self, root: Path, name: str, began_s: float, progress: Progress | None, write: Callable[[bytes], object]
    ) -> _ReadPassResult:
        index, writers = self._open_scratch(), list[IncrementalBackupWriter]()
        if self._index is not None:
            self._index.seek(0)

        def make_writer(top: str, write_blocks: Callable[[bytes], object]) -> IncrementalBackupWriter:
            writer = IncrementalBackupWriter(
                top,
                write_blocks,
                index=index,
                compression="zstd",
                previous=None if self._index is None else BackupIndexReader(self._index),
                reused={each.name for each in self._sources},
                name=name,
                began_s=began_s,
                checkpoint=trio.from_thread.check_cancelled,
                progress=progress,
            )
            writers.append(writer)
            return writer

        warning = write_archive(root, write, "zstd", make_writer)
        used = writers[0].get_used_bytes_by_source()
        reused = [replace(each, used_bytes=used.get(each.name, 0)) for each in self._sources]
        own = BlockObjectUsage(name=name, stored_bytes=0, size_bytes=used[name], used_bytes=used[name])
        return _ReadPassResult(index, reused, own, writers[0].files, warning)


def _estimate_bytes(root: Path) -> int:
    """Return an upper bound for the size of the files. They are counted only if their size could matter."""
    used_bytes = shutil.disk_usage(root).used
    return used_bytes if used_bytes < _SMALL_DISK_BYTES else contents(root).size_bytes


@asynccontextmanager
async def read_backup_as_tar(
    store: EncryptedStore, data: BackupDataReference, progress: Progress | None = None
) -> AsyncIterator[Iterator[bytes]]:
    """Yield an iterator over the chunks of a backup's uncompressed tar, for use in a worker thread.

    Raises StoreError.
    """
    async with AsyncExitStack() as stack:
        packed_index = open_chunks_as_file(await stack.enter_async_context(store.read_blocking(data.name)))
        blocks: dict[str, Iterator[bytes]] = {}
        for source in data.sources:
            packed = open_chunks_as_file(await stack.enter_async_context(store.read_blocking(source.name)))
            plain = zstd.ZstdFile(packed)
            if 3 * source.used_bytes > sum(each.used_bytes for each in data.sources):
                ahead = read_ahead(iter(partial(plain.read, 4 * CHUNK_BYTES), b""))
                blocks[source.name] = await stack.enter_async_context(ahead)
            else:
                blocks[source.name] = iter(partial(plain.read, CHUNK_BYTES), b"")

        def rebuild() -> Iterator[bytes]:
            left_bytes = data.size_bytes

            def count(size: int) -> None:
                nonlocal left_bytes
                trio.from_thread.check_cancelled()
                # Free space and quotas were checked against the manifest.
                if (left_bytes := left_bytes - size) < 0:
                    raise ArchiveError("it has more data than its manifest declares")
                if progress is not None:
                    progress(size)

            try:
                index = BackupIndexReader(packed_index)
                # The index also names the sources that turned out to be unused, which may have been pruned.
                yield from rebuild_tar(index, [blocks.get(name, ()) for name in index.sources], count)
            except ArchiveError as error:
                raise RepositoryDamaged(f"{store.describe(data.name)} is damaged: {error}") from error

        yield rebuild()
