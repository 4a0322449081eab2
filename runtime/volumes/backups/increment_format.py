"""The format of incremental volume backups: writes them, and rebuilds the original tar from them.

A backup splits the tar from `tar_writer` into two streams. The *data* is the concatenation of the file blocks that the
previous backup lacks. The *index* holds the rest of the tar, and records for each block which backup's data (its
source) contains it. Any backup can therefore be rebuilt without earlier indexes.

Blocks are matched by file path and offset, and every backup lists files in the same order. As a result, all streams are
read once, sequentially, in constant memory.

An index is `INDEX_MARK` followed by msgpack records, each preceded by its length as 4 big-endian bytes. The functions
block, so call them in a worker thread.
"""

import hashlib
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import IO, BinaryIO, cast

import msgspec
from msgspec import Struct

from runtime.volumes.archives.archive import (
    CHUNK_BYTES,
    INDEX_MARK,
    ArchiveError,
    PeekableReader,
    compress_chunks,
    open_compressor,
    open_decompressor,
    translate_archive_errors,
)
from runtime.volumes.archives.tar_writer import DataRegions, TarWriter, ZeroPaddingFileReader
from runtime.volumes.results import Compression
from runtime.volumes.thread_streams import open_chunks_as_file

BLOCK_BYTES = 32 << 10
"""Four PostgreSQL pages. At this block size, the index takes 0.1 % of the files' size."""
SPAN_BYTES = 32 * BLOCK_BYTES
"""The number of file bytes that one index record covers, which are read together. This size and `BLOCK_BYTES` are part
of the format.
"""
SETTLED_S = 60.0
"""The minimum age of a file's last change before its timestamps are trusted.

A file that changed more recently is read again by the next backup, because its timestamps may miss a further change.
That happens with a write in the same clock tick, or with a write through a memory map, which the kernel may take 35 s
to write back.
"""
_DIGEST_BYTES = 16
_LENGTH_BYTES = 4
_MAX_RECORD_BYTES = 64 << 20
_MAX_SOURCES = 256
"""A block identifies its source with a single byte."""
_NOT_REUSED = 255


class _Sources(Struct, frozen=True, array_like=True, tag=0):
    """The first record: the names of the data objects that the backup may need.

    The last name is that of this backup's own data object.
    """

    names: list[str]


class _Literal(Struct, frozen=True, array_like=True, tag=1):
    """A record of literal tar bytes: headers and padding."""

    data: bytes


class _File(Struct, frozen=True, array_like=True, tag=2):
    """The record that precedes a file's spans.

    `stamp` holds the file's inode, size, mtime and ctime. It is empty if those cannot prove that the file is unchanged.
    """

    path: bytes
    stamp: bytes


class _Span(Struct, frozen=True, array_like=True, tag=3):
    """A record that locates `size` bytes of a file, starting at offset `at`.

    Attributes:
        digests: the 16-byte BLAKE2b digest of each block.
        sources: one byte per block, which is the index of its source in `_Sources.names`.
        offsets: the offset of each block in the uncompressed data of its source.
    """

    at: int
    size: int
    digests: bytes
    sources: bytes
    offsets: list[int]


_Record = _Sources | _Literal | _File | _Span
_DECODER = msgspec.msgpack.Decoder(_Record)
_ENCODER = msgspec.msgpack.Encoder()


def _compute_digest(block: bytes | memoryview) -> bytes:
    # More than twice as fast as SHA-256 on processors without SHA instructions, which many servers lack.
    return hashlib.blake2b(block, digest_size=_DIGEST_BYTES).digest()


def _decompress(packed: IO[bytes]) -> Iterator[bytes]:
    yield from iter(partial(open_decompressor(PeekableReader(packed)).read, CHUNK_BYTES), b"")


class BackupIndexReader:
    """Reads a compressed index sequentially. The constructor and `records` raise ArchiveError.

    Attributes:
        sources: the names of the data objects that the backup may need.
    """

    def __init__(self, packed: IO[bytes]) -> None:
        self.records = self._read(packed)
        first = next(self.records, None)
        if not isinstance(first, _Sources):
            raise ArchiveError("the index names no data")
        if len(first.names) > _MAX_SOURCES:
            raise ArchiveError("the index is damaged: it names too much data")
        self.sources = first.names

    @staticmethod
    def _read(packed: IO[bytes]) -> Iterator[_Record]:
        with translate_archive_errors():
            read = open_chunks_as_file(_decompress(packed)).read
            if read(len(INDEX_MARK)) != INDEX_MARK:
                raise ArchiveError("not the index of an incremental backup")
            while length := read(_LENGTH_BYTES):
                try:
                    yield _DECODER.decode(read(min(int.from_bytes(length), _MAX_RECORD_BYTES)))
                except msgspec.DecodeError as error:
                    raise ArchiveError(f"the index is damaged: {error}") from error


