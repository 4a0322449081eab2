"""Packs a volume's directory into a compressed tar archive, and unpacks it.

`tar_writer` defines the tar format. Compression is gzip (RFC 1952) or zstd (RFC 8878). Both have checksums, so damaged
and truncated archives are rejected. The functions block, so call them in a worker thread.
"""

import gzip
import io
import os
import stat
import tarfile
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from compression import zstd
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, BinaryIO, Self, cast

from consensus.model.migration_record import MigrationRecords
from runtime.portable_files import count_hole_bytes
from runtime.volumes.archives.migration_comment import decode_records, encode_records
from runtime.volumes.archives.tar_reader import TarReader, UnsafeMember, extract_all
from runtime.volumes.archives.tar_writer import MIN_HOLE_BYTES, WARNING_PREFIX, TarWriter
from runtime.volumes.results import Compression, VolumeContents

CHUNK_BYTES = 256 * 1024
_GZIP_LEVEL = 1
"""The fastest level. Level 6, the default, saves a few percent and takes three times as long."""
_GZIP, _ZSTD = b"\x1f\x8b", b"\x28\xb5\x2f\xfd"
DUMP_MARKS: Mapping[Compression, bytes] = {
    "zstd": b"\x50\x2a\x4d\x18\x0d\0\0\0hivemind-dump",
    "gzip": b"\x1f\x8b\x08\x10\0\0\0\0\0\xffhivemind-dump\0\x03\0" + bytes(8),
}
"""The prefixes that mark stored database dumps: a skippable zstd frame, and an empty gzip member with a comment."""
INDEX_MARK = b"hivemind-index-1\n"
"""The prefix of an incremental backup's index, after decompression."""
MakeWriter = Callable[[str, Callable[[bytes], object]], TarWriter]


class ArchiveError(Exception):
    """The archive cannot be read, or the directory was deleted while it was packed; the message says which."""


