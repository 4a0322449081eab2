"""Packs a directory into a compressed tar, and unpacks it. The functions block, so call them in a worker thread.

The tar is in POSIX.1-2001 (pax) format, with names relative to the directory and numeric owners. Extended attributes
are in the headers that GNU tar, libarchive and Docker use, too. It is compressed by gzip (RFC 1952) or zstd (RFC 8878).
Both have checksums, so that damaged and truncated archives are rejected.
"""

from __future__ import annotations

import copy
import errno
import gzip
import os
import stat
import tarfile
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, BinaryIO, Self, cast

import zstandard

from runtime.tar_headers import BoundedMember
from runtime.volumes.attributes import attributes, set_attributes
from runtime.volumes.results import Compression, VolumeContents

PIECE_BYTES = 256 * 1024
_GZIP_LEVEL = 1
"""The fastest level. Level 6, the default, saves a few percent and takes three times as long."""
_GZIP, _ZSTD = b"\x1f\x8b", b"\x28\xb5\x2f\xfd"
DUMP_MARKS: Mapping[Compression, bytes] = {
    "zstd": b"\x50\x2a\x4d\x18\x0d\0\0\0hivemind-dump",
    "gzip": b"\x1f\x8b\x08\x10\0\0\0\0\0\xffhivemind-dump\0\x03\0" + bytes(8),
}
"""What stored dumps begin with: a skippable frame of zstd, and an empty member of gzip with a comment."""
_PACKED_BYTES = 1024
"""How much of a zstd frame is decompressed at a time. 4 bytes can stand for 128 KiB of zeros."""
_HOLE = bytes(64 * 1024)
_ATTRIBUTE = "SCHILY.xattr."
"""Begins the keywords of extended attributes in pax headers."""


class ArchiveError(Exception):
    """The archive cannot be read, or the directory changed while it was packed; the message says which."""


def contents(root: Path) -> VolumeContents:
    """Count the contents of `root`. Hard links count once in `size_bytes`, and deleted files are skipped."""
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
                    size_bytes += status.st_size
                    seen.add(inode)
    return VolumeContents(size_bytes, files)


def write_archive(root: Path, write: Callable[[bytes], None], compression: Compression) -> None:
    """Pack the contents of `root`, and pass the archive to `write` in pieces. Files deleted meanwhile are left out.

    Raises:
        ArchiveError: a file shrank while it was read, or `root` was deleted or replaced.
        OSError: the disk failed.
        Exception: any error of `write`.
    """
    sink = cast(BinaryIO, _Sink(write))
    inode = _inode(root)
    try:
        with (
            open_compressor(sink, compression) as packed,
            tarfile.open(fileobj=packed, mode="w|", bufsize=PIECE_BYTES) as tar,
        ):
            waiting = ["."]
            while waiting:
                name = waiting.pop()
                below = _add(tar, f"{root}{name[1:]}", name)
                waiting.extend(f"{name}/{each}" for each in reversed(below))
    except OSError as error:
        if error.errno is None:
            raise ArchiveError(f"a file changed while it was read ({error})") from error
        raise
    if inode is None or _inode(root) != inode:
        # Its files were skipped like others that were deleted meanwhile, so the archive may even be empty.
        raise ArchiveError("the directory was deleted while it was read")
    sink.flush()


def _inode(root: Path) -> tuple[int, int] | None:
    try:
        status = root.stat()
    except FileNotFoundError:
        return None
    return status.st_dev, status.st_ino


def read_archive(root: Path, read: IO[bytes]) -> VolumeContents:
    """Unpack an archive into the empty directory `root`.

    Raises:
        ArchiveError: the archive is damaged, truncated or not a tar, or one of its names leads out of `root`.
        OSError: the disk is full or failed.
    """
    source = Peekable(read)
    if any(source.peek(len(mark)).startswith(mark) for mark in DUMP_MARKS.values()):
        raise ArchiveError("this is a dump, not an archive of files: `volume backup-schedule restore` loads dumps")
    with translate_archive_errors():
        plain = open_decompressor(source)
        with _Unpacker.open(fileobj=plain, mode="r|", bufsize=PIECE_BYTES, tarinfo=_StrictMember) as tar:
            # As the filter "fully_trusted", which Debian 12's Python does not have.
            tar.extraction_filter = lambda member, _: member
            of_folders: dict[str, dict[str, bytes]] = {}
            tar.extractall(root, members=_checked(tar, str(root), of_folders), numeric_owner=True)
            # tarfile does not read to the very end, where the checksum is.
            rest = cast(IO[bytes], tar.fileobj)
            while padding := rest.read(PIECE_BYTES):
                if padding.strip(b"\0"):
                    raise tarfile.ReadError("there is data after the end of the tar")
        # Only now: files inherit a default access control list from their directory.
        for path, given in of_folders.items():
            set_attributes(path, given)
    return contents(root)


