"""Backs up a volume or a dump in restic's format: each pack, then its index file, and finally the snapshot."""

import secrets
import time
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import IO, cast

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.recovery_point import SNAPSHOT_PREFIX, BackupDataReference, parse_time_from_point_id
from runtime.backups.repository.restic.crypto import compute_content_id
from runtime.backups.repository.restic.packs import NewPack, PackBlobEntry, make_blob_key
from runtime.backups.repository.restic.trees import DUMP, TreeBuilder, TreeEntry, format_time
from runtime.stores.retries import Backoff, StoreUnavailable
from runtime.stores.store import StoreError
from runtime.volumes.archives.archive import fail_if_directory_replaced
from runtime.volumes.backups import increment_format
from runtime.volumes.backups.dump_format import unpack_dump
from runtime.volumes.thread_streams import BlockingChunkReader, rechunk
from runtime.waiting import open_first_error_nursery, wait_all
lazy from runtime.backups.repository.restic.blobs import BlobStore
lazy from runtime.backups.repository.restic.compose_project import write_project_as_blobs
lazy from runtime.backups.repository.restic.directory_writer import BLOCK_BYTES, BlobWriter, DirectoryWriter, PassResult
lazy from runtime.backups.repository.restic.index import run_index_call_in_thread
lazy from runtime.backups.repository.restic.store import SNAPSHOTS

_PARALLEL_UPLOADS = 3
_REPAIRED = "data that the repository has lost, or that is damaged there, was uploaded again"


class _StagedPack(Struct, frozen=True):
    """The position and blobs of a pack that is staged in the scratch file."""

    offset: int
    length: int
    blobs: list[PackBlobEntry]


