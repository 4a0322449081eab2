"""Turns a directory into blobs, while programs change it. It blocks, so call it in a worker thread.

Files are cut at fixed offsets. That finds the changed pages of a database, and files that were moved or copied, but not
data that has shifted within a file.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache

import trio
import zstandard
from cryptography.hazmat.primitives.poly1305 import Poly1305
from msgspec import Struct

from runtime.backups.repository.restic.blobs import Blobs
from runtime.backups.repository.restic.crypto import Corrupt, compute_id
from runtime.backups.repository.restic.packs import MAX_DATA_BYTES, Kind, NewPack, PackBuilder, make_key
from runtime.backups.repository.restic.trees import VOLUME, Node, TreeBuilder, describe_file, unquote_name
from runtime.volumes.tar_writer import FileReader, TreeWalker, find_parts

BLOCK_BYTES, PAGED_BLOCK_BYTES = 1 << 20, 32 << 10
_MAX_BLOCKS = 1 << 16
"""Larger files get larger blocks, because each block is an entry of the index and of its directory."""
_PAGE_BYTES, _SECTOR_BYTES = 4096, 512
_SQLITE_MAGIC = b"SQLite format 3\0"
_HOLE_BYTES = 512 << 10
"""restic recognises a sparse file by a blob of zeros with this size."""


@lru_cache(maxsize=1024)
def identify_zeros(size: int) -> str:
    return compute_id(bytes(size))


def choose_block_bytes(size: int, file: FileReader) -> int:
    """Databases and disk images consist of pages, which change one by one."""
    is_paged = size > PAGED_BLOCK_BYTES and (
        not size % _PAGE_BYTES or (not size % _SECTOR_BYTES and file.read(0, len(_SQLITE_MAGIC)) == _SQLITE_MAGIC)
    )
    block_bytes = PAGED_BLOCK_BYTES if is_paged else BLOCK_BYTES
    while size > block_bytes * _MAX_BLOCKS and block_bytes < MAX_DATA_BYTES:
        block_bytes *= 2
    return block_bytes


def _split_hole(size: int) -> Iterator[int]:
    block_bytes = _HOLE_BYTES
    while size:
        yield min(size, block_bytes)
        size -= min(size, block_bytes)
        block_bytes = MAX_DATA_BYTES if size >= MAX_DATA_BYTES else _HOLE_BYTES


class BlobWriter:
    """Packs the blobs that the repository lacks.

    Attributes:
        pending: the keys of those that are packed, but not yet in the index.
        has_repaired: whether any of them was stored before, in a pack that is lost or marked.
    """

    def __init__(self, blobs: Blobs, emit: Callable[[NewPack], object], *, is_frozen: bool = False) -> None:
        self._blobs, self._is_frozen = blobs, is_frozen
        self.pending, self.has_repaired = set[bytes](), False
        self._index, self._key = blobs.index, blobs.store.key
        self._data, self._trees = PackBuilder(self._key, "data", emit), PackBuilder(self._key, "tree", emit)
        self._compressor = zstandard.ZstdCompressor()

    def has(self, kind: Kind, blob_id: str) -> bool:
        if (key := make_key(kind, blob_id)) in self.pending:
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

    def add_data(self, data: bytes | memoryview) -> str:
        if not self.has("data", blob_id := compute_id(data)):
            self.pending.add(make_key("data", blob_id))
            packed = self._compressor.compress(data)
            is_smaller = len(packed) < len(data)
            self._data.add(blob_id, self._key.seal(packed if is_smaller else data), len(data) if is_smaller else 0)
        return blob_id

    def add_zeros(self, size: int) -> str:
        return identify_zeros(size) if self.has("data", identify_zeros(size)) else self.add_data(bytes(size))

    def add_tree(self, tree: TreeBuilder) -> str:
        tree_id, packed, size = tree.finish(self._compressor)
        self._index.keep_tree(tree_id, packed, size)
        if not self.has("tree", tree_id):
            self.pending.add(make_key("tree", tree_id))
            self._trees.add(tree_id, self._key.seal(packed), size)
        return tree_id

    def flush(self) -> None:
        self._data.flush()
        self._trees.flush()


class Pass(Struct, frozen=True, kw_only=True):
    """The result of reading a directory once.

    Attributes:
        settled_s: the times of a file prove that it is unchanged only if its ctime is earlier.
        is_local: whether this backup has made it, and so has all of its blobs.
    """

    tree: str
    settled_s: float
    size_bytes: int = 0
    files: int = 0
    warning: str = ""
    is_local: bool = False


class _Folder:
    """A directory whose entries are being added, beside those that the previous pass found in it."""

    def __init__(self, node: Node | None, earlier: Iterator[Node]) -> None:
        self.node, self.tree, self._earlier = node, TreeBuilder(), earlier
        self._next = next(earlier, None)

    def find_earlier(self, name: bytes) -> Node | None:
        while self._next is not None and (found := unquote_name(self._next.name)) <= name:
            node, self._next = self._next, next(self._earlier, None)
            if found == name:
                return node
        return None


class DirectoryWriter(TreeWalker):
    """Reads the directory `root` once.

    Args:
        digest_key: a random secret. Without a processor's help, SHA-256 would be most of a freeze. So a pass with the
            network remembers the blocks of recently changed files by their Poly1305, and a frozen one looks them up.
    """

    _order = staticmethod(os.fsencode)

    def __init__(
        self,
        root: str,
        blobs: Blobs,
        writer: BlobWriter,
        *,
        previous: Pass | None,
        settled_s: float,
        digest_key: bytes,
        is_frozen: bool,
        progress: Callable[[int], object] | None,
        is_excluded: Callable[[str], bool] | None,
    ) -> None:
        super().__init__(root, is_excluded)
        self._blobs, self._writer, self._previous, self._settled_s = blobs, writer, previous, settled_s
        self._digest_key, self._is_frozen, self._progress = digest_key, is_frozen, progress
        self._folders = [self._open_folder(None, None if previous is None else previous.tree)]
        self._devices: dict[int, int] = {}
        self._linked: dict[tuple[int, int], tuple[int, str]] = {}
        self._size_bytes = 0

    def write_all(self) -> Pass:
        """Raises OSError with the name of the file, and StoreError."""
        warning = self.walk()
        self._close_folders(1)
        tree = self._writer.add_tree(self._folders[0].tree)
        self._writer.flush()
        return Pass(
            tree=tree,
            settled_s=self._settled_s,
            size_bytes=self._size_bytes,
            files=self.files,
            warning=warning,
            is_local=True,
        )

    def _open_folder(self, node: Node | None, earlier_tree: str | None) -> _Folder:
        # The files of a damaged tree are read again.
        with suppress(Corrupt):
            if earlier_tree is not None:
                return _Folder(node, self._blobs.read_tree(earlier_tree))
        return _Folder(node, iter(()))

    def _close_folders(self, depth: int) -> None:
        while len(self._folders) > depth:
            folder = self._folders.pop()
            assert folder.node is not None
            folder.node.subtree = self._writer.add_tree(folder.tree)
            self._folders[-1].tree.add(folder.node)

    def _visit(
        self, name: str, status: os.stat_result, given: Mapping[str, bytes], target: str, descriptor: int | None
    ) -> None:
        trio.from_thread.check_cancelled()
        self._close_folders(name.count("/") + 1)
        last = os.fsencode(VOLUME if name == "." else name.rpartition("/")[2])
        node, earlier = describe_file(last, status, given, target), self._folders[-1].find_earlier(last)
        if stat.S_ISDIR(status.st_mode):
            self._folders.append(self._open_folder(node, None if earlier is None else earlier.subtree))
            return
        if node.links > 1:
            # Each snapshot of a volume has another device number, which would change every tree.
            node.device_id = self._devices.setdefault(status.st_dev, len(self._devices))
        if descriptor is not None and stat.S_ISREG(status.st_mode):
            inode = node.device_id, node.inode
            if node.links > 1 and inode in self._linked:
                node.size, content = self._linked[inode]
                node.content = content.split()
            else:
                node.size = status.st_size
                node.content = self._read_file(name, descriptor, status, self._find_unchanged(node, status, earlier))
                if node.links > 1:
                    self._linked[inode] = node.size, " ".join(node.content)
        self._folders[-1].tree.add(node)

    def _find_unchanged(self, node: Node, status: os.stat_result, earlier: Node | None) -> list[str] | None:
        """Return the file's blobs if it need not be read."""
        previous = self._previous
        if previous is None or earlier is None or earlier.content is None or status.st_ctime >= previous.settled_s:
            return None
        if (node.inode, node.size, node.mtime, node.ctime) != (
            earlier.inode,
            earlier.size,
            earlier.mtime,
            earlier.ctime,
        ):
            return None
        is_stored = previous.is_local or all(self._writer.has("data", each) for each in earlier.content)
        return earlier.content if is_stored else None

    def _read_file(self, name: str, descriptor: int, status: os.stat_result, known: list[str] | None) -> list[str]:
        parts = find_parts(descriptor, status) or [(0, status.st_size)]
        if known is not None:
            self._count(sum(size for _, size in parts))
            return known
        file, content, at = FileReader(descriptor), list[str](), 0
        block_bytes, is_recent = choose_block_bytes(status.st_size, file), status.st_ctime >= self._settled_s
        span_bytes = max(block_bytes, BLOCK_BYTES)
        for start, size in parts:
            content += map(self._writer.add_zeros, _split_hole(start - at))
            at = start
            while at < start + size:
                trio.from_thread.check_cancelled()
                # Blocks end at fixed offsets, so that a new hole moves few of them.
                span = memoryview(file.read(at, min(start + size, at - at % span_bytes + span_bytes) - at))
                for begin in range(-(at % block_bytes), len(span), block_bytes):
                    content.append(self._add_block(span[max(0, begin) : begin + block_bytes], is_recent=is_recent))
                at += len(span)
                self._count(len(span))
        if file.has_shrunk:
            self._shrunk.append(name)
        return content

    def _add_block(self, block: memoryview, *, is_recent: bool) -> str:
        if not is_recent and not self._is_frozen:
            return self._writer.add_data(block)
        digest = Poly1305.generate_tag(self._digest_key, block)
        if self._is_frozen:
            return self._blobs.index.recall_digest(digest) or self._writer.add_data(block)
        self._blobs.index.keep_digest(digest, blob_id := self._writer.add_data(block))
        return blob_id

    def _count(self, size_bytes: int) -> None:
        self._size_bytes += size_bytes
        if self._progress is not None:
            self._progress(size_bytes)
