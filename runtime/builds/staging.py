"""Keeps the context of a build on disk until a node takes it, so that its client need not wait to send it."""

from __future__ import annotations

import posixpath
import tarfile
import zlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import PurePosixPath
from typing import BinaryIO

import trio

from runtime.container_access import GatewayError
from runtime.registry.blobs import BlobError, Blobs
from runtime.registry.incoming import write_all
from runtime.registry.reading import LocalFile
from runtime.tar_headers import BoundedMember

_LARGEST_TEXT = 1 << 20


class Staged(AsyncIterator[bytes]):
    """The pieces of a context in a temporary file."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._pieces = LocalFile(file, 0)

    async def text(self, name: str) -> str:
        """The text file `name` in the archive; "" if there is none, or if the engine might unpack another one there.

        Call this before the first piece is read.
        """
        try:
            return await trio.to_thread.run_sync(self._text, name)
        finally:
            self._file.seek(0)

    def _text(self, name: str) -> str:
        try:
            with tarfile.open(fileobj=self._file, tarinfo=BoundedMember) as tar:
                entry = _find(tar, name)
                file = None if entry is None or entry.size > _LARGEST_TEXT else tar.extractfile(entry)
                return "" if file is None else file.read().decode(errors="replace")
        except (tarfile.TarError, EOFError, KeyError, zlib.error):
            return ""  # The builder says what is wrong with the archive.

    async def __anext__(self) -> bytes:
        return await anext(self._pieces)


def _find(tar: tarfile.TarFile, name: str) -> tarfile.TarInfo | None:
    def normal(path: str) -> str:
        return posixpath.normpath(f"/{path.lstrip('/')}")

    entries = [(normal(each.name), each) for each in tar]
    links = {path for path, each in entries if each.issym()}
    if links and any(str(parent) in links for path, _ in entries for parent in PurePosixPath(path).parents):
        return None
    found = [each for path, each in entries if path == normal(name)]
    return found[0] if len(found) == 1 and not found[0].islnk() else None


@asynccontextmanager
async def staged(blobs: Blobs, pieces: AsyncIterator[bytes]) -> AsyncIterator[Staged]:
    """All of `pieces`, read from a temporary file. Raises GatewayError if the disk has no room, and their errors."""
    try:
        upload = await trio.to_thread.run_sync(blobs.begin)
        try:
            await write_all(upload, pieces)
            with upload.reader() as file:
                yield Staged(file)
        finally:
            await upload.discard()
    except (BlobError, OSError) as error:
        raise GatewayError(f"the build's context cannot be stored: {error}") from error
