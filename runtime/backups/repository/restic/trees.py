"""restic's tree format: each tree lists one directory as JSON, sorted by the bytes of the names.

We write one entry per line, so that a directory with a million files can be read without holding them all in memory.
"""

import hashlib
import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from compression import zstd
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from runtime.backups.repository.restic.crypto import Corrupt, Id
from runtime.volumes.thread_streams import open_chunks_as_file

VOLUME, DUMP = "volume", "dump"
"""The name of the single entry in a snapshot's root.

The data is nested in this entry because restic stores no owner or mode for the root itself.
"""
TYPES = {
    stat.S_IFREG: ("file", 0),
    stat.S_IFDIR: ("dir", 1 << 31),
    stat.S_IFLNK: ("symlink", 1 << 27),
    stat.S_IFIFO: ("fifo", 1 << 25),
    stat.S_IFBLK: ("dev", 1 << 26),
    stat.S_IFCHR: ("chardev", 1 << 26 | 1 << 21),
}
"""Maps each file type to restic's name for it and its bits in Go's `FileMode`."""
FORMATS = {name: number for number, (name, _) in TYPES.items()}
_PERMISSION_BITS = 0o777
_SPECIAL_BITS = ((stat.S_ISUID, 1 << 23), (stat.S_ISGID, 1 << 22), (stat.S_ISVTX, 1 << 20))
_START, _END = b'{"nodes":[\n', b"]}\n"
_BUFFERED_BYTES = 1 << 20
_DECODED_BYTES = 32 << 10
_BATCH_WEIGHT = 512
_EPOCH, _SECOND = datetime(1970, 1, 1), timedelta(seconds=1)
_FIRST_S, _LAST_S = (datetime.min - _EPOCH) // _SECOND, (datetime.max - _EPOCH) // _SECOND
_UNQUOTED = re.compile('["\\\\\x00-\x1f\udc80-\udcff]')
_QUOTED = re.compile(rb"\\x([0-9a-f]{2})")
_Number = Annotated[int, Meta(ge=0)]


class ExtendedAttribute(Struct, frozen=True, omit_defaults=True, gc=False):
    """An extended attribute. `name_raw` holds a name that is not UTF-8, which restic does not support and ignores."""

    name: str
    value: bytes | None
    name_raw: bytes = b""


class TreeEntry(Struct, omit_defaults=True, gc=False):
    """An entry of a directory, with restic's field names. `name` is quoted as in Go."""

    name: str
    type: str
    mode: _Number = 0
    mtime: str = ""
    atime: str = ""
    ctime: str = ""
    uid: _Number = 0
    gid: _Number = 0
    inode: int = 0
    device_id: int = 0
    size: _Number = 0
    links: int = 0
    linktarget: str = ""
    linktarget_raw: bytes = b""
    extended_attributes: tuple[ExtendedAttribute, ...] = ()
    device: _Number = 0
    content: list[Id] | None = None
    subtree: Id | None = None

    @property
    def permissions(self) -> int:
        if self.mode <= _PERMISSION_BITS:
            return self.mode
        return self.mode & _PERMISSION_BITS | sum(ours for ours, theirs in _SPECIAL_BITS if self.mode & theirs)

    @property
    def mtime_ns(self) -> int:
        """The modification time in nanoseconds. Raises ValueError if `mtime` is invalid."""
        return _parse_second(self.mtime[:19]) * 10**9 + int(self.mtime[20:29])

    @property
    def target(self) -> str:
        return _decode(self.linktarget_raw or self.linktarget.encode())

    @property
    def attributes(self) -> dict[str, bytes]:
        return {_decode(each.name_raw or each.name.encode()): each.value or b"" for each in self.extended_attributes}


class _Tree(Struct, frozen=True):
    nodes: list[TreeEntry] | None = None


_ENCODER, _DECODER = msgspec.json.Encoder(), msgspec.json.Decoder(list[TreeEntry])