class ResticVolumeBackup:
    """One volume's backup in progress. Methods raise StoreError, and OSError or ArchiveError for local files.

    Attributes:
        is_incomplete: whether to label the snapshot as part of an incomplete recovery point.

    Args:
        volume: the volume's name without its namespace, by which users of restic find the snapshot.
        open_scratch: returns a temporary file, which the caller closes at the end.
    """

    def __init__(
        self,
        blobs: BlobStore,
        stack: str,
        volume: str,
        point_id: str,
        *,
        open_scratch: Callable[[], IO[bytes]],
        progress: Callable[[int], object] | None = None,
        is_excluded: Callable[[str], bool] | None = None,
    ) -> None:
        self._blobs, self._stack, self._volume, self._point_id = blobs, stack, volume, point_id
        self._open_scratch, self._progress, self._is_excluded = open_scratch, progress, is_excluded
        self._digest_key = secrets.token_bytes(32)
        self._uploaded: PassResult | None = None
        self._staged: tuple[PassResult, IO[bytes], list[_StagedPack]] | None = None
        self._has_repaired = False
        self.is_incomplete = False

    def use_as_base(self, previous: BackupDataReference) -> None:
        """Use `previous` as the parent snapshot, so that unchanged files are skipped."""
        if previous.tree:
            self._uploaded = PassResult(tree=previous.tree, settled_s=previous.settled_s)

    async def upload(self, root: Path, began_s: float | None = None) -> None:
        """Read `root` and upload its new blobs. For a snapshot, `began_s` must be a time before it was taken."""
        read = partial(self._read_directory, root, time.time() if began_s is None else began_s, is_frozen=False)
        self._uploaded, self._staged = await self._run_and_upload_packs(read), None

    async def stage(self, root: Path) -> None:
        """Read `root` again into a local file without using the network, for example while its writers are frozen.

        If this is cancelled or fails, the backup is unchanged.
        """
        file, packs = self._open_scratch(), list[_StagedPack]()

        def keep(pack: NewPack) -> None:
            packs.append(_StagedPack(file.tell(), len(pack.data), pack.blobs))
            file.write(pack.data)

        try:
            read = partial(
                self._read_directory, root, time.time(), BlobWriter(self._blobs, keep, is_frozen=True), is_frozen=True
            )
            self._staged = await run_index_call_in_thread(read), file, packs
        except BaseException:
            file.close()
            raise

    async def finish(self) -> BackupDataReference:
        """Upload the staged packs, and write the snapshot for the last pass."""
        if self._staged is not None:
            staged, file, packs = self._staged

            def read(pack: _StagedPack) -> NewPack:
                file.seek(pack.offset)
                return NewPack(file.read(pack.length), pack.blobs)

            for pack in packs:
                await self._blobs.write_pack(await run_index_call_in_thread(read, pack), self._point_id)
            self._uploaded, self._staged = staged, None
        assert self._uploaded is not None, "no pass has been completed"
        assert self._uploaded.is_local, "no pass has been completed"
        return await self._commit_snapshot(self._uploaded, is_dump=False)

    async def write_dump(self, pieces: AsyncIterator[bytes]) -> BackupDataReference:
        """Store a database dump from the chunks in `pieces`, which are in the format of `dump_format`."""
        source = BlockingChunkReader(pieces)

        def write(writer: BlobWriter) -> PassResult:
            at = format_time(int(parse_time_from_point_id(self._point_id)) * 10**9)
            node, content = TreeEntry(DUMP, "file", 0o600, at, at, at, links=1), list[str]()
            for block in rechunk(unpack_dump(cast(IO[bytes], source)), BLOCK_BYTES):
                content.append(writer.add_data(block))
                node.size += len(block)
            node.content = content
            (tree := TreeBuilder()).add(node)
            root = writer.add_tree(tree)
            writer.flush()
            return PassResult(tree=root, settled_s=0.0)

        done = await self._run_and_upload_packs(write)
        return await self._commit_snapshot(replace(done, size_bytes=source.received_bytes), is_dump=True)

    async def write_compose_project(self, files: Mapping[str, bytes]) -> BackupDataReference:
        """Store a compose project. `files` maps relative paths to contents."""
        return await self._commit_snapshot(
            await self._run_and_upload_packs(partial(write_project_as_blobs, self._point_id, files)), is_dump=False
        )

    def _read_directory(self, root: Path, began_s: float, writer: BlobWriter, *, is_frozen: bool) -> PassResult:
        with fail_if_directory_replaced(root):
            return DirectoryWriter(
                str(root),
                self._blobs,
                writer,
                previous=self._uploaded,
                settled_s=began_s - increment_format.SETTLED_S,
                digest_key=self._digest_key,
                is_frozen=is_frozen,
                progress=None if is_frozen else self._progress,
                is_excluded=self._is_excluded,
            ).write_all()

    async def _run_and_upload_packs[T](self, write: Callable[[BlobWriter], T]) -> T:
        """Run `write` in a thread, uploading the packs that it produces concurrently."""
        slots = trio.Semaphore(_PARALLEL_UPLOADS)

        async def upload(packs: list[NewPack]) -> None:
            keys = [make_blob_key(each.type, each.id) for each in packs[0].blobs]
            await self._blobs.write_pack(packs.pop(), self._point_id)
            writer.pending.difference_update(keys)
            slots.release()

        async def begin_upload(pack: NewPack) -> None:
            await slots.acquire()
            nursery.start_soon(upload, [pack])

        writer = BlobWriter(self._blobs, lambda pack: trio.from_thread.run(begin_upload, pack))
        async with open_first_error_nursery() as nursery:
            result = await run_index_call_in_thread(write, writer)
        self._has_repaired |= writer.has_repaired
        return result

    async def _commit_snapshot(self, done: PassResult, *, is_dump: bool) -> BackupDataReference:
        """Write the snapshot, and make sure that all its blobs are safe from concurrent prunes.

        Once the snapshot exists, every prune keeps its data. Blobs in packs that a prune marked earlier are copied to
        new packs.
        """
        blobs, store, backoff = self._blobs, self._blobs.store, Backoff()
        sealed = store.encode_snapshot(
            self._stack, self._point_id, self._volume, done.tree, is_dump=is_dump, is_incomplete=self.is_incomplete
        )

        async def publish() -> None:
            await store.add(SNAPSHOTS, sealed)
            while problem := await store.describe_held_restic_lock(exclusive_only=True):
                await backoff.sleep_or_raise(StoreUnavailable(problem))
            await blobs.refresh()

        # This backup has kept all its trees locally, so reading them does not depend on the listings.
        await wait_all(publish, partial(run_index_call_in_thread, blobs.mark_tree_needed, done.tree))
        if not (survey := await blobs.rescue_needed_blobs(self._point_id)).are_all_in_usable_packs:
            raise StoreError(f"data in {store} was deleted or damaged during the backup; the next one uploads it again")
        return BackupDataReference(
            name=SNAPSHOT_PREFIX + compute_content_id(sealed),
            tree=done.tree,
            settled_s=done.settled_s,
            stored_bytes=survey.stored_bytes,
            size_bytes=done.size_bytes,
            files=done.files,
            added_bytes=blobs.added_bytes + len(sealed),
            warning="; ".join(filter(None, (_REPAIRED * self._has_repaired, done.warning))),
        )
