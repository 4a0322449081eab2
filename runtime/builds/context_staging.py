"""Buffers a build's context archives on disk.

The client then does not have to wait for the builder, and the builder can read individual files.
"""

import lzma
import posixpath
import tarfile
import zlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cached_property
from pathlib import PurePosixPath
from typing import BinaryIO

import trio

from runtime.builds.added_dockerfile import is_added_dockerfile
from runtime.container_access import GatewayError
from runtime.engine.docker.build_context_files import ContextFiles, IrregularArchive
from runtime.registry.blob_readers import LocalFileChunks
from runtime.registry.blob_store import BlobStore
from runtime.registry.blob_upload import write_chunks_to_upload
from runtime.registry.digests import BlobError
from runtime.tar_header_limits import SizeLimitedTarInfo

_MAX_TEXT_BYTES = 1 << 20
_UNREADABLE = (tarfile.TarError, EOFError, KeyError, zlib.error, lzma.LZMAError, RecursionError)


class StagedContext(AsyncIterator[bytes]):
    """Iterates over the chunks of a temporary file that holds a build context's archive and its named contexts.

    Call the other methods before reading the first chunk.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._pieces = LocalFileChunks(file, 0)

    async def text(self, name: str) -> str:
        """Return the text file `name` from the context.

        Returns "" if the file is missing, or if the engine might unpack a different file at that path.
        """
        try:
            return await trio.to_thread.run_sync(self._read_text_blocking, name)
        finally:
            self._file.seek(0)

    async def index_archives(self, count: int) -> list[ContextFiles] | None:
        """Index the files of the first `count` archives, or return None if only the engine can unpack one of them.

        Raises OSError.
        """
        try:
            return await trio.to_thread.run_sync(self._index_blocking, count)
        except (*_UNREADABLE, IrregularArchive):
            return None
        finally:
            self._file.seek(0)

    @cached_property
    def _main_archive(self) -> tarfile.TarFile:
        tar = tarfile.open(fileobj=self._file, tarinfo=SizeLimitedTarInfo, encoding="utf-8")  # noqa: SIM115
        tar.getmembers()
        return tar

    def _read_text_blocking(self, name: str) -> str:
        try:
            entry = _find_unambiguous_member(self._main_archive, name)
            file = None if entry is None or entry.size > _MAX_TEXT_BYTES else self._main_archive.extractfile(entry)
            return "" if file is None else file.read(_MAX_TEXT_BYTES).decode(errors="surrogateescape")
        except _UNREADABLE:
            return ""  # The builder will report what is wrong with the archive.

    def _index_blocking(self, count: int) -> list[ContextFiles]:
        archives = [self._main_archive]
        if self._main_archive.fileobj is not self._file:
            raise IrregularArchive("it is compressed")
        while len(archives) < count:
            self._skip_tar_end_padding(archives[-1].offset)
            archives.append(tarfile.TarFile(fileobj=self._file, tarinfo=SizeLimitedTarInfo, encoding="utf-8"))
            archives[-1].getmembers()
        members = ([each for each in tar.getmembers() if not is_added_dockerfile(each)] for tar in archives)
        return [ContextFiles.from_tar_members(each, self._file.fileno()) for each in members]

    def _skip_tar_end_padding(self, offset: int) -> None:
        """Seek to the first header after the empty blocks that end an archive."""
        self._file.seek(offset)
        while self._file.read(tarfile.BLOCKSIZE) == bytes(tarfile.BLOCKSIZE):
            offset += tarfile.BLOCKSIZE
        self._file.seek(offset)

    async def __anext__(self) -> bytes:
        return await anext(self._pieces)


def _find_unambiguous_member(tar: tarfile.TarFile, name: str) -> tarfile.TarInfo | None:
    def normal(path: str) -> str:
        return posixpath.normpath(f"/{path.lstrip('/')}")

    entries = [(normal(each.name), each) for each in tar]
    links = {path for path, each in entries if each.issym()}
    if links and any(str(parent) in links for path, _ in entries for parent in PurePosixPath(path).parents):
        return None
    found = [each for path, each in entries if path == normal(name)]
    return found[0] if len(found) == 1 and not found[0].islnk() else None


@asynccontextmanager
async def staged(blobs: BlobStore, pieces: AsyncIterator[bytes]) -> AsyncIterator[StagedContext]:
    """Write all chunks to a temporary file, and yield it as a `StagedContext`.

    Raises GatewayError if the disk is full, and any error from `pieces`.
    """
    if isinstance(pieces, StagedContext):
        yield pieces
        return
    try:
        upload = await trio.to_thread.run_sync(blobs.begin)
        try:
            await write_chunks_to_upload(upload, pieces)
            with upload.open_for_reading() as file:
                yield StagedContext(file)
        finally:
            await upload.discard()
    except (BlobError, OSError) as error:
        raise GatewayError(f"the build's context cannot be stored: {error}") from error
