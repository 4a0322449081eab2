"""Reads, verifies and copies the blobs of a restic repository during one backup, restore or prune."""

from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import structlog
import trio

from runtime.backups.repository.restic.crypto import Corrupt, compute_content_id
from runtime.backups.repository.restic.index import BlobIndex, BlobLocation, BlobUsage, Pack, run_index_call_in_thread
from runtime.backups.repository.restic.object_listing import Catalog
from runtime.backups.repository.restic.packs import (
    IndexFile,
    NewPack,
    PackBlobList,
    PackBuilder,
    decompress_blob,
    make_blob_key,
    verify_content_id,
)
from runtime.backups.repository.restic.store import DATA, INDEX, PARALLEL_REQUESTS, ResticStore, run_each_concurrently
from runtime.backups.repository.restic.trees import TreeEntry, decode_tree
from runtime.stores.store import ObjectMissing, StoreError

log = structlog.get_logger()

BATCH_BYTES = 8 << 20
_GAP_BYTES = 256 << 10
"""Reading over a gap of this size is faster than another request."""
_SMALL_TREE_BYTES = 1 << 20
_REQUIRED_KEYS = 1000


class BlobStore(Catalog):
    """Access to a restic repository's blobs, with damage detection and fallback to other copies.

    Async methods raise StoreError. The other methods block, and must run in `run_index_call_in_thread`.

    Attributes:
        doubtful: the packs that a backup must read back before it reuses any of their blobs.
        uses_cached_trees: whether trees may be read from the local cache. This must be off in a backup, which could
            otherwise inherit a damaged tree and lose all the files below it.
    """

    def __init__(self, store: ResticStore, index: BlobIndex) -> None:
        super().__init__(store, index)
        self.added_bytes = 0
        self.doubtful: set[Pack] = set()
        self.uses_cached_trees = False
        self._spooled: dict[Pack, int] = {}
        self._requests, self._refreshing = trio.CapacityLimiter(PARALLEL_REQUESTS), trio.Lock()
        self._has_looked_again = False

    async def write_missing_index_files(self, run: str) -> None:
        """Write the missing index files of intact packs, as if the backup `run` had uploaded them."""

        async def adopt(pack: Pack) -> None:
            try:
                listed = await self.read_pack_header(pack.id, pack.size_bytes)
            except ObjectMissing:
                pack.stored_bytes = None
            except Corrupt:
                await self.record_damage(DATA, pack.id)
            else:
                pack.run = run
                await self.write_pack_index_file(listed, run)

        await run_each_concurrently(
            adopt, [each for each in self.index.list_packs() if each.is_intact_and_unmarked and not each.index_files]
        )

    async def mark_truncated_packs(self) -> None:
        """Mark the packs that have the wrong size as damaged.

        Without a mark, a prune would not notice this damage. It looks only at the object listings, which do not include
        the expected sizes.
        """
        truncated = {each.id for each in self.index.list_packs() if each.stored_bytes not in (None, each.size_bytes)}
        await run_each_concurrently(self.store.mark_unreliable, truncated - self.marks)

    async def write_pack(self, new: NewPack, run: str) -> None:
        name = await self.store.add(DATA, new.data)
        self.added_bytes += len(new.data)
        if new.blobs[0].type == "tree":
            await self.store.write_to_cache(name, new.data)
        (await self.write_pack_index_file(PackBlobList(name, new.blobs), run)).stored_bytes = len(new.data)

    async def write_pack_index_file(self, listed: PackBlobList, run: str) -> Pack:
        """Write the index file for one pack.

        Each pack has its own index file, so that a prune can free space on a full target without writing any.
        """
        sealed = await run_index_call_in_thread(self.store.key.encrypt_json, IndexFile([listed], run))
        name = await self.store.add(INDEX, sealed)
        await self.store.write_to_cache(name, sealed)
        pack = await run_index_call_in_thread(self.index.add, listed, run)
        self.index_files[name] = [pack]
        pack.index_files += (name,)
        self.added_bytes += len(sealed)
        return pack

    async def record_damage(self, folder: str, name: str) -> None:
        """Stop relying on a damaged pack or index file, and mark it in the repository for the next backup."""
        if name in self.damaged:
            return
        self.damaged[name] = self.store.describe_location(folder, name)
        log.warning(
            "backup_object_damaged", object=self.damaged[name], reason=self.store.read_errors.get(name, "corrupt")
        )
        if folder == DATA:
            self.index.packs[name].is_marked = True
        if self.store.is_writable:
            try:
                await self.store.mark_unreliable(name)
            except StoreError as error:
                # A restore must also work with a target that is full or read-only.
                log.warning("backup_damage_not_recorded", reason=str(error))

    async def verify_pack(self, pack: Pack) -> None:
        try:
            if (
                await run_index_call_in_thread(
                    compute_content_id, await self.store.read(DATA, pack.id, 0, pack.size_bytes)
                )
                != pack.id
            ):
                await self.record_damage(DATA, pack.id)
        except ObjectMissing:
            await self._on_pack_missing(pack)
        self.doubtful.discard(pack)

    async def _on_pack_missing(self, pack: Pack) -> None:
        """Record that a pack is missing, and refresh the index, since a prune may have moved its blobs."""
        async with self._refreshing:
            if pack.stored_bytes is not None:
                await self.refresh()
                pack.stored_bytes = None

    async def _refresh_listing_once(self) -> None:
        async with self._refreshing:
            if not self._has_looked_again:
                await self.refresh()
                self._has_looked_again = True

    def locate(self, key: bytes) -> list[BlobLocation]:
        """Return the locations of all copies of a blob, best first.

        If none is found, refresh the listing once and look again.

        A listing during a prune may miss both the old and the new pack.
        """
        places = self.index.locate(key)
        if (places and places[0].is_within_stored_pack) or self._has_looked_again:
            return places
        trio.from_thread.run(self._refresh_listing_once)
        return self.index.locate(key)

    async def read(
        self, wanted: Iterable[BlobLocation], *, is_sealed: bool = False
    ) -> dict[bytes, tuple[BlobLocation, bytes]]:
        """Read and verify blobs from any copy, and return them by key. Unreadable blobs are omitted."""
        places, found = list({each.key: each for each in wanted}.values()), dict[bytes, tuple[BlobLocation, bytes]]()
        tried: set[tuple[bytes, Pack]] = set()

        def decode(group: list[BlobLocation], data: bytes) -> bool:
            is_intact = True
            for place in group:
                sealed = memoryview(data)[place.offset - group[0].offset :][: place.length]
                try:
                    pieces = decompress_blob(self.store.key.open(sealed), place.size)
                    plain = b"" if is_sealed else b"".join(pieces)
                    verify_content_id(place.blob_id, pieces if is_sealed else [plain])
                    found[place.key] = place, bytes(sealed) if is_sealed else plain
                except Corrupt:
                    is_intact = False
            return is_intact

        async def read_group(group: list[BlobLocation]) -> None:
            pack, start = group[0].pack, group[0].offset
            try:
                async with self._requests:
                    data = await self.store.read(DATA, pack.id, start, group[-1].offset + group[-1].length - start)
                    is_intact = await run_index_call_in_thread(decode, group, data)
            except ObjectMissing:
                await self._on_pack_missing(pack)
            else:
                if not is_intact:
                    await self.record_damage(DATA, pack.id)

        def find_other_copies() -> list[BlobLocation]:
            tried.update((each.key, each.pack) for each in places)
            others = (other for each in places for other in reversed(self.locate(each.key)))
            return list(
                {
                    each.key: each
                    for each in others
                    if each.is_within_stored_pack and (each.key, each.pack) not in tried
                }.values()
            )

        while places:
            await run_each_concurrently(read_group, _group_into_range_requests(places))
            if places := [each for each in places if each.key not in found]:
                places = await run_index_call_in_thread(find_other_copies)
        return found

    def read_tree(self, tree_id: str) -> Iterator[TreeEntry]:
        """Return an iterator over a tree's entries. Raises Corrupt if the tree cannot be read.

        The iterator itself raises Corrupt only for a tree that was already invalid when it was written.
        """
        if (kept := self.index.get_cached_tree(tree_id)) is not None:
            return decode_tree(_decompress_tree(*kept))
        key, tried = make_blob_key("tree", tree_id), set[Pack]()
        while place := next(
            (each for each in self.locate(key) if each.is_within_stored_pack and each.pack not in tried), None
        ):
            tried.add(place.pack)
            if place.pack in self._spooled or trio.from_thread.run(self._download_tree_pack, place.pack):
                sealed = self.index.read_spooled(self._spooled[place.pack] + place.offset, place.length)
                try:
                    packed = self.store.key.open(sealed)
                    verify_content_id(tree_id, _decompress_tree(packed, place.size))
                except Corrupt:
                    trio.from_thread.run(self.record_damage, DATA, place.pack.id)
                else:
                    return decode_tree(_decompress_tree(packed, place.size))
        raise Corrupt

    async def _download_tree_pack(self, pack: Pack) -> bool:
        """Download a whole pack of trees to the local spool file, and return whether the pack exists.

        One request per directory would take too long.
        """
        try:
            # An intact copy in the cache would hide the damage of a marked pack.
            if self.uses_cached_trees and not pack.is_marked:
                data = await self.store.read_cached(DATA, pack.id, pack.size_bytes)
            else:
                data = await self.store.read(DATA, pack.id, 0, pack.size_bytes)
        except ObjectMissing:
            await self._on_pack_missing(pack)
            return False
        if await run_index_call_in_thread(compute_content_id, data) != pack.id:
            await self.record_damage(DATA, pack.id)
        self.doubtful.discard(pack)
        self._spooled[pack] = await run_index_call_in_thread(self.index.append_to_spool, data)
        return True

    def mark_tree_needed(self, root: str) -> None:
        """Add a tree and everything below it to the set of needed blobs. Raises Corrupt."""
        waiting, keys = [root], list[bytes]()
        while waiting:
            trio.from_thread.check_cancelled()
            if not self.index.mark_needed([make_blob_key("tree", tree_id := waiting.pop())]):
                continue
            for node in self.read_tree(tree_id):
                if node.subtree is not None:
                    waiting.append(node.subtree)
                keys += [make_blob_key("data", each) for each in node.content or ()]
                if len(keys) >= _REQUIRED_KEYS:
                    self.index.mark_needed(keys)
                    keys = []
        self.index.mark_needed(keys)

    async def copy(self, places: Collection[BlobLocation], run: str) -> bool:
        """Copy the readable blobs among `places` into new packs, and return whether any was copied."""
        full: list[NewPack] = []
        builders = {False: PackBuilder(self.store.key, "data", full.append)}
        builders[True] = PackBuilder(self.store.key, "tree", full.append)
        readable = {each.key: each for each in places if each.is_within_stored_pack}.values()
        has_copied = False
        for batch in split_locations_into_batches(readable):
            found = await self.read(batch, is_sealed=True)
            for place, sealed in (found[each.key] for each in batch if each.key in found):
                builders[place.key.endswith(b"t")].add(place.blob_id, sealed, place.size)
                has_copied = True
            while full:
                await self.write_pack(full.pop(), run)
        for builder in builders.values():
            builder.flush()
        while full:
            await self.write_pack(full.pop(), run)
        return has_copied

    async def rescue_needed_blobs(self, run: str) -> BlobUsage:
        """Copy the needed blobs out of packs that may be deleted, and return how they are now stored.

        Call `refresh` first.
        """
        survey = await run_index_call_in_thread(self.index.survey)
        if await self.copy(survey.endangered, run):
            await self.refresh()
            survey = await run_index_call_in_thread(self.index.survey)
        return survey