def verify_index_and_list_sources(packed: IO[bytes]) -> list[str]:
    """Read a whole index to verify its checksum, and return its sources. Raises ArchiveError."""
    index = BackupIndexReader(packed)
    for _ in index.records:
        pass
    return index.sources


class _PreviousIndexCursor:
    """A cursor over the previous backup's index that advances along with the files of the new backup."""

    def __init__(self, index: BackupIndexReader | None, reused: Collection[str] | None) -> None:
        names = [] if index is None else index.sources
        self.sources = [name for name in names if reused is None or name in reused]
        places = bytes(self.sources.index(name) if name in self.sources else _NOT_REUSED for name in names)
        self._places = places.ljust(_MAX_SOURCES, bytes([_NOT_REUSED]))
        records = () if index is None else index.records
        self._records = (record for record in records if not isinstance(record, _Literal))
        self._next = next(self._records, None)
        self._has_file = False

    def advance_to_file_stamp(self, name: str) -> bytes:
        """Advance to the file `name`, and return its stamp, or b"" if the previous backup lacks the file."""
        wanted, self._has_file = name.split("/"), False
        while (record := self._next) is not None:
            if isinstance(record, _File):
                found = os.fsdecode(record.path).split("/")
                if found > wanted:
                    break
                if found == wanted:
                    self._next, self._has_file = next(self._records, None), True
                    return record.stamp
            self._next = next(self._records, None)
        return b""

    def find_span(self, at: int) -> _Span | None:
        """Return the current file's span at offset `at`, with its source indexes remapped to `sources`."""
        while self._has_file and isinstance(span := self._next, _Span) and span.at <= at:
            self._next = next(self._records, None)
            if span.at == at:
                return _Span(at, span.size, span.digests, span.sources.translate(self._places), span.offsets)
        return None


