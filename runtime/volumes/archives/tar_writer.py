"""Writes a directory as a tar stream, tolerating concurrent changes to its files.

The tar uses POSIX.1-2001 (pax) format, with relative names and numeric owners. Extended attributes and sparse files use
GNU tar's encodings, which libarchive, Python and Docker also read. Writing blocks, so call it in a worker thread.
"""

import errno
import os
import re
import stat
import sys
import tarfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing

from runtime.portable_files import READ_UNFOLLOWED, count_hole_bytes, read_at, to_portable_file_mode
from runtime.volumes.archives.fast_tar_headers import encode_file_headers
from runtime.volumes.archives.xattrs import attributes

XATTR_PAX_PREFIX = "SCHILY.xattr."
"""The prefix of extended attribute keywords in pax headers."""
WARNING_PREFIX = "hivemind-warning: "
"""The prefix of the pax comment, on a tar's last member, that carries a warning about the archive."""
MIN_HOLE_BYTES = 64 * 1024
_CHUNK_BYTES = 256 * 1024
_MAX_NAMED_FILES = 5
_PATH_MAX = 4096
_ESCAPED = re.compile("[%=\udc80-\udcff]")
"""Characters of an attribute name that must be escaped in a pax keyword, including bytes that are not UTF-8."""
_CHANGED_ERRNOS = (errno.ENOENT, errno.ENOTDIR, errno.ENXIO)
"""Errors that mean a file was deleted, or replaced by one of another type, since its directory was listed."""
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
    stat.S_IFCHR: tarfile.CHRTYPE,
    stat.S_IFBLK: tarfile.BLKTYPE,
}
"""Sockets are omitted, because they are useless without their process."""


DataRegions = list[tuple[int, int]]
"""The offset and size of each data region (non-hole) of a file."""


class ZeroPaddingFileReader:
    """Reads an open file whose size has already been written to a tar header."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.has_shrunk = False

    def read(self, at: int, size: int) -> bytes:
        """Return exactly `size` bytes from offset `at`, zero-padded if the file has shrunk. Raises OSError."""
        data = b""
        while len(data) < size and not self.has_shrunk:
            more = read_at(self._descriptor, size - len(data), at + len(data))
            data, self.has_shrunk = data + more, not more
        return data.ljust(size, b"\0")


class SymlinkSafePaths:
    """Returns paths below `root` that pass through no symbolic link. Each path is valid until the next call.

    This is needed because a container could replace an already listed directory with a link to the host's files.
    Systems without `/proc` run no containers, and get plain paths. The methods raise OSError.
    """

    def __init__(self, root: str) -> None:
        self._root = root
        self._has_proc = os.path.isdir("/proc/self/fd")
        self._name = ""
        self._descriptor: int | None = None

    def open_directory(self, name: str) -> str:
        """Open the directory `name`, such as `./a/b`, and return a safe path to it."""
        if sys.platform == "win32" or not self._has_proc:
            return self._root + name[1:]
        if name != self._name:
            if not name.startswith(f"{self._name}/"):
                self.close()
                self._name, self._descriptor = ".", os.open(self._root, os.O_DIRECTORY)
            for part in name[len(self._name) :].split("/")[1:]:
                inner = f"{self._name}/{part}", os.open(part, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=self._descriptor)
                self.close()
                self._name, self._descriptor = inner
        return f"/proc/self/fd/{self._descriptor}"

    def lstat(self, folder: str, name: bytes) -> os.stat_result:
        """Return the status of an entry of a directory, faster than through `get_entry_path`."""
        if folder == self._name:
            return os.lstat(name, dir_fd=self._descriptor)
        return os.lstat(os.path.join(self.open_directory(folder), os.fsdecode(name)))

    def get_entry_path(self, name: str) -> str:
        """Return a safe path to the entry `name`, which may itself be a link."""
        if len(os.fsencode(self._root + name)) > _PATH_MAX:
            # A path this long could be read here, but not restored.
            raise OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG))
        folder, _, last = name.rpartition("/")
        return f"{self.open_directory(folder)}/{last}"

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
        self._name, self._descriptor = "", None


class TreeWalker(ABC):
    """Walks the directory `root` in pre-order. `files` counts the visited entries that are not directories."""

    _order: Callable[[str], str | bytes] = str
    """The key by which the names in a directory are sorted."""

    def __init__(self, root: str, is_excluded: Callable[[str], bool] | None = None) -> None:
        """Prepare to walk `root`, skipping entries for which `is_excluded` is true. It receives paths like `a/b`."""
        self.files = 0
        self._is_excluded = is_excluded
        self._root = root
        self._folder = SymlinkSafePaths(root)
        self._shrunk: list[str] = []

    @abstractmethod
    def _back_up_entry(
        self, name: str, status: os.stat_result, given: Mapping[str, bytes], target: str, descriptor: int | None
    ) -> None:
        """Handle one entry such as `./a/b`.

        `given` holds its extended attributes, `target` a link's target, and `descriptor` an open regular file.
        """

    def walk(self) -> str:
        """Visit all entries, and return a warning about files that shrank, or "". Deleted files are skipped.

        Raises OSError with the name of the file, and the errors of `_back_up_entry`.
        """
        waiting: list[Iterator[str]] = [iter(["."])]
        with closing(self._folder):
            while waiting:
                if (name := next(waiting[-1], None)) is None:
                    waiting.pop()
                    continue
                try:
                    below = self._open_and_visit_entry(name)
                except OSError as error:
                    raise OSError(error.errno, error.strerror, name.removeprefix("./")) from error
                if below:
                    waiting.append(self._list_paths(name, below))
        return self._describe_shrunk_files()

    def _list_paths(self, parent: str, names: list[str]) -> Iterator[str]:
        if self._is_excluded is not None:
            names = [each for each in names if not self._is_excluded(f"{parent}/{each}"[2:])]
        return (f"{parent}/{each}" for each in self._select_entries_to_visit(parent, names))

    def _select_entries_to_visit(self, parent: str, names: list[str]) -> Iterator[str]:
        """Yield the directory entries to visit. Each entry's subtree is visited before the next entry is requested."""
        return iter(names)

    def _describe_shrunk_files(self) -> str:
        if not self._shrunk:
            return ""
        names = ", ".join(repr(name.removeprefix("./")) for name in self._shrunk[:_MAX_NAMED_FILES])
        more = len(self._shrunk) - _MAX_NAMED_FILES
        return (
            f"{names}{f' and {more} more' if more > 0 else ''} shrank during the backup, which has zeros in place of"
            " the missing end; a volume in the storage pool is backed up from a snapshot"
        )

    def _open_and_visit_entry(self, name: str) -> list[str]:
        """Add a file or a directory, and return the names in the directory."""
        descriptor: int | None = None
        # The root may be given as a descriptor link in /proc.
        path = os.path.join(self._root, ".")
        try:
            try:
                if name != ".":
                    path = self._folder.get_entry_path(name)
                status = os.lstat(path)
                if stat.S_ISREG(status.st_mode):
                    descriptor = _open_nofollow(path)
                    status = os.fstat(descriptor)
                if stat.S_ISSOCK(status.st_mode):
                    return []
                given, is_folder = attributes(path), stat.S_ISDIR(status.st_mode)
                below = (
                    sorted(os.listdir(self._folder.open_directory(name)), key=type(self)._order) if is_folder else []
                )
                target = os.readlink(path).replace(os.sep, "/") if stat.S_ISLNK(status.st_mode) else ""
            except OSError as error:
                if error.errno not in _CHANGED_ERRNOS and not (
                    error.errno == errno.EINVAL and not os.path.islink(path)
                ):
                    raise
                return []
            self.files += not is_folder
            self._back_up_entry(name, status, given, target, descriptor)
            return below
        finally:
            if descriptor is not None:
                os.close(descriptor)