def split_locations_into_batches(places: Iterable[BlobLocation]) -> Iterator[list[BlobLocation]]:
    """Yield the blob locations in stored order, in batches that fit in memory."""
    batch, size = list[BlobLocation](), 0
    for place in sorted(places, key=_get_storage_position):
        batch.append(place)
        if (size := size + place.length) >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _get_storage_position(place: BlobLocation) -> tuple[int, int]:
    return place.pack.number, place.offset


def _group_into_range_requests(places: Iterable[BlobLocation]) -> list[list[BlobLocation]]:
    """Group nearby blobs, so that each group can be read with one range request."""
    groups: list[list[BlobLocation]] = []
    for place in sorted(places, key=_get_storage_position):
        first, last = (groups[-1][0], groups[-1][-1]) if groups else (None, None)
        is_near = last is not None and last.pack is place.pack and place.offset - last.offset - last.length < _GAP_BYTES
        if first is not None and is_near and place.offset - first.offset < BATCH_BYTES:
            groups[-1].append(place)
        else:
            groups.append([place])
    return groups


def _decompress_tree(packed: bytes, size: int) -> Iterable[bytes]:
    """Decompress a tree, eagerly if it is small.

    Otherwise every open level of a deep tree would keep a decompressor alive.
    """
    pieces = decompress_blob(packed, size)
    return list(pieces) if size < _SMALL_TREE_BYTES else pieces


@asynccontextmanager
async def open_blobs(store: ResticStore, scratch: Path | None = None) -> AsyncIterator[BlobStore]:
    """Load a restic repository's index and yield its `BlobStore`, then update the node's cache. Raises StoreError."""
    with closing(BlobIndex(scratch)) as index:
        blobs = BlobStore(store, index)
        await blobs.load()
        yield blobs
        await blobs.save_index_cache()
