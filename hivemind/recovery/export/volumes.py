"""Export volume archives, incremental backups and database dumps as recovery points."""

import posixpath
import stat
import tarfile
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import IO, cast

import trio

from hivemind.recovery.export.exportable_point import ExportablePoint, ExportError, FileMetadata, PointSummary, Write
from hivemind.recovery.export.output_files import create_new_directory_atomically, create_new_file_atomically
from hivemind.recovery.export.unlocking import PassphraseCandidates, translate_read_errors
from runtime.stores.location import Location
from runtime.volumes.archives.archive import (
    CHUNK_BYTES,
    PeekableReader,
    open_decompressor,
    read_archive,
    translate_archive_errors,
    verify_archive_checksum,
    walk_archive,
)
from runtime.volumes.archives.tar_reader import get_member_mtime_ns
from runtime.volumes.archives.tar_writer import XATTR_PAX_PREFIX
from runtime.volumes.backups.dump_format import unpack_dump, verify_dump_and_get_size
from runtime.volumes.backups.encrypted_chunks import read_stored
from runtime.volumes.backups.incremental_store import DATA_FOLDER, IncrementalBackupStore
from runtime.volumes.backups.naming_and_retention import parse_backup_name
from runtime.volumes.thread_streams import BlockingChunkReader

DUMP_FILE = "dump"
_PRIVILEGED_ATTRIBUTES = (f"{XATTR_PAX_PREFIX}security.", f"{XATTR_PAX_PREFIX}trusted.")


@asynccontextmanager
async def read_scheduled_backup(
    summary: PointSummary, location: Location, folder: str, passphrase: PassphraseCandidates
) -> AsyncIterator[AsyncIterator[bytes]]:
    """Yield the decrypted chunks of the backup `summary.point` in `folder`.

    An incremental backup is reassembled into a full archive.
    """
    text, store = summary.point, location.open(folder)
    secret = await passphrase.find_matching_variant(store, text) if summary.encrypted else None
    if (name := parse_backup_name(text)) is not None and name.base:
        opened = IncrementalBackupStore(store, location.open(folder, DATA_FOLDER)).stream_as_archive(name, secret)
    else:
        opened = read_stored(store, text, secret)
    async with opened as pieces:
        yield pieces


_Opened = AbstractAsyncContextManager[AsyncIterator[bytes]]


class _SingleStreamPoint(ExportablePoint):
    """A recovery point that is stored as one compressed stream.

    `read` opens the stream. `read_part` opens a stream that contains the given path, and may omit everything else.
    """

    def __init__(
        self, summary: PointSummary, read: Callable[[], _Opened], read_part: Callable[[str], _Opened] | None = None
    ) -> None:
        self.summary, self._open, self._open_part = summary, read, read_part

    async def _read_in_thread[T](self, use: Callable[[IO[bytes]], T], only: str = "") -> T:
        """Call `use` in a worker thread with a file object for the compressed contents."""
        with translate_read_errors(self.summary.point):
            async with self._open_part(only) if only and self._open_part else self._open() as pieces:
                return await trio.to_thread.run_sync(use, cast(IO[bytes], BlockingChunkReader(pieces)))


class DatabaseDumpPoint(_SingleStreamPoint):
    """A recovery point for a database dump, which is a single file: the output of the dump command."""

    async def verify(self) -> None:
        await self._read_in_thread(verify_dump_and_get_size)

    async def list_files(self, show: Callable[[str], object]) -> None:
        await self.verify()
        show(DUMP_FILE)

    async def stream_file(self, path: str, write: Write) -> None:
        if path != DUMP_FILE:
            raise ExportError(f"--file: {self.summary.point} is a dump, which is the one file {DUMP_FILE!r}")
        await self.stream_whole_backup(write)

    async def stream_whole_backup(self, write: Write) -> None:
        def copy(packed: IO[bytes]) -> None:
            for piece in unpack_dump(packed):
                write(piece)

        await self._read_in_thread(copy)

    async def extract(self, destination: Path) -> list[str]:
        with create_new_file_atomically(destination) as write:
            await self.stream_whole_backup(write)
        return []


