"""Lists the objects of a restic repository, and loads its index files."""

from abc import ABC, abstractmethod

from runtime.backups.repository.restic import index_cache
from runtime.backups.repository.restic.crypto import Corrupt
from runtime.backups.repository.restic.index import BlobIndex, Pack, run_index_call_in_thread
from runtime.backups.repository.restic.packs import (
    LENGTH_BYTES,
    IndexFile,
    PackBlobList,
    compute_pack_size,
    decode_header,
    verify_content_id,
)
from runtime.backups.repository.restic.store import DATA, INDEX, MARKS, ResticStore, run_each_concurrently
from runtime.stores.store import ObjectMissing

_MAX_HEADER_BYTES = 32 << 20


class Catalog(ABC):
    """The listed objects of a restic repository, and the index of their blobs. Methods raise StoreError.

    Attributes:
        marks, pack_sizes, index_files: the listings from `refresh`. `index_files` maps each index file to its packs, or
            to none if it is damaged.
        damaged: the paths of the objects that could not be read.
    """

    def __init__(self, store: ResticStore, index: BlobIndex) -> None:
        self.store, self.index = store, index
        self.marks, self.pack_sizes, self.index_files = set[str](), dict[str, int](), dict[str, list[Pack]]()
        self.damaged: dict[str, str] = {}
        self._unreadable: set[str] = set()
        self._index_sizes: dict[str, int] = {}

    @abstractmethod
    async def record_damage(self, folder: str, name: str) -> None:
        """Record that a pack or an index file is damaged."""

    async def load(self) -> None:
        """Build the index, using the node's cache for the listed index files that it contains."""
        await run_index_call_in_thread(self.index.attach_cached_index, self.store.cache, self.store.identity)
        await self.refresh()
        await self.save_index_cache()

    async def save_index_cache(self) -> None:
        """Update the node's cache. Nothing else may use the catalog concurrently."""
        if self.store.cache is not None:
            await run_index_call_in_thread(
                self.index.save, self.store.cache, self.store.identity, self.index_files, self._index_sizes
            )
            unsaved = (name for name in self.index_files if name not in self.index.saved_files)
            trees = (each.id for each in self.index.list_packs() if each.is_tree and each.stored_bytes is not None)
            await self.store.trim_cache({index_cache.FOLDER, *unsaved, *trees})

    async def refresh(self) -> None:
        """List the index files, deletion marks and packs, and reconcile the index with them.

        The order of the listings matters. An index file is written after its pack, and a mark is deleted after its
        pack. So if an index file is listed but its pack is not, the pack is lost. And if a pack is listed but no mark
        is, the pack really was unmarked when the marks were listed.
        """
        index_sizes = await self.store.list_sizes(INDEX)
        marks = set(await self.store.list_sizes(MARKS))
        sizes = await self.store.list_sizes(DATA)
        if not self.index.packs:
            unmarked = {name: size for name, size in index_sizes.items() if name not in marks}
            self.index_files = await run_index_call_in_thread(self.index.load_cached_packs, unmarked)
        files = {name: [] if name in marks else self.index_files.get(name, []) for name in index_sizes}

        async def load_index(name: str) -> None:
            try:
                sealed = await self.store.read_cached(INDEX, name, index_sizes[name])
                files[name] = await run_index_call_in_thread(self._add_index_file, name, sealed)
            except ObjectMissing:
                del files[name]
            except Corrupt:
                await self.record_damage(INDEX, name)

        await run_each_concurrently(
            load_index, [name for name in files if name not in self.index_files and name not in marks]
        )
        unknown = [name for name in sizes if name not in self.index.packs and name not in self._unreadable]
        await run_each_concurrently(lambda name: self._index_pack_from_header(name, sizes[name]), unknown)
        self.marks, self.pack_sizes, self.index_files = marks, sizes, files
        self._index_sizes = index_sizes
        listed: dict[Pack, tuple[str, ...]] = {}
        for name, packs in files.items():
            for pack in packs:
                listed[pack] = (*listed.get(pack, ()), name)
        for pack in self.index.list_packs():
            pack.stored_bytes, pack.index_files = sizes.get(pack.id), listed.get(pack, ())
            pack.is_marked = pack.id in marks or pack.id in self.damaged

    def _add_index_file(self, name: str, sealed: bytes) -> list[Pack]:
        verify_content_id(name, [sealed])
        file = self.store.key.decrypt_json(sealed, IndexFile)
        return [self.index.add(each, file.run) for each in file.complete or file.packs]

    async def read_pack_header(self, name: str, size: int) -> PackBlobList:
        """Read the list of blobs from a pack's own header. Can also raise Corrupt."""
        end = max(0, size - LENGTH_BYTES)
        length = int.from_bytes(await self.store.read(DATA, name, end, LENGTH_BYTES), "little")
        if length > min(end, _MAX_HEADER_BYTES):
            raise Corrupt
        blobs = await run_index_call_in_thread(
            decode_header, self.store.key, await self.store.read(DATA, name, end - length, length)
        )
        if compute_pack_size(blobs) != size:
            raise Corrupt
        return PackBlobList(name, blobs)

    async def _index_pack_from_header(self, name: str, size: int) -> None:
        """Add a pack to the index from its header, because its index file is damaged or was never written."""
        try:
            await run_index_call_in_thread(self.index.add, await self.read_pack_header(name, size), "")
        except ObjectMissing, Corrupt:
            self._unreadable.add(name)