def contents(root: Path) -> VolumeContents:
    """Return the total size and number of files under `root`.

    Hard links count once in `size_bytes`. Holes in sparse files, and files deleted during the scan, are not counted.
    """
    size_bytes = files = 0
    seen: set[tuple[int, int]] = set()
    folders = [str(root)]
    while folders:
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(folders.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    folders.append(entry.path)
                    continue
                try:
                    status = entry.stat(follow_symlinks=False)
                except FileNotFoundError:
                    continue
                files += 1
                inode = status.st_dev, status.st_ino
                if stat.S_ISREG(status.st_mode) and inode not in seen:
                    hole_bytes = count_hole_bytes(status)
                    size_bytes += status.st_size - (0 if hole_bytes < MIN_HOLE_BYTES else hole_bytes)
                    if status.st_nlink > 1:
                        seen.add(inode)
    return VolumeContents(size_bytes, files)


def write_archive(
    root: Path,
    write: Callable[[bytes], object],
    compression: Compression,
    make_writer: MakeWriter = TarWriter,
    migrations: MigrationRecords = (),
) -> str:
    """Pack the contents of `root`, passing the archive to `write` in chunks.

    Files deleted during packing are omitted. Returns a warning about files that shrank during packing, or "" if none
    did. `verify_archive_checksum` later returns the same warning.

    Raises:
        ArchiveError: `root` was deleted or replaced.
        OSError: the disk failed. The error names the file.
        Exception: any error of `write`.
    """

    def write_tar(write_plain: Callable[[bytes], object]) -> str:
        writer = make_writer(str(root), write_plain)
        writer.comment = encode_records(migrations)
        with fail_if_directory_replaced(root):
            return writer.write_all()

    return write_compressed(write_tar, write, compression)


def write_compressed[T](
    produce: Callable[[Callable[[bytes], object]], T], write: Callable[[bytes], object], compression: Compression
) -> T:
    """Compress the bytes that `produce` passes to its argument, and pass them to `write` in chunks."""
    sink = cast(BinaryIO, _ChunkBuffer(write))
    with open_compressor(sink, compression) as packed:
        plain = _ChunkBuffer(packed.write)
        result = produce(plain.write)
        plain.flush()
    sink.flush()
    return result


@contextmanager
def fail_if_directory_replaced(root: Path) -> Iterator[None]:
    """Raise ArchiveError if `root` is deleted or replaced during the block."""
    inode = _get_device_and_inode(root)
    yield
    if inode is None or _get_device_and_inode(root) != inode:
        # Its files were skipped like others that were deleted meanwhile, so the archive may even be empty.
        raise ArchiveError("the directory was deleted while it was read")


def _get_device_and_inode(root: Path) -> tuple[int, int] | None:
    try:
        status = root.stat()
    except FileNotFoundError:
        return None
    return status.st_dev, status.st_ino


def read_archive(
    root: Path, read: IO[bytes], admit: Callable[[tarfile.TarInfo], bool] = lambda _: True
) -> VolumeContents:
    """Unpack an archive into the empty directory `root`. `admit` may change a member, or return False to skip it.

    Raises:
        ArchiveError: the archive is damaged, truncated or not a tar, or one of its names leads out of `root`.
        OSError: the disk is full or failed.
    """
    source = PeekableReader(read)
    if any(source.peek(len(mark)).startswith(mark) for mark in DUMP_MARKS.values()):
        raise ArchiveError(
            "this is a dump, not an archive of files: `volume backup-schedule restore` loads dumps, and"
            " `backup export` extracts them"
        )
    with translate_archive_errors():
        ahead = PeekableReader(open_decompressor(source))
        if ahead.peek(len(INDEX_MARK)) == INDEX_MARK:
            raise ArchiveError(
                "this is only the index of an incremental backup: `volume backup-schedule restore` also reads its data,"
                " and so does `backup export`"
            )
    return unpack_tar(root, cast(IO[bytes], ahead), admit)


def read_archive_with_migrations(root: Path, read: IO[bytes]) -> tuple[VolumeContents, MigrationRecords]:
    """Unpack an archive as `read_archive` does, and also return the migration records that it was written with."""
    comment: str | None = None

    def note_first_comment(member: tarfile.TarInfo) -> bool:
        nonlocal comment
        if comment is None:
            comment = member.pax_headers.get("comment", "")
        return True

    return read_archive(root, read, note_first_comment), decode_records(comment or "")


def unpack_tar(
    root: Path, plain: IO[bytes], admit: Callable[[tarfile.TarInfo], bool] = lambda _: True
) -> VolumeContents:
    """Unpack an uncompressed tar into the empty directory `root`.

    `admit` may change a member, or return False to skip it.

    The reader `plain` must detect corruption itself.
    """
    with translate_archive_errors():
        extract_all(str(root), plain, admit)
    return contents(root)


def verify_archive_checksum(read: IO[bytes]) -> str:
    """Read an archive to its end and verify its checksum. Return the warning from `write_archive`, or "".

    Raises ArchiveError, and the errors of `read`.
    """
    comment = ""
    with translate_archive_errors():
        for _, member in walk_archive(open_decompressor(PeekableReader(read))):
            comment = member.pax_headers.get("comment", "")
    return comment.removeprefix(WARNING_PREFIX) if comment.startswith(WARNING_PREFIX) else ""


def walk_archive(plain: IO[bytes]) -> Iterator[tuple[tarfile.TarFile, tarfile.TarInfo]]:
    """Yield the members of a decompressed archive, and then read to the end so that the checksum is verified.

    Call this inside `translate_archive_errors`.
    """
    with TarReader(plain) as tar:
        for member in tar.read_members():
            yield tar, member
    while plain.read(CHUNK_BYTES):
        pass


@contextmanager
def translate_archive_errors() -> Iterator[None]:
    """Re-raise tar and decompression errors as ArchiveError."""
    try:
        yield
    except UnsafeMember as error:
        raise ArchiveError(str(error)) from error
    except (tarfile.TarError, EOFError, zlib.error, zstd.ZstdError, gzip.BadGzipFile) as error:
        raise ArchiveError(f"incomplete archive: {error}") from error


def open_compressor(sink: BinaryIO, compression: Compression) -> IO[bytes]:
    """Return a file that compresses into `sink`, with a checksum. Closing it leaves `sink` open."""
    if compression == "zstd":
        return cast(IO[bytes], _ZstdWriter(sink))
    return cast(IO[bytes], gzip.GzipFile(fileobj=sink, mode="wb", compresslevel=_GZIP_LEVEL, mtime=0))


def compress_chunks(pieces: Iterable[bytes], compression: Compression) -> Iterator[bytes]:
    """Compress a stream of chunks. The trailer is yielded only if `pieces` ends without an error."""
    out = io.BytesIO()
    with open_compressor(out, compression) as packed:
        for piece in pieces:
            packed.write(piece)
            if out.tell() >= CHUNK_BYTES:
                yield out.getvalue()
                out.seek(0)
                out.truncate()
    yield out.getvalue()


def open_decompressor(ahead: PeekableReader) -> IO[bytes]:
    """Return a decompressing reader, detecting the format from the first bytes.

    Raises:
        ArchiveError: neither gzip nor zstd. A plain tar is rejected, because it has no checksum.
    """
    start = ahead.peek(4)
    if start.startswith(_GZIP):
        return cast(IO[bytes], gzip.GzipFile(fileobj=cast(BinaryIO, ahead), mode="rb"))
    if start.startswith(_ZSTD):
        return cast(IO[bytes], _ZstdReader(ahead))
    raise ArchiveError("expected a tar compressed by gzip or zstd")


class _ChunkBuffer:
    """Buffers small writes into chunks of at least CHUNK_BYTES."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write
        self._buffer = bytearray()

    def write(self, data: bytes) -> int:
        self._buffer += data
        if len(self._buffer) >= CHUNK_BYTES:
            self.flush()
        return len(data)

    def flush(self) -> None:
        if self._buffer:
            data, self._buffer = bytes(self._buffer), bytearray()
            self._write(data)


class _ZstdWriter:
    """Writes a single zstd frame with a checksum.

    `ZstdFile` would write no frame for empty input, and would complete an abandoned frame when it is garbage-collected.
    """

    def __init__(self, sink: BinaryIO) -> None:
        self._sink = sink
        self._frame = zstd.ZstdCompressor(options={zstd.CompressionParameter.checksum_flag: True})

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def write(self, data: bytes) -> int:
        if packed := self._frame.compress(data):
            self._sink.write(packed)
        return len(data)

    def close(self) -> None:
        """End the frame. Call this only once."""
        self._sink.write(self._frame.flush())


class _ZstdReader:
    """Reads a single zstd frame, and rejects data after it. `ZstdFile` would accept further frames."""

    def __init__(self, inner: PeekableReader) -> None:
        self._inner = inner
        self._frame = zstd.ZstdDecompressor()

    def read(self, size: int) -> bytes:
        """Return up to `size` bytes, or b"" at the end. Raises EOFError or zstd.ZstdError."""
        chunks = []
        while size > 0 and not self._frame.eof:
            packed = b""
            if self._frame.needs_input and not (packed := self._inner.read(CHUNK_BYTES)):
                raise EOFError("the zstd frame is truncated")
            chunks.append(self._frame.decompress(packed, max_length=size))
            size -= len(chunks[-1])
        if self._frame.eof and (self._frame.unused_data or self._inner.read(1)):
            raise EOFError("there is data after the end of the zstd frame")
        return b"".join(chunks)


class PeekableReader:
    """A reader whose next bytes can be peeked at."""

    def __init__(self, inner: IO[bytes]) -> None:
        self._inner = inner
        self._ahead = b""

    def peek(self, size: int) -> bytes:
        while len(self._ahead) < size and (data := self._inner.read(size - len(self._ahead))):
            self._ahead += data
        return self._ahead

    def read(self, size: int = -1) -> bytes:
        if self._ahead:
            ahead, self._ahead = self._ahead[:size], self._ahead[size:]
            return ahead
        return self._inner.read(size)
