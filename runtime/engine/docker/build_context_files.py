"""An index of the files in a Docker build context, read directly from its tar archive.

The archive is never unpacked, so no symbolic link can lead out of it.
"""

import os
import posixpath
import tarfile
import zlib
from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from typing import Self

from msgspec import Struct, field

CHUNK_BYTES = 256 * 1024
_MAX_MTIME_S = 2**33
"""The upper bound for modification times. Later times do not fit into 63 bits as nanoseconds."""
_MAX_LOOKUPS = 100_000
_MAX_DEPTH = 2048
"""The maximum number of components in a path: half of PATH_MAX."""


class IrregularArchive(Exception):
    """The archive has entries that only the engine can unpack, such as sparse files, or files below a link."""


class ContextEntry(Struct, kw_only=True):
    """A file, directory, symbolic link or FIFO in a build context.

    Attributes:
        kind: a member type constant of `tarfile`.
        content: the data itself, or its location as a file descriptor and an offset.
        children: a directory's entries, by name.
    """

    kind: bytes
    mode: int = 0o755
    modified_ns: int = 0
    size: int = 0
    content: bytes | tuple[int, int] = b""
    link: str = ""
    children: dict[str, ContextEntry] = field(default_factory=dict)

    def read(self) -> Iterator[bytes]:
        """Yield the content in chunks. Blocks, and raises OSError."""
        for start in range(0, self.size, CHUNK_BYTES):
            length = min(CHUNK_BYTES, self.size - start)
            if isinstance(self.content, bytes):
                yield self.content[start : start + length]
            else:
                yield os.pread(self.content[0], length, self.content[1] + start)


class ContextFiles:
    """The file tree of a build context. Paths are relative and separated by slashes."""

    def __init__(self) -> None:
        self._root = ContextEntry(kind=tarfile.DIRTYPE)

    @classmethod
    def from_tar_members(cls, members: Iterable[tarfile.TarInfo], descriptor: int) -> Self:
        """Index an uncompressed archive, which must stay open. Blocks, and raises IrregularArchive and OSError."""
        files, regular = cls(), dict[tuple[str, ...], ContextEntry]()
        for member in members:
            if not (parts := _split_path(member.name)):
                continue
            entry = regular.get(_split_path(member.linkname)) if member.islnk() else _make_entry(member, descriptor)
            if entry is None:
                raise IrregularArchive(member.name)
            if entry.kind == tarfile.REGTYPE:
                regular[parts] = entry
            files._insert_entry(parts, entry)
        return files

    @classmethod
    def from_file(cls, path: str, data: bytes) -> Self:
        """Return a tree with one file."""
        files = cls()
        files._insert_entry(
            _split_path(path), ContextEntry(kind=tarfile.REGTYPE, mode=0o644, size=len(data), content=data)
        )
        return files

    def select(self, patterns: Iterable[str]) -> ContextFiles:
        """Return the subtree of the paths that match `patterns`.

        It includes their contents, their parent directories, and the targets of any symbolic links along those paths.
        The result may include more than BuildKit's own client would send, but never less.
        """
        chosen, seen = ContextFiles(), set[tuple[tuple[str, ...], tuple[str, ...]]]()
        waiting: list[tuple[ContextEntry, tuple[str, ...], tuple[str, ...]]]
        waiting = [(self._root, (), _split_path(pattern)) for pattern in patterns]
        while waiting:
            entry, path, rest = waiting.pop()
            if (path, rest) in seen:
                continue
            seen.add((path, rest))
            is_whole = not rest or "**" in rest[0]
            if (is_whole and not path) or len(seen) > _MAX_LOOKUPS or len(rest) > _MAX_DEPTH:
                return self
            if entry.kind == tarfile.SYMTYPE:
                target = _split_path(posixpath.join("/", *path[:-1], entry.link))
                waiting.append((self._root, (), (*target, *rest)))
            if is_whole or entry.kind == tarfile.SYMTYPE:
                self._copy_path_to(path, chosen)
            else:
                waiting += [
                    (entry.children[name], (*path, name), rest[1:]) for name in _list_glob_candidates(entry, rest[0])
                ]
        return chosen

    def list_paths(self) -> Iterator[tuple[bytes, ContextEntry]]:
        """Yield all paths with their entries, each directory before its contents, and names sorted bytewise."""
        waiting = [(b"", self._root)]
        while waiting:
            path, entry = waiting.pop()
            if path:
                yield path, entry
            prefix = path + b"/" if path else b""
            names = sorted(entry.children, key=encode_path, reverse=True)
            waiting += [(prefix + encode_path(name), entry.children[name]) for name in names]

    def _copy_path_to(self, path: tuple[str, ...], other: ContextFiles) -> None:
        """Add `path` with its contents and its parents to `other`."""
        source, target = self._root, other._root
        for name in path[:-1]:
            source = source.children[name]
            empty = ContextEntry(kind=source.kind, mode=source.mode, modified_ns=source.modified_ns)
            target = target.children.setdefault(name, empty)
        target.children[path[-1]] = source.children[path[-1]]

    def _insert_entry(self, parts: tuple[str, ...], entry: ContextEntry) -> None:
        if not 0 < len(parts) <= _MAX_DEPTH:
            raise IrregularArchive("/".join(parts[:3]))
        folder = self._root
        for name in parts[:-1]:
            if name not in folder.children:
                folder.children[name] = ContextEntry(kind=tarfile.DIRTYPE)
            folder = folder.children[name]
            if folder.kind != tarfile.DIRTYPE:
                raise IrregularArchive("/".join(parts))
        if entry.kind == tarfile.DIRTYPE and (earlier := folder.children.get(parts[-1])) is not None:
            entry.children = earlier.children
        folder.children[parts[-1]] = entry


def encode_path(path: str) -> bytes:
    return path.encode(errors="surrogateescape")


def _split_path(path: str) -> tuple[str, ...]:
    return tuple(filter(None, posixpath.normpath(f"/{path}").split("/")))


def _list_glob_candidates(folder: ContextEntry, pattern: str) -> list[str]:
    """Return the names in `folder` that may match the glob `pattern`.

    Go interprets character classes and escapes differently, so a pattern with those matches every name.
    """
    if "[" in pattern or "\\" in pattern:
        return list(folder.children)
    if "*" in pattern or "?" in pattern:
        return [name for name in folder.children if fnmatchcase(name, pattern)]
    return [pattern] if pattern in folder.children else []


def _make_entry(member: tarfile.TarInfo, descriptor: int) -> ContextEntry | None:
    """Convert a tar member to a `ContextEntry`, or return None for a type that only the engine can unpack."""
    kind = tarfile.REGTYPE if member.isreg() else member.type
    if member.issparse() or kind not in (tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.FIFOTYPE):
        return None
    seconds = int(member.mtime) if 0 <= member.mtime < _MAX_MTIME_S else 0
    entry = ContextEntry(kind=kind, mode=member.mode & 0o7777, modified_ns=seconds * 10**9)
    if kind == tarfile.SYMTYPE:
        entry.link, entry.mode = member.linkname, 0o777
    elif kind == tarfile.REGTYPE:
        entry.size, entry.content = member.size, (descriptor, member.offset_data)
        # BuildKit reuses its copy of a file with the same size and time, and archives have only whole seconds.
        # So the nanoseconds, which no layer stores, are a checksum of the content.
        checksum = 0
        for piece in entry.read():
            checksum = zlib.crc32(piece, checksum)
        entry.modified_ns += checksum % 10**9
    return entry