class TarWriter(TreeWalker):
    """Writes a tar of the directory `root` by passing its bytes to `write`.

    Attributes:
        comment: the pax comment of the first member, which is the root directory.
    """

    def __init__(self, root: str, write: Callable[[bytes], object]) -> None:
        super().__init__(root)
        self.comment = ""
        self._write = write
        self._linked: dict[tuple[int, int], str] = {}
        self._sparse_files = 0

    def write_all(self) -> str:
        """Write the tar, and return the warning from `walk`. Errors from `walk` and `write` are propagated."""
        if warning := self.walk():
            # A pax header needs a member, and all readers accept a repeated directory.
            top = _tarinfo_from_stat(".", os.stat(self._root), attributes(self._root))
            top.pax_headers = {**top.pax_headers, "comment": WARNING_PREFIX + warning}
            self._write(encode_member_header(top))
        self._write(bytes(2 * tarfile.BLOCKSIZE))
        return warning

    def _back_up_entry(
        self, name: str, status: os.stat_result, given: Mapping[str, bytes], target: str, descriptor: int | None
    ) -> None:
        first = name
        if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
            first = self._linked.setdefault((status.st_dev, status.st_ino), name)
        if first == name and descriptor is not None and stat.S_ISREG(status.st_mode):
            self._write_regular_file(name, descriptor, status, given)
        else:
            member = _tarinfo_from_stat(name, status, given)
            member.type, member.linkname = (member.type, target) if first == name else (tarfile.LNKTYPE, first)
            if name == "." and self.comment:
                member.pax_headers = {**member.pax_headers, "comment": self.comment}
            self._write(encode_member_header(member))

    def _write_regular_file(
        self, name: str, descriptor: int, status: os.stat_result, given: Mapping[str, bytes]
    ) -> None:
        if parts := find_data_regions(descriptor, status):
            self._sparse_files += 1
            self._write(
                encode_sparse_headers(
                    _tarinfo_from_stat(name, status, given), parts, status.st_size, self._sparse_files
                )
            )
        else:
            parts = [(0, status.st_size)]
            self._write(_encode_regular_file_headers(name, status, given))
        stored_bytes = sum(size for _, size in parts)
        file = ZeroPaddingFileReader(descriptor)
        self._add_data(name, file, status, parts)
        self._write(bytes(-stored_bytes % tarfile.BLOCKSIZE))
        if file.has_shrunk:
            self._shrunk.append(name)

    def _add_data(self, name: str, file: ZeroPaddingFileReader, status: os.stat_result, parts: DataRegions) -> None:
        """Add the bytes of a regular file, after its headers."""
        for start, size in parts:
            for at in range(start, start + size, _CHUNK_BYTES):
                self._write(file.read(at, min(_CHUNK_BYTES, start + size - at)))


