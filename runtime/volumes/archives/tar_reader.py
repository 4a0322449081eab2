"""Reads and unpacks an untrusted tar stream in constant memory.

The functions block, so call them in a worker thread. They raise OSError and the errors of `tarfile`.
"""

import json
import os
import re
import stat
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import IO, Self, cast

from runtime.tar_header_limits import SizeLimitedTarInfo
from runtime.volumes.archives import fast_tar_headers
from runtime.volumes.archives.tar_writer import XATTR_PAX_PREFIX
from runtime.volumes.archives.xattrs import set_attributes

_HOLE = bytes(64 * 1024)
_READ_BYTES = 64 * 1024
_SPOOLED_BYTES = 1 << 20
_TIME = re.compile(r"(-?[0-9]{1,10})\.([0-9]{1,9})")
_ESCAPE = re.compile("%(25|3D|[89A-F][0-9A-F])")
_FOLDER_FIELDS = ("name", "mode", "uid", "gid", "mtime", "pax_headers")


class UnsafeMember(Exception):
    """A tar member would modify something outside the target directory."""


class _ForwardReader:
    """Presents a stream to tarfile as a file. tarfile's own stream mode copies its whole buffer on every read."""

    def __init__(self, source: IO[bytes]) -> None:
        self._source = source
        self._buffer, self._start, self._position = b"", 0, 0

    def peek(self, size: int) -> bytes:
        if size < 0:
            raise tarfile.ReadError("a member has a negative size")
        while (lack := self._start + size - len(self._buffer)) > 0:
            if not (more := self._source.read(max(lack, _READ_BYTES))):
                break
            self._buffer, self._start = self._buffer[self._start :] + more, 0
        return self._buffer[self._start : self._start + size]

    def read(self, size: int) -> bytes:
        data = self.peek(size)
        self._start += len(data)
        self._position += len(data)
        return data

    def tell(self) -> int:
        return self._position

    def seekable(self) -> bool:
        return False

    def seek(self, position: int) -> None:
        while self._position != position and self.read(min(position - self._position, _READ_BYTES)):
            pass


class _StrictEofTarInfo(SizeLimitedTarInfo):
    """A TarInfo that accepts only a zero block as the end of an archive.

    By default, tarfile also treats a missing or damaged header as the end.
    """

    @classmethod
    def fromtarfile(cls, tar: tarfile.TarFile, /) -> Self:
        source, member = cast(_ForwardReader, tar.fileobj), cls()
        # Global headers apply to every member, which only tarfile handles.
        if not tar.pax_headers and (
            size := fast_tar_headers.decode_file_headers(source.peek(fast_tar_headers.MAX_HEADER_BYTES), member)
        ):
            member.offset, member.offset_data = source.tell(), source.tell() + size
            source.read(size)
            tar.offset = member.offset_data + member.size + -member.size % tarfile.BLOCKSIZE
            return member
        try:
            return super().fromtarfile(tar)
        except tarfile.HeaderError as error:
            if isinstance(error, tarfile.EOFHeaderError):  # type: ignore[attr-defined]
                raise
            raise tarfile.ReadError(f"{error} at byte {tar.offset} of the tar") from error


