"""The files that a build needs, as a tar archive and as a fingerprint."""

from __future__ import annotations

import codecs
import hashlib
import io
import os
import stat
import tarfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, cast

from msgspec import Struct

from api.formats import text_files
from consensus.model.path_patterns import PathPatterns
from hivemind.deploying.errors import InvalidInput
from runtime.folders import read_entries
from runtime.portable_files import make_relative, translate_mode

PIECE_BYTES = 256 * 1024
_IGNORE_FILE = ".dockerignore"


class Context(Struct, frozen=True, kw_only=True):
    """The context of a build.

    Attributes:
        folder: the directory whose files are sent.
        dockerfile: the name of the Dockerfile in the archive.
        added: the Dockerfile's contents, if it is not a file in `folder`.
        ignored: what stays out.
    """

    folder: Path
    dockerfile: str
    added: bytes | None
    ignored: PathPatterns

    def read_dockerfile(self) -> str:
        """Return the text of the Dockerfile. Raises OSError."""
        data = (self.folder / self.dockerfile).read_bytes() if self.added is None else self.added
        return data.decode("utf-8-sig", errors="surrogateescape")

    def list_files(self) -> Iterator[tuple[str, Path]]:
        """Yield the files and directories to send, by their names in the archive. Raises OSError."""

        def refuse(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError) or Path(error.filename) == self.folder:
                raise error

        for place, folders, names in os.walk(self.folder, onerror=refuse):
            inside = Path(place).relative_to(self.folder).as_posix()
            prefix = "" if inside == "." else f"{inside}/"
            folders[:] = sorted(name for name in folders if not self.ignored.match_all_in(prefix + name))
            for name in sorted([*folders, *names]):
                if prefix + name == self.dockerfile or not self.ignored.match(prefix + name):
                    yield prefix + name, Path(place, name)

    def fingerprint(self) -> str:
        """Return a digest that changes with the contents, names and permissions of the files, but not with their
        times. Raises OSError."""
        total = hashlib.sha256(self.dockerfile.encode() + b"\0" + (self.added or b""))
        for (name, _), (mode, content) in read_entries(self.list_files(), lambda file: _digest_file(file[1])):
            total.update(f"\0{name}\0{mode:o}\0".encode(errors="surrogateescape") + content)
        return total.hexdigest()

    def write(self, write: Callable[[bytes], None]) -> None:
        """Pass the archive to `write` in pieces. Raises OSError, and the errors of `write`."""
        sink = cast(Any, _Sink(write))
        with tarfile.open(fileobj=sink, mode="w|", bufsize=PIECE_BYTES, format=tarfile.PAX_FORMAT) as tar:
            # Builders look at the first header to tell an archive from a Dockerfile, and know only the simplest kind.
            top = tarfile.TarInfo("./")
            top.type, top.mode = tarfile.DIRTYPE, 0o755
            tar.addfile(top)
            if self.added is not None:
                entry = tarfile.TarInfo(self.dockerfile)
                entry.size = len(self.added)
                tar.addfile(entry, io.BytesIO(self.added))
            for name, path in self.list_files():
                with suppress(FileNotFoundError):
                    _add_file(tar, name, path)

    @asynccontextmanager
    async def open_archive(self) -> AsyncIterator[AsyncIterator[bytes]]:
        """Open the archive, which is packed in a thread while it is read."""
        # Imported here, so that other commands do not wait for it.
        import trio

        send, receive = trio.open_memory_channel[bytes](4)

        def pack() -> None:
            self.write(lambda piece: trio.from_thread.run(send.send, piece))

        async def packed() -> None:
            try:
                await trio.to_thread.run_sync(pack)
            except trio.BrokenResourceError:
                return  # The server has answered already, and its answer says why.
            # Only now: a truncated archive must not look like a whole one.
            send.close()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(packed)
            async with receive:
                yield receive


def _digest_file(path: Path) -> tuple[int, bytes]:
    """Return the mode of a file, and the digest of its content or the target of its link."""
    mode = path.lstat().st_mode
    if stat.S_ISREG(mode):
        with path.open("rb") as file:
            return mode, hashlib.file_digest(file, "sha256").digest()
    return mode, os.fsencode(path.readlink()) if stat.S_ISLNK(mode) else b""


def _add_file(tar: tarfile.TarFile, name: str, path: Path) -> None:
    """Add a file, a link or a directory without its contents. After FileNotFoundError, nothing was added."""
    # Open the file first: `gettarinfo` remembers it as the target of later hard links.
    with path.open("rb") if stat.S_ISREG(path.lstat().st_mode) else nullcontext() as file:
        entry = tar.gettarinfo(path, name, file)
        if entry is None:  # a socket
            return
        # As Docker does: whoever builds, the files in the image belong to root.
        entry.uid = entry.gid = 0
        entry.mode, entry.linkname = translate_mode(entry.mode), entry.linkname.replace(os.sep, "/")
        entry.mtime = int(entry.mtime)
        entry.uname = entry.gname = ""
        tar.addfile(entry, file if entry.isreg() else None)


class _Sink:
    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write

    def write(self, data: bytes) -> int:
        self._write(bytes(data))
        return len(data)


def read_context(folder: Path, dockerfile: str | None = None, *, inline: str | None = None) -> Context:
    """Return the context in `folder`. `dockerfile` is relative to it, as in compose files. Raises InvalidInput."""
    if not folder.is_dir():
        raise InvalidInput(f"{folder}: expected the directory with the files of the image")
    added, ignore_files = None, [folder / _IGNORE_FILE]
    if inline is not None:
        name, added = "Dockerfile.inline", inline.encode()
    else:
        path = folder / (dockerfile or "Dockerfile")
        if not path.is_file():
            raise InvalidInput(f"{path}: there is no such Dockerfile")
        ignore_files.insert(0, path.with_name(f"{path.name}{_IGNORE_FILE}"))
        name, data = make_relative(path, folder), path.read_bytes()
        if name.startswith("../") or os.path.isabs(name):
            name, added = f"{path.name}.outside", data
        elif data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            # Builders read UTF-8 only.
            name, added = f"{name}.utf8", text_files.decode_file(data).encode()
    found = next((path for path in ignore_files if path.is_file()), None)
    try:
        lines = [] if found is None else text_files.decode_file(found.read_bytes()).splitlines()
        ignored = PathPatterns(lines)
    except ValueError as error:
        raise InvalidInput(f"{found}: {error}") from None
    return Context(folder=folder, dockerfile=name, added=added, ignored=ignored)