def _open_nofollow(path: str) -> int:
    """Open a file without following a symbolic link, which a container could point outside its volume."""
    try:
        return os.open(path, READ_UNFOLLOWED)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise FileNotFoundError(errno.ENOENT, "replaced by a symbolic link", path) from error
        raise


def _tarinfo_from_stat(name: str, status: os.stat_result, given: Mapping[str, bytes]) -> tarfile.TarInfo:
    numbers = to_portable_file_mode(status.st_mode), status.st_uid, status.st_gid
    member = build_tarinfo(name, stat.S_IFMT(status.st_mode), numbers, status.st_mtime_ns, given)
    if sys.platform != "win32" and (member.ischr() or member.isblk()):
        member.devmajor, member.devminor = os.major(status.st_rdev), os.minor(status.st_rdev)
    return member


def build_tarinfo(
    name: str, kind: int, numbers: tuple[int, int, int], mtime_ns: int, given: Mapping[str, bytes]
) -> tarfile.TarInfo:
    """Return a tar header with the mode, uid and gid in `numbers`.

    Owner names are omitted, since they may refer to different users on another machine.
    """
    member = tarfile.TarInfo(name)
    member.type, member.mtime = _TYPES[kind], mtime_ns // 10**9
    member.mode, member.uid, member.gid = numbers
    # tarfile encodes text with escaped bytes as binary.
    headers = {
        XATTR_PAX_PREFIX + _ESCAPED.sub(lambda found: f"%{ord(found[0]) & 0xFF:X}", key): value.decode(
            "utf-8", "surrogateescape"
        )
        for key, value in given.items()
    }
    seconds, fraction_ns = divmod(abs(mtime_ns), 10**9)
    if fraction_ns:
        headers["mtime"] = f"{'-' if mtime_ns < 0 else ''}{seconds}.{fraction_ns:09}"
    member.pax_headers = headers
    return member


def encode_member_header(member: tarfile.TarInfo) -> bytes:
    return member.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def _encode_regular_file_headers(name: str, status: os.stat_result, given: Mapping[str, bytes]) -> bytes:
    numbers = to_portable_file_mode(status.st_mode), status.st_uid, status.st_gid, status.st_size, status.st_mtime_ns
    if not given and (headers := encode_file_headers(name, *numbers)) is not None:
        return headers
    member = _tarinfo_from_stat(name, status, given)
    member.size = status.st_size
    return encode_member_header(member)


def find_data_regions(descriptor: int, status: os.stat_result) -> DataRegions:
    """Return the data regions of a sparse file, or an empty list if the file should be read whole."""
    return list(_find_data(descriptor, status.st_size)) if is_sparse(status) else []


def is_sparse(status: os.stat_result) -> bool:
    return status.st_size >= MIN_HOLE_BYTES and count_hole_bytes(status) >= MIN_HOLE_BYTES


def _find_data(descriptor: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the offset and size of each data region. The last region is empty, and marks the end of the file."""
    at = 0
    while at < size:
        try:
            start = os.lseek(descriptor, at, os.SEEK_DATA)
            end = os.lseek(descriptor, start, os.SEEK_HOLE)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            break
        # GNU tar expects whole blocks, which a growing file may not have.
        start -= start % tarfile.BLOCKSIZE
        at = min(size, max(end, start + 1) + -max(end, start + 1) % tarfile.BLOCKSIZE)
        if start < at:
            yield start, at - start
    yield size, 0


def encode_sparse_headers(member: tarfile.TarInfo, parts: DataRegions, size: int, number: int) -> bytes:
    """Return the headers and the map of a file with holes, in version 1.0 of GNU tar's format."""
    layout = "".join([f"{len(parts)}\n", *(f"{start}\n{length}\n" for start, length in parts)]).encode()
    layout += bytes(-len(layout) % tarfile.BLOCKSIZE)
    marks = {"major": "1", "minor": "0", "name": member.name, "realsize": str(size)}
    member.pax_headers = {**member.pax_headers, **{f"GNU.sparse.{key}": text for key, text in marks.items()}}
    member.name = f"./GNUSparseFile.0/{number}"
    headers = bytearray(encode_member_header(member))
    # Put the size in the last header block even from 8 GiB up: tarfile misreads a pax size combined with a sparse map.
    block, stored = len(headers) - tarfile.BLOCKSIZE, len(layout) + sum(length for _, length in parts)
    headers[block + 124 : block + 136] = b"%011o\0" % stored if stored < 8**11 else b"\x80" + stored.to_bytes(11, "big")
    headers[block + 148 : block + 156] = b" " * 8
    headers[block + 148 : block + 155] = b"%06o\0" % sum(headers[block:])
    return bytes(headers) + layout