class TarReader(tarfile.TarFile):
    """A streaming tar reader that extracts runs of zeros as holes, so that sparse files stay sparse."""

    def __init__(self, plain: IO[bytes]) -> None:
        self._source = _ForwardReader(plain)
        super().__init__(fileobj=cast(IO[bytes], self._source), tarinfo=_StrictEofTarInfo)
        # `_SafeExtractor` checks each member. The other filters would change modes and owners.
        self.extraction_filter = tarfile.fully_trusted_filter

    def read_members(self) -> Iterator[tarfile.TarInfo]:
        """Yield the members without keeping them. Each takes 1 KiB, and a volume may have millions of files."""
        while (member := self.next()) is not None:
            self.members.clear()  # type: ignore[attr-defined]
            yield member

    def check_no_trailing_data(self) -> None:
        """Read to the end of the stream, and raise `tarfile.ReadError` if data follows the tar.

        tarfile stops before the very end, where the checksum of a compressed archive is.
        """
        while padding := self._source.read(_READ_BYTES):
            if padding.strip(b"\0"):
                raise tarfile.ReadError("there is data after the end of the tar")

    def getmembers(self) -> list[tarfile.TarInfo]:
        """Raise an error, because listing all members would consume the rest of the stream.

        tarfile calls this to copy the target of a link that it cannot create.
        """
        raise sys.exception() or tarfile.ReadError("the target of a hard link is missing")

    def makefile(self, tarinfo: tarfile.TarInfo, targetpath: str) -> None:  # type: ignore[override]
        if tarinfo.sparse is not None:
            # Members in GNU tar's sparse format already describe their holes.
            super().makefile(tarinfo, targetpath)
        else:
            with open(targetpath, "wb") as target:
                self.copy_contents(tarinfo, target.fileno())

    def copy_contents(self, member: tarfile.TarInfo, descriptor: int) -> None:
        """Write the current member, which is not sparse, to an empty file."""
        at, piece = 0, b""
        while at != member.size:
            if not (piece := self._source.read(min(member.size - at, len(_HOLE)))):
                raise tarfile.ReadError("unexpected end of data")
            written = len(piece) if piece == _HOLE else 0
            while written < len(piece):
                written += os.pwrite(descriptor, piece[written:], at + written)
            at += written
        if piece == _HOLE:
            os.ftruncate(descriptor, at)


def extract_all(root: str, plain: IO[bytes], admit: Callable[[tarfile.TarInfo], bool]) -> None:
    """Unpack the members that `admit` accepts into the empty directory `root`. May raise UnsafeMember."""
    with TarReader(plain) as tar, tempfile.SpooledTemporaryFile(_SPOOLED_BYTES, dir=root) as postponed:
        extraction = _SafeExtractor(tar, root, postponed)
        for member in filter(admit, tar.read_members()):
            extraction.add(member)
        tar.check_no_trailing_data()
        extraction.apply_directory_metadata()


