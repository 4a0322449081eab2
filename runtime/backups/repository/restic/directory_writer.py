"""Converts a directory into restic blobs, even while programs are changing it.

The code blocks, so call it in a worker thread. Files are split at fixed offsets rather than by content. That
deduplicates the unchanged pages of a database, and files that were moved or copied, but not data that has shifted
within a file.
"""

import os
import stat
from collections.abc import Callable, Iterator, Mapping
from compression import zstd
from contextlib import suppress

import trio
from cryptography.hazmat.primitives.poly1305 import Poly1305
from msgspec import Struct

from runtime.backups.repository.restic.blobs import BlobStore
from runtime.backups.repository.restic.crypto import Corrupt, compute_content_id
from runtime.backups.repository.restic.packs import (
    MAX_DATA_BYTES,
    Kind,
    NewPack,
    PackBuilder,
    compute_zero_blob_id,
    make_blob_key,
)
from runtime.backups.repository.restic.snapshot_reader import measure_restored_file_bytes
from runtime.backups.repository.restic.trees import (
    VOLUME,
    TreeBuilder,
    TreeEntry,
    batch_nodes,
    describe_file,
    is_file_unchanged,
    unquote_name,
)
from runtime.volumes.archives.tar_writer import TreeWalker, ZeroPaddingFileReader, find_data_regions, is_sparse

BLOCK_BYTES, PAGED_BLOCK_BYTES = 1 << 20, 32 << 10
_MAX_BLOCKS = 1 << 16
"""Larger files get larger blocks, because each block needs an entry in the index and in its directory's tree."""
_PAGE_BYTES, _SECTOR_BYTES = 4096, 512
_SQLITE_MAGIC = b"SQLite format 3\0"
_HOLE_BYTES = 512 << 10
"""restic recognises a sparse file by a blob of zeros with this size."""


def choose_block_bytes(size: int, file: ZeroPaddingFileReader) -> int:
    """Return the block size for a file. Databases and disk images get small blocks, as they change page by page."""
    is_paged = size > PAGED_BLOCK_BYTES and (
        not size % _PAGE_BYTES or (not size % _SECTOR_BYTES and file.read(0, len(_SQLITE_MAGIC)) == _SQLITE_MAGIC)
    )
    block_bytes = PAGED_BLOCK_BYTES if is_paged else BLOCK_BYTES
    while size > block_bytes * _MAX_BLOCKS and block_bytes < MAX_DATA_BYTES:
        block_bytes *= 2
    return block_bytes


def _split_hole_into_blob_sizes(size: int) -> Iterator[int]:
    block_bytes = _HOLE_BYTES
    while size:
        yield min(size, block_bytes)
        size -= min(size, block_bytes)
        block_bytes = MAX_DATA_BYTES if size >= MAX_DATA_BYTES else _HOLE_BYTES


class BlobWriter:
    """Deduplicates blobs against the repository, and collects the new ones into packs.

    Attributes:
        pending: the keys of the blobs that are packed, but not yet in the index.
        has_repaired: whether any new blob had been stored before, in a pack that is now lost or marked.
    """

    def __init__(self, blobs: BlobStore, emit: Callable[[NewPack], object], *, is_frozen: bool = False) -> None:
        self._blobs, self._is_frozen = blobs, is_frozen
        self.pending, self.has_repaired = set[bytes](), False
        self._index, self._key = blobs.index, blobs.store.key
        self._data, self._trees = PackBuilder(self._key, "data", emit), PackBuilder(self._key, "tree", emit)
        self._compressor = zstd.ZstdCompressor()

    def has(self, kind: Kind, blob_id: str) -> bool:
        if (key := make_blob_key(kind, blob_id)) in self.pending:
            return True
        if not (places := self._index.locate(key)):
            return False
        while places[0].pack in self._blobs.doubtful and places[0].pack.is_usable:
            if self._is_frozen:
                return False
            trio.from_thread.run(self._blobs.verify_pack, places[0].pack)
            places = self._index.locate(key)
        self.has_repaired |= not places[0].pack.is_usable
        return places[0].pack.is_usable

    def are_all_stored(self, blob_ids: list[str]) -> bool:
        """Return whether all these data blobs are stored, using one query.

        False only means that this quick check failed. The caller must then check each blob with `has`.
        """
        packs = self._index.find_packs_holding_blobs(blob_ids)
        return packs is not None and all(each.is_usable for each in packs) and self._blobs.doubtful.isdisjoint(packs)

    def add_data(self, data: bytes | memoryview) -> str:
        if not self.has("data", blob_id := compute_content_id(data)):
            self.pending.add(make_blob_key("data", blob_id))
            packed = self._compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)
            is_smaller = len(packed) < len(data)
            self._data.add(blob_id, self._key.encrypt(packed if is_smaller else data), len(data) if is_smaller else 0)
        return blob_id

    def add_zeros(self, size: int) -> str:
        return (
            compute_zero_blob_id(size) if self.has("data", compute_zero_blob_id(size)) else self.add_data(bytes(size))
        )

    def add_tree(self, tree: TreeBuilder) -> str:
        tree_id, packed, size = tree.finish(self._compressor)
        self._index.cache_tree(tree_id, packed, size)
        if not self.has("tree", tree_id):
            self.pending.add(make_blob_key("tree", tree_id))
            self._trees.add(tree_id, self._key.encrypt(packed), size)
        return tree_id

    def flush(self) -> None:
        self._data.flush()
        self._trees.flush()