def _decode(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")


def _to_unicode_and_raw(text: str) -> tuple[str, bytes]:
    """Return a name as valid Unicode, together with its raw bytes if they are not UTF-8."""
    raw = os.fsencode(text)
    valid = raw.decode(errors="replace")
    return valid, b"" if valid.encode() == raw else raw


def quote_name(name: bytes) -> str:
    return _UNQUOTED.sub(lambda found: f"\\x{ord(found[0]) & 0xFF:02x}", _decode(name))


def unquote_name(name: str) -> bytes:
    return _QUOTED.sub(lambda found: bytes([int(found[1], 16)]), name.encode()) if "\\" in name else name.encode()


@lru_cache(maxsize=1024)
def _format_second(second: int) -> str:
    return (_EPOCH + min(max(second, _FIRST_S), _LAST_S) * _SECOND).isoformat()


@lru_cache(maxsize=1024)
def _parse_second(text: str) -> int:
    return (datetime.fromisoformat(text).replace(tzinfo=None) - _EPOCH) // _SECOND


def format_time(time_ns: int) -> str:
    return f"{_format_second(time_ns // 10**9)}.{str(time_ns % 10**9).zfill(9)}Z"


def describe_file(name: bytes, status: os.stat_result, attributes: Mapping[str, bytes], target: str) -> TreeEntry:
    """Build a file's node, without its contents. The real access time is not stored, as it changes with each backup."""
    (kind, mode), mtime = TYPES[stat.S_IFMT(status.st_mode)], format_time(status.st_mtime_ns)
    mode |= status.st_mode & 0o777
    if status.st_mode & 0o7000:
        mode |= sum(theirs for ours, theirs in _SPECIAL_BITS if status.st_mode & ours)
    ctime = format_time(status.st_ctime_ns)
    node = TreeEntry(quote_name(name), kind, mode, mtime, mtime, ctime, status.st_uid, status.st_gid, status.st_ino)
    if kind != "dir":
        node.links = status.st_nlink
    if kind in ("dev", "chardev"):
        node.device = status.st_rdev
    if target:
        node.linktarget, node.linktarget_raw = _to_unicode_and_raw(target)
    if attributes:
        named = ((_to_unicode_and_raw(key), value) for key, value in sorted(attributes.items()))
        node.extended_attributes = tuple(ExtendedAttribute(text, value, raw) for (text, raw), value in named)
    return node


def is_file_unchanged(node: TreeEntry, status: os.stat_result) -> bool:
    """Return whether a regular file still matches its node. A change of its extended attributes changes its ctime."""
    mode, inode, _, links, uid, gid, size = status[:7]
    if (inode, size, links, uid, gid) != (node.inode, node.size, node.links, node.uid, node.gid):
        return False
    if mode != stat.S_IFREG | node.permissions or node.ctime != format_time(status.st_ctime_ns):
        return False
    return node.mtime == (node.ctime if status.st_mtime_ns == status.st_ctime_ns else format_time(status.st_mtime_ns))


def batch_nodes[T](items: Iterable[T], get_node: Callable[[T], TreeEntry]) -> Iterator[list[T]]:
    """Group items into batches whose blobs are looked up in one query. A large file ends its batch, to bound memory."""
    batch, weight = list[T](), 0
    for item in items:
        batch.append(item)
        if (weight := weight + 1 + len(get_node(item).content or ())) >= _BATCH_WEIGHT:
            yield batch
            batch, weight = [], 0
    if batch:
        yield batch


class TreeBuilder:
    """Encodes the nodes of one directory as a tree. A large tree is compressed incrementally."""

    def __init__(self) -> None:
        self._plain, self._separator, self._size = bytearray(_START), b"", 0
        self._checksum, self._packed = hashlib.sha256(), bytearray()
        self._stream: zstd.ZstdCompressor | None = None

    def add(self, node: TreeEntry) -> None:
        self._plain += b"%s%s\n" % (self._separator, _ENCODER.encode(node))
        self._separator = b","
        if len(self._plain) > _BUFFERED_BYTES:
            self._stream = self._stream or zstd.ZstdCompressor()
            self._packed += self._stream.compress(self._drain_buffer())

    def _drain_buffer(self) -> bytearray:
        plain, self._plain = self._plain, bytearray()
        self._checksum.update(plain)
        self._size += len(plain)
        return plain

    def finish(self, compressor: zstd.ZstdCompressor) -> tuple[str, bytes, int]:
        """Return the tree's id, its compressed form, and its uncompressed size."""
        self._plain += _END
        if self._stream is None:
            packed = compressor.compress(self._drain_buffer(), compressor.FLUSH_FRAME)
        else:
            packed = b"".join((self._packed, self._stream.compress(self._drain_buffer()), self._stream.flush()))
        return self._checksum.hexdigest(), packed, self._size


def decode_tree(pieces: Iterable[bytes]) -> Iterator[TreeEntry]:
    """Yield the nodes of a tree from its plaintext chunks. Raises Corrupt."""
    plain = open_chunks_as_file(pieces)
    try:
        if (first := plain.readline()) != _START:
            # This tree was written by restic itself.
            yield from msgspec.json.decode(first + plain.read(), type=_Tree).nodes or ()
            return
        while lines := plain.readlines(_DECODED_BYTES):
            yield from _DECODER.decode(
                b"[%s]" % b"".join(lines[:-1] if lines[-1] == _END else lines).removeprefix(b",")
            )
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise Corrupt from error
