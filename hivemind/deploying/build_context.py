"""Pack a Docker build context as a tar archive, and compute its fingerprint."""

import codecs
import hashlib
import os
import posixpath
import stat
import tarfile
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, nullcontext, suppress
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath
from typing import Any, cast

from msgspec import Struct
lazy import trio

from api.formats import text_files
from api.formats.compose.loader.built_images import GENERATED_MARKER
from api.formats.detection.recipe import choose_dockerignore
from consensus.model.path_patterns import PatternError
from hivemind.deploying.errors import InvalidInput
from runtime.builds.added_dockerfile import add_dockerfile
from runtime.builds.dockerfile_parser import list_context_sources
from runtime.builds.dockerignore import IGNORE_FILE, IgnoreRules
from runtime.directory_listing import read_entries
from runtime.portable_files import WORK_PREFIX, make_relative, to_portable_file_mode

CHUNK_BYTES = 256 * 1024


class BuildContext(Struct, frozen=True, kw_only=True):
    """A Docker build context: a directory, its Dockerfile and its ignore rules.

    Attributes:
        folder: the directory whose files are sent.
        dockerfile: the name of the Dockerfile in the archive.
        added: the Dockerfile's contents, if it must be added to the archive because it is not among the files.
        ignored: the .dockerignore rules.
    """

    folder: Path
    dockerfile: str
    added: bytes | None
    ignored: IgnoreRules

    def read_dockerfile(self) -> str:
        """Return the text of the Dockerfile. Raises OSError."""
        data = (self.folder / self.dockerfile).read_bytes() if self.added is None else self.added
        return data.decode("utf-8-sig", errors="surrogateescape")

    def list_files(self) -> Iterator[tuple[str, Path]]:
        """Yield the archive name and the local path of each file and directory to send. Raises OSError.

        Unreadable paths, such as a database's directory, are skipped if the Dockerfile does not use them, because
        Docker reads only what is used.
        """
        sources = list_context_sources(self.read_dockerfile())
        withheld: set[str] = set()
        """Ignored directories, which are sent only if a file inside them is."""

        def refuse(error: OSError) -> None:
            name = make_relative(Path(error.filename), self.folder)
            is_ignored = self.ignored.ignores(name) and not self.ignored.has_negated_pattern_in(name)
            is_unwanted = is_ignored or not _is_used_by_dockerfile(name, sources)
            is_harmless = isinstance(error, FileNotFoundError) or (isinstance(error, PermissionError) and is_unwanted)
            if name == "." or not is_harmless:
                raise error

        for place, folders, names in os.walk(self.folder, onerror=refuse):
            inside = Path(place).relative_to(self.folder).as_posix()
            prefix = "" if inside == "." else f"{inside}/"
            own = (name for name in folders if not name.startswith(WORK_PREFIX))
            folders[:] = sorted(name for name in own if not self.ignored.can_skip_folder(prefix + name))
            withheld.update(prefix + name for name in folders if self.ignored.ignores(prefix + name))
            for name in sorted([*folders, *names]):
                path, name = Path(place, name), prefix + name
                if self.ignored.ignores(name) or (_is_unreadable(path) and not _is_used_by_dockerfile(name, sources)):
                    continue
                for parent in map(str, reversed(PurePosixPath(name).parents)) if withheld else ():
                    if parent in withheld:
                        withheld.remove(parent)
                        yield parent, self.folder / parent
                yield name, path

    def fingerprint(self) -> str:
        """Return a digest of the files' contents, names and permissions. Timestamps are ignored. Raises OSError."""
        total = hashlib.sha256(self.dockerfile.encode() + b"\0" + (self.added or b""))
        for (name, _), (mode, content) in read_entries(
            self.list_files(), lambda file: _read_file_mode_and_digest(file[1])
        ):
            total.update(f"\0{name}\0{mode:o}\0".encode(errors="surrogateescape") + content)
        return total.hexdigest()

    def write(self, write: Callable[[bytes], None]) -> None:
        """Pass the tar archive to `write` in chunks. Raises OSError, and any error from `write`."""
        sink = cast(Any, _CallbackWriter(write))
        with tarfile.open(fileobj=sink, mode="w|", bufsize=CHUNK_BYTES, format=tarfile.PAX_FORMAT) as tar:
            # Start with a plain directory entry. Builders inspect the first header to distinguish an archive from a
            # Dockerfile, and recognise only the simplest kind.
            top = tarfile.TarInfo("./")
            top.type, top.mode = tarfile.DIRTYPE, 0o755
            tar.addfile(top)
            if self.added is not None:
                add_dockerfile(tar, self.dockerfile, self.added)
            for name, path in self.list_files():
                with suppress(FileNotFoundError):
                    _add_tar_entry(tar, name, path)

    @asynccontextmanager
    async def stream_tar_archive(self) -> AsyncIterator[AsyncIterator[bytes]]:
        """Yield an iterator over the archive's chunks. A worker thread packs the archive while it is being read."""
        send, receive = trio.open_memory_channel[bytes](4)

        def pack() -> None:
            self.write(lambda piece: trio.from_thread.run(send.send, piece))

        async def packed() -> None:
            try:
                await trio.to_thread.run_sync(pack)
            except trio.BrokenResourceError:
                return  # The server has already responded, and its response gives the reason.
            # Close only on success, so that a truncated archive cannot look complete.
            send.close()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(packed)
            async with receive:
                yield receive