class PassResult(Struct, frozen=True, kw_only=True):
    """The result of reading a directory once.

    Attributes:
        settled_s: a file's timestamps prove that it is unchanged only if its ctime is earlier than this.
        is_local: whether this backup made the pass, so that all its blobs are known to be stored.
    """

    tree: str
    settled_s: float
    size_bytes: int = 0
    files: int = 0
    warning: str = ""
    is_local: bool = False


_PreviousEntry = tuple[bytes, TreeEntry, bool]
"""An entry from the previous pass: its name, its node, and whether its blobs are known to be stored."""


class _OpenDirectory:
    """A directory whose entries are being added.

    Attributes:
        earlier: the directory's entries from the previous pass, in order.
        subtree: the previous pass's tree for the subdirectory that is visited next.
    """

    def __init__(self, node: TreeEntry | None, earlier: Iterator[_PreviousEntry]) -> None:
        self.node, self.tree, self.earlier = node, TreeBuilder(), earlier
        self.subtree: str | None = None


class DirectoryWriter(TreeWalker):
    """Runs one backup pass over the directory `root`, writing its files and trees as blobs.

    Args:
        digest_key: a random Poly1305 key, used to keep the freeze of the containers short. Without hardware
            acceleration, SHA-256 would take up most of the freeze. A pass before the freeze therefore records the
            blocks of recently changed files by their faster Poly1305 digest, and the pass during the freeze looks them
            up.
    """

    _order = staticmethod(os.fsencode)

    def __init__(
        self,
        root: str,
        blobs: BlobStore,
        writer: BlobWriter,
        *,
        previous: PassResult | None,
        settled_s: float,
        digest_key: bytes,
        is_frozen: bool,
        progress: Callable[[int], object] | None,
        is_excluded: Callable[[str], bool] | None,
    ) -> None:
        super().__init__(root, is_excluded)
        self._blobs, self._writer, self._previous, self._settled_s = blobs, writer, previous, settled_s
        self._digest_key, self._is_frozen, self._progress = digest_key, is_frozen, progress
        top = _OpenDirectory(None, self._list_previous_entries(None if previous is None else previous.tree))
        top.subtree = next((node.subtree for _, node, _ in top.earlier if node.name == VOLUME), None)
        self._folders = [top]
        self._devices: dict[int, int] = {}
        self._linked: dict[tuple[int, int], tuple[int, str]] = {}
        self._size_bytes = 0

    def write_all(self) -> PassResult:
        """Run the pass and return its result. Raises StoreError, or OSError with the file's name."""
        warning = self.walk()
        self._write_finished_directory_trees(1)
        tree = self._writer.add_tree(self._folders[0].tree)
        self._writer.flush()
        return PassResult(
            tree=tree,
            settled_s=self._settled_s,
            size_bytes=self._size_bytes,
            files=self.files,
            warning=warning,
            is_local=True,
        )

    def _list_previous_entries(self, tree_id: str | None) -> Iterator[_PreviousEntry]:
        if tree_id is None or self._previous is None:
            return
        # The files of a damaged tree are read again.
        with suppress(Corrupt):
            for batch in batch_nodes(self._blobs.read_tree(tree_id), lambda node: node):
                trio.from_thread.check_cancelled()
                is_stored = self._previous.is_local or self._writer.are_all_stored(
                    [each for node in batch for each in node.content or ()]
                )
                for node in batch:
                    yield unquote_name(node.name), node, is_stored

    def _write_finished_directory_trees(self, depth: int) -> None:
        while len(self._folders) > depth:
            folder = self._folders.pop()
            assert folder.node is not None
            folder.node.subtree = self._writer.add_tree(folder.tree)
            self._folders[-1].tree.add(folder.node)

    def _select_entries_to_visit(self, parent: str, names: list[str]) -> Iterator[str]:
        """Yield the names that need a full visit. Unchanged files reuse their previous node, for one `lstat` each."""
        folder, depth = self._folders[-1], len(self._folders)
        earlier = next(folder.earlier, None)
        for name in names:
            raw = os.fsencode(name)
            while earlier is not None and earlier[0] < raw:
                earlier = next(folder.earlier, None)
            if earlier is None or earlier[0] != raw:
                folder.subtree = None
            elif self._reuse_unchanged_file(parent, earlier):
                continue
            else:
                folder.subtree = earlier[1].subtree
            yield name
            self._write_finished_directory_trees(depth)

    def _reuse_unchanged_file(self, parent: str, earlier: _PreviousEntry) -> bool:
        """Add a file without opening it if it is unchanged and its blobs are stored, and return whether that worked."""
        name, node, is_stored = earlier
        if node.content is None or self._previous is None:
            return False
        try:
            status = self._folder.lstat(parent, name)
        except OSError:
            # The full visit skips a deleted file, and reports other errors with the file's name.
            return False
        if status.st_ctime >= self._previous.settled_s or not is_file_unchanged(node, status):
            return False
        if not is_stored and not all(self._writer.has("data", each) for each in node.content):
            return False
        if node.links <= 1 or not self._reuse_hard_link_contents(node, status):
            self._add_to_size_and_progress(
                measure_restored_file_bytes(self._blobs, node) if is_sparse(status) else node.size
            )
        self.files += 1
        self._add_node(node)
        return True

    def _back_up_entry(
        self, name: str, status: os.stat_result, given: Mapping[str, bytes], target: str, descriptor: int | None
    ) -> None:
        trio.from_thread.check_cancelled()
        last = os.fsencode(VOLUME if name == "." else name.rpartition("/")[2])
        node = describe_file(last, status, given, target)
        if stat.S_ISDIR(status.st_mode):
            self._folders.append(_OpenDirectory(node, self._list_previous_entries(self._folders[-1].subtree)))
            return
        is_known = node.links > 1 and self._reuse_hard_link_contents(node, status)
        if descriptor is not None and stat.S_ISREG(status.st_mode) and not is_known:
            node.size, node.content = status.st_size, self._store_file_blocks(name, descriptor, status)
        self._add_node(node)

    def _reuse_hard_link_contents(self, node: TreeEntry, status: os.stat_result) -> bool:
        """Give a hard link the contents already added under another name, and return whether there were any."""
        # Each snapshot of a volume has a different device number, which would change every tree.
        node.device_id = self._devices.setdefault(status.st_dev, len(self._devices))
        if node.type != "file" or (first := self._linked.get((node.device_id, node.inode))) is None:
            return False
        node.size, node.content = first[0], first[1].split()
        return True

    def _add_node(self, node: TreeEntry) -> None:
        if node.links > 1 and node.content is not None:
            self._linked[node.device_id, node.inode] = node.size, " ".join(node.content)
        self._folders[-1].tree.add(node)

    def _store_file_blocks(self, name: str, descriptor: int, status: os.stat_result) -> list[str]:
        parts, has_holes = find_data_regions(descriptor, status) or [(0, status.st_size)], is_sparse(status)
        file, content, at = ZeroPaddingFileReader(descriptor), list[str](), 0
        block_bytes, is_recent = choose_block_bytes(status.st_size, file), status.st_ctime >= self._settled_s
        span_bytes = max(block_bytes, BLOCK_BYTES)
        for start, size in parts:
            content += map(self._writer.add_zeros, _split_hole_into_blob_sizes(start - at))
            at = start
            while at < start + size:
                trio.from_thread.check_cancelled()
                # Blocks end at fixed offsets, so that a new hole moves few of them.
                span = memoryview(file.read(at, min(start + size, at - at % span_bytes + span_bytes) - at))
                for begin in range(-(at % block_bytes), len(span), block_bytes):
                    block = span[max(0, begin) : begin + block_bytes]
                    content.append(self._add_block(block, is_recent=is_recent))
                    # ext4 reports a preallocated extent as data only while it is cached. The size must not vary.
                    if has_holes and content[-1] == compute_zero_blob_id(len(block)):
                        self._size_bytes -= len(block)
                at += len(span)
                self._add_to_size_and_progress(len(span))
        if file.has_shrunk:
            self._shrunk.append(name)
        return content

    def _add_block(self, block: memoryview, *, is_recent: bool) -> str:
        if not is_recent and not self._is_frozen:
            return self._writer.add_data(block)
        digest = Poly1305.generate_tag(self._digest_key, block)
        if self._is_frozen:
            return self._blobs.index.find_blob_by_digest(digest) or self._writer.add_data(block)
        self._blobs.index.cache_digest(digest, blob_id := self._writer.add_data(block))
        return blob_id

    def _add_to_size_and_progress(self, size_bytes: int) -> None:
        self._size_bytes += size_bytes
        if self._progress is not None:
            self._progress(size_bytes)
