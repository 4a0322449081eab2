"""Packs a directory into a compressed tar, and unpacks it. The functions block, so call them in a worker thread.

`tar_writer` has the format of the tar. It is compressed by gzip (RFC 1952) or zstd (RFC 8878).
Both have checksums, so that damaged and truncated archives are rejected.
"""

from __future__ import annotations

import copy
import gzip
import io
import os
import re
import stat
import sys
import tarfile
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from decimal import Decimal
from pathlib import Path
from typing import IO, BinaryIO, Self, cast

import zstandard

from runtime.portable_files import count_hole_bytes
from runtime.tar_headers import BoundedMember
from runtime.volumes.attributes import set_attributes
from runtime.volumes.results import Compression, VolumeContents
from runtime.volumes.tar_writer import ATTRIBUTE, LEAST_HOLES_BYTES, WARNING, TarWriter

PIECE_BYTES = 256 * 1024
_GZIP_LEVEL = 1
"""The fastest level. Level 6, the default, saves a few percent and takes three times as long."""
_GZIP, _ZSTD = b"\x1f\x8b", b"\x28\xb5\x2f\xfd"
DUMP_MARKS: Mapping[Compression, bytes] = {
    "zstd": b"\x50\x2a\x4d\x18\x0d\0\0\0hivemind-dump",
    "gzip": b"\x1f\x8b\x08\x10\0\0\0\0\0\xffhivemind-dump\0\x03\0" + bytes(8),
}
"""What stored dumps begin with: a skippable frame of zstd, and an empty member of gzip with a comment."""
INDEX_MARK = b"hivemind-index-1\n"
"""What the index of an incremental backup begins with, inside its compression."""
MakeWriter = Callable[[str, Callable[[bytes], object]], TarWriter]
_PACKED_BYTES = 1024
"""How much of a zstd frame is decompressed at a time. 4 bytes can stand for 128 KiB of zeros."""
_HOLE = bytes(64 * 1024)
_TIME = re.compile(r"-?[0-9]{1,10}\.[0-9]{1,9}")


class ArchiveError(Exception):
    """The archive cannot be read, or the directory was deleted while it was packed; the message says which."""


def contents(root: Path) -> VolumeContents:
    """Count the contents of `root`. Hard links count once in `size_bytes`, and holes and deleted files not at all."""
    size_bytes = files = 0
    seen: set[tuple[int, int]] = set()
    folders = [str(root)]
    # Not os.walk, which fails at about 1,000 levels before Python 3.12.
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
                    size_bytes += status.st_size - (0 if hole_bytes < LEAST_HOLES_BYTES else hole_bytes)
                    if status.st_nlink > 1:
                        seen.add(inode)
    return VolumeContents(size_bytes, files)


def write_archive(
    root: Path, write: Callable[[bytes], object], compression: Compression, make_writer: MakeWriter = TarWriter
) -> str:
    """Pack the contents of `root`, and pass the archive to `write` in pieces. Files deleted meanwhile are left out.

    Returns a warning about files that shrank meanwhile, which `check_archive` also finds; "" if none did.

    Raises:
        ArchiveError: `root` was deleted or replaced.
        OSError: the disk failed. It names the file.
        Exception: any error of `write`.
    """
    sink = cast(BinaryIO, _Sink(write))
    inode = _inode(root)
    with open_compressor(sink, compression) as packed:
        plain = _Sink(packed.write)
        warning = make_writer(str(root), plain.write).write_all()
        plain.flush()
    if inode is None or _inode(root) != inode:
        # Its files were skipped like others that were deleted meanwhile, so the archive may even be empty.
        raise ArchiveError("the directory was deleted while it was read")
    sink.flush()
    return warning


def _inode(root: Path) -> tuple[int, int] | None:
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
    source = Peekable(read)
    if any(source.peek(len(mark)).startswith(mark) for mark in DUMP_MARKS.values()):
        raise ArchiveError(
            "this is a dump, not an archive of files: `volume backup-schedule restore` loads dumps, and"
            " `backup export` extracts them"
        )
    with translate_archive_errors():
        ahead = Peekable(open_decompressor(source))
        if ahead.peek(len(INDEX_MARK)) == INDEX_MARK:
            raise ArchiveError(
                "this is only the index of an incremental backup: `volume backup-schedule restore` also reads its data,"
                " and so does `backup export`"
            )
    return unpack_tar(root, cast(IO[bytes], ahead), admit)