class FileArchivePoint(_SingleStreamPoint):
    async def verify(self) -> None:
        await self._read_in_thread(verify_archive_checksum)

    async def list_files(self, show: Callable[[str], object]) -> None:
        def walk(packed: IO[bytes]) -> None:
            with translate_archive_errors():
                for _, member in walk_archive(open_decompressor(PeekableReader(packed))):
                    if path := normalize_archive_path(member.name):
                        show(f"{path}/" if member.isdir() else path)

        await self._read_in_thread(walk)

    async def stream_file(self, path: str, write: Write) -> FileMetadata:
        member = await self._read_in_thread(
            partial(_copy_tar_member, path=normalize_archive_path(path), write=write), normalize_archive_path(path)
        )
        if member is not None and member.islnk():
            # A hard link's contents are stored under the file's first name, earlier in the stream, so read it again.
            member = await self._read_in_thread(
                partial(_copy_tar_member, path=normalize_archive_path(member.linkname), write=write)
            )
        if member is None:
            raise ExportError(f"--file: {self.summary.point} has no file {path!r}; --list shows its files")
        if not member.isreg():
            kind = f"a link to {member.linkname!r}" if member.linkname else "a directory or a special file"
            raise ExportError(f"--file: expected a regular file, and {path!r} is {kind}")
        return FileMetadata(member.mode, member.uid, member.gid, get_member_mtime_ns(member))

    async def stream_whole_backup(self, write: Write) -> None:
        def copy(packed: IO[bytes]) -> None:
            with translate_archive_errors():
                for _ in walk_archive(cast(IO[bytes], _TeeReader(open_decompressor(PeekableReader(packed)), write))):
                    pass

        await self._read_in_thread(copy)

    async def extract(self, destination: Path) -> list[str]:
        with create_new_directory_atomically(destination) as directory:
            return await self.unpack(directory)

    async def unpack(self, directory: Path) -> list[str]:
        """Unpack into an empty directory, dropping devices, set-ID bits and privileged attributes.

        Returns a note for the user if anything was dropped.
        """
        disarmed = 0

        def admit(member: tarfile.TarInfo) -> bool:
            nonlocal disarmed
            is_device = member.ischr() or member.isblk()
            mode = member.mode if member.isdir() else member.mode & ~(stat.S_ISUID | stat.S_ISGID)
            headers = {
                key: text for key, text in member.pax_headers.items() if not key.startswith(_PRIVILEGED_ATTRIBUTES)
            }
            disarmed += is_device or (mode, headers) != (member.mode, member.pax_headers)
            member.mode, member.pax_headers = mode, headers
            return not is_device

        await self._read_in_thread(partial(read_archive, directory, admit=admit))
        remark = (
            f"Devices, set-ID bits and privileged attributes were left out (files: {disarmed});"
            " `--to -` writes a tar that has them."
        )
        return [remark] if disarmed else []


def normalize_archive_path(path: str) -> str:
    return posixpath.normpath(f"/{path}").lstrip("/")


def _copy_tar_member(packed: IO[bytes], path: str, write: Write) -> tarfile.TarInfo | None:
    """Return the first archive member at `path`. If it is a regular file, pass its contents to `write`."""
    found = None
    with translate_archive_errors():
        for tar, member in walk_archive(open_decompressor(PeekableReader(packed))):
            if found is None and normalize_archive_path(member.name) == path:
                found, file = member, tar.extractfile(member) if member.isreg() else None
                while file is not None and (piece := file.read(CHUNK_BYTES)):
                    write(piece)
    return found


class _TeeReader:
    """A reader that also passes what is read to `write`."""

    def __init__(self, source: IO[bytes], write: Write) -> None:
        self._source, self._write = source, write

    def read(self, size: int) -> bytes:
        data = self._source.read(size)
        self._write(data)
        return data