class _SafeExtractor:
    """Extracts members without ever writing outside `root`, either directly or through a link.

    Symbolic links may point anywhere, as in the original directory, because nothing is written through them. Directory
    metadata is applied last, since it would affect the files inside. Until then, it is spooled in `postponed`.
    """

    def __init__(self, tar: TarReader, root: str, postponed: IO[bytes]) -> None:
        self._tar, self._top, self._postponed = tar, os.path.realpath(root), postponed
        self._folders: dict[str, tarfile.TarInfo] = {}
        """The most recently extracted directory and its parents. They are inside `root`, and cannot be replaced by a
        link.
        """

    def add(self, member: tarfile.TarInfo) -> None:
        name = member.name = member.name.lstrip("/")
        path = f"{self._top}/{name}"
        if (
            member.isreg()
            and member.sparse is None
            and self._is_in_verified_directory(name)
            and self._create_file(path, member)
        ):
            return
        first = os.path.join(self._top, member.linkname)
        # For a hard link to a symbolic link, tarfile would follow the symbolic link and set the owner of its target.
        is_second_name = (
            member.islnk() and self._is_inside_root(os.path.dirname(member.linkname)) and os.path.islink(first)
        )
        if not self._is_inside_root(name) or (
            member.islnk() and not (is_second_name or self._is_inside_root(member.linkname))
        ):
            raise UnsafeMember(f"{name!r} points outside the volume")
        # tarfile would write into a device or a pipe, and set the modes of directories through a changed link.
        if not member.isdir() and _get_file_type(path) not in (None, stat.S_IFREG, stat.S_IFDIR):
            raise UnsafeMember(f"{name!r} would replace a link or a special file of the same archive")
        if is_second_name:
            os.link(first, path, follow_symlinks=False)
            return
        self._tar.extract(member, self._top, set_attrs=not member.isdir(), numeric_owner=True)
        if not member.isdir():
            # tarfile leaves out attributes, nanoseconds, and the time of a symbolic link.
            _restore_xattrs(path, member)
            os.utime(path, ns=(get_member_mtime_ns(member),) * 2, follow_symlinks=False)
        elif _get_file_type(path) == stat.S_IFDIR:
            self._queue_directory_metadata(name)
            self._folders[name] = member

    def apply_directory_metadata(self) -> None:
        self._queue_directory_metadata("")
        self._postponed.seek(0)
        for line in self._postponed:
            member = tarfile.TarInfo()
            for field, value in zip(_FOLDER_FIELDS, json.loads(line), strict=True):
                setattr(member, field, value)
            self._set_metadata(f"{self._top}/{member.name}", member)

    def _queue_directory_metadata(self, name: str) -> None:
        """Queue the metadata of the open directories that do not contain `name`.

        Each directory is queued before its parent, because the parent's mode may forbid access to it.
        """
        while self._folders and not name.startswith(f"{next(reversed(self._folders))}/"):
            _, member = self._folders.popitem()
            self._postponed.write(json.dumps([getattr(member, field) for field in _FOLDER_FIELDS]).encode() + b"\n")

    def _is_in_verified_directory(self, name: str) -> bool:
        folder, _, last = name.rpartition("/")
        return folder in self._folders and last not in ("", ".", "..")

    def _is_inside_root(self, name: str) -> bool:
        place = os.path.join(self._top, name)
        # Fast path: `realpath` checks every directory on the way, which takes minutes at a thousand levels.
        if not name.startswith("/") and self._is_in_verified_directory(name) and not os.path.islink(place):
            return True
        return os.path.commonpath([os.path.realpath(place), self._top]) == self._top

    def _create_file(self, path: str, member: tarfile.TarInfo) -> bool:
        """Create and fill a regular file, or return False if the name already exists.

        O_EXCL follows no link, so a new file needs no further checks.
        """
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, member.mode & 0o777)
        except FileExistsError:
            return False
        try:
            self._tar.copy_contents(member, descriptor)
            self._set_metadata(path, member, descriptor)
        finally:
            os.close(descriptor)
        return True

    def _set_metadata(self, path: str, member: tarfile.TarInfo, descriptor: int | None = None) -> None:
        file, time_ns = path if descriptor is None else descriptor, get_member_mtime_ns(member)
        # As in tarfile, a file system without owners or modes does not fail the extraction.
        with suppress(OSError):
            if os.geteuid() == 0:
                os.chown(file, member.uid, member.gid)
            os.chmod(file, member.mode)
        _restore_xattrs(path, member)
        os.utime(file, ns=(time_ns, time_ns))


def _unescape_xattr_name_byte(found: re.Match[str]) -> str:
    return bytes.fromhex(found[1]).decode("ascii", "surrogateescape")


def _restore_xattrs(path: str, member: tarfile.TarInfo) -> None:
    given = {
        _ESCAPE.sub(_unescape_xattr_name_byte, name.removeprefix(XATTR_PAX_PREFIX)): text.encode(
            "utf-8", "surrogateescape"
        )
        for name, text in member.pax_headers.items()
        if name.startswith(XATTR_PAX_PREFIX)
    }
    set_attributes(path, given)


def get_member_mtime_ns(member: tarfile.TarInfo) -> int:
    if exact := _TIME.fullmatch(member.pax_headers.get("mtime", "")):
        return int(exact[1] + exact[2].ljust(9, "0"))
    return int(member.mtime * 10**9)


def _get_file_type(path: str) -> int | None:
    try:
        return stat.S_IFMT(os.lstat(path).st_mode)
    except FileNotFoundError:
        return None