def unpack_tar(
    root: Path, plain: IO[bytes], admit: Callable[[tarfile.TarInfo], bool] = lambda _: True
) -> VolumeContents:
    """Like `read_archive`, for an uncompressed tar from a reader that detects damage."""
    with translate_archive_errors():
        with _Unpacker.open(fileobj=plain, mode="r|", bufsize=PIECE_BYTES, tarinfo=_StrictMember) as tar:
            # As the filter "fully_trusted", which Debian 12's Python does not have.
            tar.extraction_filter = lambda member, _: member
            of_folders: dict[str, tarfile.TarInfo] = {}
            members = _checked(filter(admit, _read_members(tar)), str(root), of_folders)
            tar.extractall(root, members=members, numeric_owner=True)
            # tarfile does not read to the very end, where the checksum is.
            rest = cast(IO[bytes], tar.fileobj)
            while padding := rest.read(PIECE_BYTES):
                if padding.strip(b"\0"):
                    raise tarfile.ReadError("there is data after the end of the tar")
        # Only now: files inherit a default access control list from their directory.
        for path, member in of_folders.items():
            _finish(path, member)
    return contents(root)


def check_archive(read: IO[bytes]) -> str:
    """Read an archive to its end, and compare its checksum. Returns the warning of `write_archive`, or "".

    Raises ArchiveError, and the errors of `read`.
    """
    comment = ""
    with translate_archive_errors():
        for _, member in walk_archive(open_decompressor(Peekable(read))):
            comment = member.pax_headers.get("comment", "")
    return comment.removeprefix(WARNING) if comment.startswith(WARNING) else ""


def walk_archive(plain: IO[bytes]) -> Iterator[tuple[tarfile.TarFile, tarfile.TarInfo]]:
    """Yield the members of a decompressed archive, and then read to its checksum. Use `translate_archive_errors`."""
    with tarfile.open(fileobj=plain, mode="r|", bufsize=PIECE_BYTES, tarinfo=_StrictMember) as tar:
        for member in _read_members(tar):
            yield tar, member
    while plain.read(PIECE_BYTES):
        pass


def _read_members(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    """Yield the members without keeping them. Each takes 1 KiB, and a volume may have millions of files."""
    while (member := tar.next()) is not None:
        tar.members.clear()  # type: ignore[attr-defined]
        yield member


@contextmanager
def translate_archive_errors() -> Iterator[None]:
    """Raise the errors of tar and of the decompressors as ArchiveError."""
    try:
        yield
    except (tarfile.TarError, EOFError, zlib.error, zstandard.ZstdError, gzip.BadGzipFile) as error:
        raise ArchiveError(f"not a whole archive: {error}") from error


def _finish(path: str, member: tarfile.TarInfo) -> None:
    """Give an extracted file what tarfile leaves out: attributes, nanoseconds, and the time of a symbolic link."""
    given = {
        name.removeprefix(ATTRIBUTE).replace("%3D", "=").replace("%25", "%"): text.encode("utf-8", "surrogateescape")
        for name, text in member.pax_headers.items()
        if name.startswith(ATTRIBUTE)
    }
    set_attributes(path, given)
    exact = _TIME.fullmatch(member.pax_headers.get("mtime", ""))
    if exact or member.issym():
        time_ns = int(Decimal(exact[0] if exact else member.mtime).scaleb(9))
        os.utime(path, ns=(time_ns, time_ns), follow_symlinks=False)


def _checked(
    members: Iterator[tarfile.TarInfo], root: str, of_folders: dict[str, tarfile.TarInfo]
) -> Iterator[tarfile.TarInfo]:
    """Check that no member is written outside `root`, directly or through a link. Modes are not changed.

    After the caller has extracted a file, this finishes it. Directories go to `of_folders` for that.

    Symbolic links may point anywhere, as in the original directory, because nothing is written through them.
    """
    top = os.path.realpath(root)
    folders: set[str] = set()

    def is_inside(path: str) -> bool:
        folder, _, last = path.rpartition("/")
        place = os.path.join(top, path)
        # `realpath` looks at each folder on the way, which takes minutes for a thousand levels.
        if folder in folders and last not in ("", ".", "..") and not os.path.islink(place):
            return True
        return os.path.commonpath([os.path.realpath(place), top]) == top

    for member in members:
        name = member.name.lstrip("/")
        path, first = os.path.join(top, name), os.path.join(top, member.linkname)
        # tarfile would follow the symbolic link that gets a second name, to set the owner of what it leads to.
        is_second_name = member.islnk() and is_inside(os.path.dirname(member.linkname)) and os.path.islink(first)
        if not is_inside(name) or (member.islnk() and not is_second_name and not is_inside(member.linkname)):
            raise ArchiveError(f"{member.name!r} leads out of the volume")
        # tarfile would write into a device or a pipe, and set the modes of directories through a changed link.
        if not member.isdir() and _is_special(path):
            raise ArchiveError(f"{member.name!r} would replace a link or a special file of the same archive")
        if is_second_name:
            os.link(first, path, follow_symlinks=False)
            continue
        relative = copy.copy(member)
        relative.name = name
        yield relative
        if not member.isdir():
            _finish(path, member)
        elif not os.path.islink(path):
            # Nothing replaces a directory by a link from now on.
            folders.add(name)
            of_folders[path] = member


def _is_special(path: str) -> bool:
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return False
    return not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))


