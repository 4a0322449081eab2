"""restic's pack and index file formats.

A pack holds encrypted blobs and ends with a list of them. Index files repeat those lists.
"""

import hashlib
import io
import struct
from collections.abc import Callable, Iterable, Sequence
from compression import zstd
from functools import lru_cache
from typing import Annotated, Literal

from msgspec import Meta, Struct

from runtime.backups.repository.restic.crypto import OVERHEAD_BYTES, Corrupt, Id, Key, compute_content_id

PACK_BYTES = 16 << 20
MAX_DATA_BYTES = 8 << 20
"""The maximum size of a data blob that restic expects."""
LENGTH_BYTES = 4
_MAX_BLOBS = 20_000
_PLAIN, _PACKED = struct.Struct("<BI32s"), struct.Struct("<BII32s")
_TREE, _COMPRESSED = 1, 2

Kind = Literal["data", "tree"]
_Length = Annotated[int, Meta(ge=0, lt=1 << 32)]


class PackBlobEntry(Struct, frozen=True, omit_defaults=True, gc=False):
    """One blob's entry in a pack. `uncompressed_length` is 0 if the blob is not compressed."""

    id: Id
    type: Kind
    offset: _Length
    length: _Length
    uncompressed_length: _Length = 0


class PackBlobList(Struct, frozen=True):
    id: Id
    blobs: list[PackBlobEntry]


class IndexFile(Struct, frozen=True, omit_defaults=True):
    """An index file. restic itself reads only `packs`.

    Attributes:
        run: the point id of the backup that uploaded the packs.
        complete: the full list of blobs, if `packs` omits blobs of a damaged pack that have another copy.
    """

    packs: list[PackBlobList]
    run: str = ""
    complete: list[PackBlobList] = []


class NewPack(Struct, frozen=True):
    data: bytes
    blobs: list[PackBlobEntry]


def make_blob_key(kind: Kind, blob_id: str) -> bytes:
    """Return a blob's index key: its id plus its kind, since a tree and a data blob can have the same bytes."""
    return bytes.fromhex(blob_id) + (b"t" if kind == "tree" else b"d")


def join_data_blob_keys(blob_ids: Sequence[str]) -> bytes:
    """Return the concatenated keys of data blobs."""
    return bytes.fromhex(b"d".hex().join([*blob_ids, ""]))


@lru_cache(maxsize=1024)
def compute_zero_blob_id(size: int) -> str:
    return compute_content_id(bytes(size))


def compute_pack_size(blobs: Iterable[PackBlobEntry]) -> int:
    entries = (each.length + (_PACKED if each.uncompressed_length else _PLAIN).size for each in blobs)
    return sum(entries) + OVERHEAD_BYTES + LENGTH_BYTES


def _encode_entry(blob: PackBlobEntry) -> bytes:
    kind, digest = _TREE if blob.type == "tree" else 0, bytes.fromhex(blob.id)
    if blob.uncompressed_length:
        return _PACKED.pack(kind | _COMPRESSED, blob.length, blob.uncompressed_length, digest)
    return _PLAIN.pack(kind, blob.length, digest)


def decode_header(key: Key, sealed: bytes) -> list[PackBlobEntry]:
    """Decrypt and parse a pack's header into its list of blobs. Raises Corrupt."""
    plain, at, offset, blobs = key.open(sealed), 0, 0, list[PackBlobEntry]()
    while at < len(plain):
        layout = _PACKED if plain[at] & _COMPRESSED else _PLAIN
        if plain[at] > _TREE | _COMPRESSED or at + layout.size > len(plain):
            raise Corrupt
        kind, length, *size, digest = layout.unpack_from(plain, at)
        blobs.append(PackBlobEntry(digest.hex(), "tree" if kind & _TREE else "data", offset, length, *size))
        at, offset = at + layout.size, offset + length
    return blobs


def decompress_blob(packed: bytes, size: int) -> Iterable[bytes]:
    """Yield the decompressed chunks of a decrypted blob whose `uncompressed_length` is `size`. Raises Corrupt."""
    if not size:
        yield packed
        return
    frame = zstd.ZstdDecompressor()
    try:
        while size and not frame.eof and (piece := frame.decompress(packed, max_length=min(size, 1 << 20))):
            packed, size = b"", size - len(piece)
            yield piece
    except zstd.ZstdError as error:
        raise Corrupt from error
    if size:
        raise Corrupt


def verify_content_id(blob_id: str, pieces: Iterable[bytes]) -> None:
    """Raise Corrupt unless the SHA-256 of the chunks equals `blob_id`."""
    checksum = hashlib.sha256()
    for piece in pieces:
        checksum.update(piece)
    if checksum.hexdigest() != blob_id:
        raise Corrupt


class PackBuilder:
    """Collects blobs of one kind into packs, and passes each full pack to `emit`.

    A pack exceeds PACK_BYTES only if it holds a single large blob.
    """

    def __init__(self, key: Key, kind: Kind, emit: Callable[[NewPack], object]) -> None:
        self._key, self._kind, self._emit = key, kind, emit
        self._data, self._blobs = io.BytesIO(), list[PackBlobEntry]()

    def add(self, blob_id: str, sealed: bytes, uncompressed_length: int) -> None:
        header_bytes = (len(self._blobs) + 1) * _PACKED.size + OVERHEAD_BYTES + LENGTH_BYTES
        if self._data.tell() + len(sealed) + header_bytes > PACK_BYTES or len(self._blobs) == _MAX_BLOBS:
            self.flush()
        self._blobs.append(PackBlobEntry(blob_id, self._kind, self._data.tell(), len(sealed), uncompressed_length))
        self._data.write(sealed)

    def flush(self) -> None:
        if self._blobs:
            header = self._key.encrypt(b"".join(map(_encode_entry, self._blobs)))
            self._data.write(header + len(header).to_bytes(LENGTH_BYTES, "little"))
            pack = NewPack(self._data.getvalue(), self._blobs)
            self._data, self._blobs = io.BytesIO(), []
            self._emit(pack)