class IncrementalBackupWriter(TarWriter):
    """Writes an incremental backup, passing its data to `write` and its compressed index to the file `index`.

    Args:
        previous: the index of the backup to build on, which must already be verified.
        name: the name of the new data object.
        began_s: a time, by this machine's clock, from before the files were frozen or read.
        checkpoint: called periodically, even while nothing is written. It may raise to abort the backup.
        reused: the sources of `previous` that may be referenced; by default all. Blocks from other sources are stored
            again.
        progress: called with the size of each span.
    """

    def __init__(
        self,
        root: str,
        write: Callable[[bytes], object],
        *,
        index: IO[bytes],
        compression: Compression,
        previous: BackupIndexReader | None,
        name: str,
        began_s: float,
        checkpoint: Callable[[], None],
        reused: Collection[str] | None = None,
        progress: Callable[[int], object] | None = None,
    ) -> None:
        super().__init__(root, self._add_literal)
        self._literal, self._records = b"", bytearray()
        self._write_data = write
        self._data_bytes = 0
        self._index = open_compressor(cast(BinaryIO, index), compression)
        self._previous = _PreviousIndexCursor(previous, reused)
        self._sources = [*self._previous.sources, name]
        self._used_bytes = [0] * len(self._sources)
        self._progress = progress
        self._settled_ns = int((began_s - SETTLED_S) * 1e9)
        self._checkpoint = checkpoint

    def write_all(self) -> str:
        with self._index:
            self._index.write(INDEX_MARK)
            self._add_record(_Sources(self._sources))
            warning = super().write_all()
            self._flush_literal()
            self._index.write(self._records)
        return warning

    def get_used_bytes_by_source(self) -> dict[str, int]:
        """Return how many bytes of each source the backup references."""
        return dict(zip(self._sources, self._used_bytes, strict=True))

    def _add_literal(self, data: bytes) -> None:
        """Buffer literal tar bytes, so that a file's padding shares a record with the next file's headers."""
        self._literal += data
        if len(self._literal) >= BLOCK_BYTES:
            self._flush_literal()

    def _flush_literal(self) -> None:
        self._checkpoint()
        self._add_record(_Literal(self._literal))
        self._literal = b""

    def _add_record(self, record: _Record) -> None:
        encoded = _ENCODER.encode(record)
        self._records += len(encoded).to_bytes(_LENGTH_BYTES) + encoded
        if len(self._records) >= CHUNK_BYTES:
            self._index.write(self._records)
            self._records = bytearray()

    def _add_data(self, name: str, file: ZeroPaddingFileReader, status: os.stat_result, parts: DataRegions) -> None:
        stamp = b"%x %x %x %x" % (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        is_unchanged = self._previous.advance_to_file_stamp(name) == stamp
        self._flush_literal()
        self._add_record(_File(os.fsencode(name), stamp if status.st_ctime_ns < self._settled_ns else b""))
        for at, size in _split_into_spans(parts):
            span = self._previous.find_span(at)
            if not is_unchanged or span is None or span.size != size or _NOT_REUSED in span.sources:
                self._checkpoint()
                span = self._store_changed_blocks(at, memoryview(file.read(at, size)), span)
            self._add_record(span)
            for source in span.sources:
                self._used_bytes[source] += BLOCK_BYTES
            self._used_bytes[span.sources[-1]] -= -size % BLOCK_BYTES
            if self._progress is not None:
                self._progress(size)

    def _store_changed_blocks(self, at: int, data: memoryview, known: _Span | None) -> _Span:
        """Write the blocks of `data` that differ from those in `known`, and return a span that covers all blocks."""
        digests, sources, offsets = bytearray(), bytearray(), []
        for number, start in enumerate(range(0, len(data), BLOCK_BYTES)):
            block = data[start : start + BLOCK_BYTES]
            digest = _compute_digest(block)
            digests += digest
            if (
                known is not None
                and known.digests.startswith(digest, number * _DIGEST_BYTES)
                and known.sources[number] != _NOT_REUSED
            ):
                sources.append(known.sources[number])
                offsets.append(known.offsets[number])
            else:
                sources.append(len(self._sources) - 1)
                offsets.append(self._data_bytes)
                self._write_data(cast(bytes, block))
                self._data_bytes += len(block)
        return _Span(at, len(data), bytes(digests), bytes(sources), offsets)


def _split_into_spans(parts: DataRegions) -> Iterator[tuple[int, int]]:
    """Yield the offset and size of each span. Spans end at fixed offsets, so a new hole shifts few blocks."""
    for at, size in parts:
        end = at + size
        while at < end:
            stop = min(end, at - at % SPAN_BYTES + SPAN_BYTES)
            yield at, stop - at
            at = stop


class _DataObjectReader:
    """A forward-only reader for the data object of one backup."""

    def __init__(self, name: str, plain: Iterable[bytes]) -> None:
        self._name = name
        self._plain = open_chunks_as_file(self._add_name_to_errors(name, plain))
        self._at = 0

    @staticmethod
    def _add_name_to_errors(name: str, plain: Iterable[bytes]) -> Iterator[bytes]:
        try:
            with translate_archive_errors():
                yield from plain
        except ArchiveError as error:
            raise ArchiveError(f"its data {name}: {error}") from error

    def read_block(self, offset: int, size: int, digest: bytes) -> bytes:
        """Read the block at `offset`. Raises ArchiveError if it does not match `digest`."""
        while self._at < offset and (skipped := self._plain.read(min(offset - self._at, CHUNK_BYTES))):
            self._at += len(skipped)
        block = self._plain.read(size)
        self._at += len(block)
        if _compute_digest(block) != digest:
            raise ArchiveError(f"its data {self._name} has a wrong block at byte {offset}")
        return block


def rebuild_archive(index: BackupIndexReader, data: Sequence[IO[bytes]], compression: Compression) -> Iterator[bytes]:
    """Yield the backup in chunks, as `write_archive` would have packed it.

    Any ArchiveError is raised before the last chunk.

    Args:
        data: the compressed data of each of the index's sources.
    """
    return compress_chunks(rebuild_tar(index, [*map(_decompress, data)]), compression)


def rebuild_tar(
    index: BackupIndexReader, data: Sequence[Iterable[bytes]], progress: Callable[[int], object] = lambda _: None
) -> Iterator[bytes]:
    """Yield the backup's uncompressed tar in chunks, rebuilt from uncompressed input.

    `progress` receives the size of each span of file data.
    """
    sources = [_DataObjectReader(name, plain) for name, plain in zip(index.sources, data, strict=True)]
    parts, size = list[bytes](), 0
    for record in index.records:
        if isinstance(record, _Literal) and record.data:
            parts.append(record.data)
            size += len(record.data)
        elif isinstance(record, _Span):
            parts += _read_span(record, sources)
            size += record.size
            progress(record.size)
        if size >= CHUNK_BYTES:
            yield b"".join(parts)
            parts, size = [], 0
    yield b"".join(parts)


def _read_span(span: _Span, sources: Sequence[_DataObjectReader]) -> Iterator[bytes]:
    starts = range(0, span.size, BLOCK_BYTES)
    is_whole = 0 <= span.size <= SPAN_BYTES and len(starts) == len(span.sources) == len(span.offsets)
    if not is_whole or max(span.sources, default=0) >= len(sources):
        raise ArchiveError("the index is damaged: it has an impossible list of blocks")
    for number, start in enumerate(starts):
        digest = span.digests[number * _DIGEST_BYTES : (number + 1) * _DIGEST_BYTES]
        size = min(BLOCK_BYTES, span.size - start)
        yield sources[span.sources[number]].read_block(span.offsets[number], size, digest)