def check_archive(read: IO[bytes]) -> None:
    """Read an archive to its end, and compare its checksum. Raises ArchiveError, and the errors of `read`."""
    with translate_archive_errors():
        plain = open_decompressor(Peekable(read))
        while plain.read(PIECE_BYTES):
            pass


@contextmanager
def translate_archive_errors() -> Iterator[None]:
    """Raise the errors of tar and of the decompressors as ArchiveError."""
    try:
        yield
    except (tarfile.TarError, EOFError, zlib.error, zstandard.ZstdError, gzip.BadGzipFile) as error:
        raise ArchiveError(f"not a whole archive: {error}") from error


def _add(tar: tarfile.TarFile, path: str, name: str) -> list[str]:
    """Add a file or a directory, and return the names in the directory. Files deleted meanwhile are skipped."""
    try:
        kind = os.lstat(path).st_mode
        if stat.S_ISREG(kind):
            # Open the file first: `gettarinfo` remembers it as the target for later hard links, so it must be added.
            with open(path, "rb", opener=not_followed) as file:
                given = attributes(path)
                tar.addfile(_described(tar.gettarinfo(arcname=name, fileobj=file), given), file)
                status = os.fstat(file.fileno())
            if status.st_nlink <= 1:
                # It may be deleted meanwhile, and a new file with several names may get its inode.
                tar.inodes.pop((status.st_ino, status.st_dev), None)  # type: ignore[attr-defined]
            return []
        given = attributes(path)
        below = sorted(os.listdir(path)) if stat.S_ISDIR(kind) else []
        member = tar.gettarinfo(path, name)
    except FileNotFoundError:
        return []
    # `gettarinfo` returns None for sockets, which are useless without their process.
    if member is not None:
        tar.addfile(_described(member, given))
    return below


def not_followed(path: str, flags: int) -> int:
    """Open a file, but follow no symbolic link: a container could have put one there, to a file outside its volume."""
    try:
        return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise FileNotFoundError(errno.ENOENT, "replaced by a symbolic link", path) from error
        raise


def _described(member: tarfile.TarInfo, given: Mapping[str, bytes]) -> tarfile.TarInfo:
    """Add extended attributes, and remove the owner's names, which may mean other users on another machine. The numeric
    ids stay."""
    member.uname = member.gname = ""
    # tarfile encodes text with escaped bytes as binary.
    member.pax_headers = {
        f"{_ATTRIBUTE}{name}": value.decode("utf-8", "surrogateescape")
        for name, value in given.items()
        if "=" not in name
    }
    return member


def _attributes_in(member: tarfile.TarInfo) -> dict[str, bytes]:
    headers = member.pax_headers.items()
    return {
        name.removeprefix(_ATTRIBUTE): text.encode("utf-8", "surrogateescape")
        for name, text in headers
        if name.startswith(_ATTRIBUTE)
    }


def _checked(tar: tarfile.TarFile, root: str, of_folders: dict[str, dict[str, bytes]]) -> Iterator[tarfile.TarInfo]:
    """Check that no member is written outside `root`, directly or through a link. Modes are not changed.

    After the caller has extracted a file, this sets its extended attributes. Those of directories go to `of_folders`.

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

    for member in tar:
        name = member.name.lstrip("/")
        if not is_inside(name) or (member.islnk() and not is_inside(member.linkname)):
            raise ArchiveError(f"{member.name!r} leads out of the volume")
        relative = copy.copy(member)
        relative.name = name
        yield relative
        path = os.path.join(top, name)
        if not member.isdir():
            set_attributes(path, _attributes_in(member))
        elif not os.path.islink(path):
            # Nothing replaces a directory by a link from now on.
            folders.add(name)
            of_folders[path] = _attributes_in(member)
        if member.issym():
            # tarfile does not restore the times of symbolic links.
            os.utime(path, (member.mtime, member.mtime), follow_symlinks=False)


def open_compressor(sink: BinaryIO, compression: Compression) -> IO[bytes]:
    """Return a file that compresses into `sink`, with a checksum. Closing it leaves `sink` open."""
    if compression == "zstd":
        writer = zstandard.ZstdCompressor(level=3, write_checksum=True).stream_writer(sink, closefd=False)
        return cast(IO[bytes], writer)
    return cast(IO[bytes], gzip.GzipFile(fileobj=sink, mode="wb", compresslevel=_GZIP_LEVEL, mtime=0))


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

    def __init__(self, write: Callable[[bytes], None]) -> None:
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