def open_compressor(sink: BinaryIO, compression: Compression) -> IO[bytes]:
    """Return a file that compresses into `sink`, with a checksum. Closing it leaves `sink` open."""
    if compression == "zstd":
        writer = zstandard.ZstdCompressor(level=3, write_checksum=True).stream_writer(sink, closefd=False)
        return cast(IO[bytes], writer)
    return cast(IO[bytes], gzip.GzipFile(fileobj=sink, mode="wb", compresslevel=_GZIP_LEVEL, mtime=0))


def compress_pieces(pieces: Iterable[bytes], compression: Compression) -> Iterator[bytes]:
    """Yield the compressed form of `pieces`. Its end follows only if they end without an error."""
    out = io.BytesIO()
    with open_compressor(out, compression) as packed:
        for piece in pieces:
            packed.write(piece)
            if out.tell() >= PIECE_BYTES:
                yield out.getvalue()
                out.seek(0)
                out.truncate()
    yield out.getvalue()


def open_decompressor(ahead: Peekable) -> IO[bytes]:
    """Detect the compression by the first bytes.

    Raises:
        ArchiveError: neither gzip nor zstd. A plain tar is rejected, because it has no checksum.
    """
    start = ahead.peek(4)
    if start.startswith(_GZIP):
        return cast(IO[bytes], gzip.GzipFile(fileobj=cast(BinaryIO, ahead), mode="rb"))
    if start.startswith(_ZSTD):
        return cast(IO[bytes], _ZstdReader(ahead))
    raise ArchiveError("expected a tar compressed by gzip or zstd")


class _StrictMember(BoundedMember):
    """Ends an archive only at its block of zeros. tarfile also takes a missing or damaged header for the end."""

    @classmethod
    def fromtarfile(cls, tar: tarfile.TarFile, /) -> Self:
        try:
            return super().fromtarfile(tar)
        except tarfile.HeaderError as error:
            if isinstance(error, tarfile.EOFHeaderError):  # type: ignore[attr-defined]
                raise
            raise tarfile.ReadError(f"{error} at byte {tar.offset} of the tar") from error


class _Unpacker(tarfile.TarFile):
    """Writes zeros as holes, so that a sparse file does not grow to its full size."""

    def getmembers(self) -> list[tarfile.TarInfo]:
        """tarfile calls this to copy the target of a link that it cannot create. That would skip the stream's rest."""
        raise sys.exception() or tarfile.ReadError("the target of a hard link is missing")

    def makefile(self, tarinfo: tarfile.TarInfo, targetpath: str) -> None:  # type: ignore[override]
        source = self.fileobj
        if source is None or tarinfo.sparse is not None:
            # GNU tar's own format of sparse files has holes already.
            super().makefile(tarinfo, targetpath)
            return
        source.seek(tarinfo.offset_data)
        left = tarinfo.size
        with open(targetpath, "wb") as target:
            while left:
                piece = source.read(min(left, len(_HOLE)))
                if not piece:
                    raise tarfile.ReadError("unexpected end of data")
                left -= len(piece)
                if piece == _HOLE:
                    target.seek(len(piece), os.SEEK_CUR)
                else:
                    target.write(piece)
            target.truncate(tarinfo.size)


class _Sink:
    """Gathers small writes into pieces of PIECE_BYTES or more."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write
        self._buffer = bytearray()

    def write(self, data: bytes) -> int:
        self._buffer += data
        if len(self._buffer) >= PIECE_BYTES:
            self.flush()
        return len(data)

    def flush(self) -> None:
        if self._buffer:
            data, self._buffer = bytes(self._buffer), bytearray()
            self._write(data)


class _ZstdReader:
    """Reads a single zstd frame, and rejects data after it. zstandard's own reader does not notice truncated frames."""

    def __init__(self, inner: Peekable) -> None:
        self._inner = inner
        self._frame = zstandard.ZstdDecompressor().decompressobj()
        self._packed = memoryview(b"")
        self._plain = bytearray()

    def read(self, size: int) -> bytes:
        """At most `size` bytes; empty at the end. Raises EOFError and zstandard.ZstdError."""
        while len(self._plain) < size and not self._frame.eof:
            if not self._packed:
                self._packed = memoryview(self._inner.read(PIECE_BYTES))
            if not self._packed:
                raise EOFError("the zstd frame is truncated")
            self._plain += self._frame.decompress(self._packed[:_PACKED_BYTES])
            self._packed = self._packed[_PACKED_BYTES:]
        if self._frame.eof and (self._frame.unused_data or self._packed or self._inner.read(1)):
            raise EOFError("there is data after the end of the zstd frame")
        plain = bytes(self._plain[:size])
        del self._plain[:size]
        return plain


class Peekable:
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