def _is_used_by_dockerfile(name: str, sources: Iterable[str]) -> bool:
    """Return whether any of a Dockerfile's `sources` may match the path `name`, or a path above or below it."""
    for source in sources:
        for wanted, part in zip(posixpath.normpath(f"/{source}").strip("/").split("/"), name.split("/"), strict=False):
            if not wanted or "$" in wanted or "**" in wanted:
                return True
            if not fnmatchcase(part, wanted.replace("[^", "[!")):
                break
        else:
            return True
    return False


def _is_unreadable(path: Path) -> bool:
    """Whether permissions prevent reading a file's content, or any entry's metadata."""
    try:
        return stat.S_ISREG(path.lstat().st_mode) and not os.access(path, os.R_OK)
    except OSError as error:
        return isinstance(error, PermissionError)


def _read_file_mode_and_digest(path: Path) -> tuple[int, bytes]:
    """Return a file's mode, and either its content digest or, for a symlink, its target."""
    mode = path.lstat().st_mode
    if stat.S_ISREG(mode):
        try:
            with path.open("rb") as file:
                return mode, hashlib.file_digest(file, "sha256").digest()
        except OSError as error:
            # A failed read names no file. Kernel objects, such as mounted namespaces, look like regular files.
            raise OSError(error.errno, error.strerror, str(path)) from None
    return mode, os.fsencode(path.readlink()) if stat.S_ISLNK(mode) else b""


def _add_tar_entry(tar: tarfile.TarFile, name: str, path: Path) -> None:
    """Add a file, symlink or directory entry, without recursing.

    If FileNotFoundError is raised, nothing was added.
    """
    # Open the file first: `gettarinfo` remembers it as the target of later hard links.
    with path.open("rb") if stat.S_ISREG(path.lstat().st_mode) else nullcontext() as file:
        entry = tar.gettarinfo(path, name, file)
        if entry is None:  # a socket
            return
        # As with Docker, files in the image belong to root, regardless of who builds it.
        entry.uid = entry.gid = 0
        entry.mode, entry.linkname = to_portable_file_mode(entry.mode), entry.linkname.replace(os.sep, "/")
        entry.mtime = int(entry.mtime)
        entry.uname = entry.gname = ""
        tar.addfile(entry, file if entry.isreg() else None)


class _CallbackWriter:
    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write

    def write(self, data: bytes) -> int:
        self._write(bytes(data))
        return len(data)


def find_dockerfile(folder: Path, dockerfile: str | None = None) -> Path:
    """Return the path of the Dockerfile, which may not exist. Docker also accepts the usual name in lower case."""
    path = folder / (dockerfile or "Dockerfile")
    if path.name == "Dockerfile" and not os.path.lexists(path) and os.path.lexists(path.with_name("dockerfile")):
        return path.with_name("dockerfile")
    return path


def read_build_context(folder: Path, dockerfile: str | None = None, *, inline: str | None = None) -> BuildContext:
    """Return the build context in `folder`.

    As in compose files, `dockerfile` is relative to it. Raises InvalidInput.
    """
    if not folder.is_dir():
        raise InvalidInput(f"{folder}: expected the directory with the files of the image")
    if inline is not None:
        ignored = _read_ignore_rules(
            folder / IGNORE_FILE, more=choose_dockerignore(inline) if inline.startswith(GENERATED_MARKER) else ""
        )
        return BuildContext(folder=folder, dockerfile="Dockerfile.inline", added=inline.encode(), ignored=ignored)
    path = find_dockerfile(folder, dockerfile)
    if not path.is_file():
        raise InvalidInput(f"{path}: there is no such Dockerfile")
    ignored = _read_ignore_rules(path.with_name(f"{path.name}{IGNORE_FILE}"), folder / IGNORE_FILE)
    # Resolve symlinks, because their targets may not be in the archive.
    name, data = make_relative(path.resolve(), folder.resolve()), path.read_bytes()
    is_outside = name.startswith("../") or os.path.isabs(name)
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        # Builders read UTF-8 only.
        name, data = f"{path.name}.utf8", text_files.decode_file(data).encode()
    elif not is_outside and not ignored.ignores(name):
        return BuildContext(folder=folder, dockerfile=name, added=None, ignored=ignored)
    elif "/" in name:
        name = f"{path.name}.outside"
    return BuildContext(folder=folder, dockerfile=name, added=data, ignored=ignored)


def _read_ignore_rules(*paths: Path, more: str = "") -> IgnoreRules:
    """Parse the first of the ignore files `paths` that exists. Raises InvalidInput."""
    for path in filter(Path.is_file, paths):
        try:
            return IgnoreRules(path.read_bytes(), separator=os.sep, more=more)
        except PatternError as error:
            raise InvalidInput(f"{path}: {error}") from None
    return IgnoreRules(more=more)
