"""Stores backups in a directory of this node, with a subdirectory for each schedule."""

import errno
import os
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, contextmanager
from pathlib import Path
from typing import BinaryIO

import trio

from consensus import atomic_files
from runtime.directory_listing import read_entries
from runtime.stores.store import ObjectMissing, ObjectUnreadable, StoredBackup, StoreError, write_bytes

_UNFINISHED = ".unfinished"
_CHUNK_BYTES = 256 * 1024
_UNREADABLE_ERRNOS = frozenset({"EIO", "EBADMSG", "EUCLEAN", "EILSEQ", "ENODATA", "EACCES", "EPERM", "EISDIR"})
"""Errors caused by bad sectors, failed checksums or file permissions. Not every system defines all of them."""


class DirectoryStore:
    """A BackupStore in a directory under `root`.

    `root` must already exist, so that nothing is written while its disk is not mounted.
    """

    def __init__(self, root: str, schedule: str) -> None:
        self._root = Path(root)
        self._folder = self._root / schedule

    def open_folder(self, path: str) -> DirectoryStore:
        """Return the store for a subfolder. This store's own folder must exist."""
        return DirectoryStore(str(self._folder), path)

    async def stored(self) -> list[StoredBackup]:
        with self._translate_store_errors():
            return await trio.to_thread.run_sync(self._list_stored_sync)

    def _list_stored_sync(self) -> list[StoredBackup]:
        self._require_root_exists()
        if not self._folder.is_dir():
            return []
        with os.scandir(self._folder) as entries:
            files = (each for each in entries if each.is_file(follow_symlinks=False))
            found = read_entries(files, os.DirEntry.stat)
            return [
                StoredBackup(file.name, status.st_size) for file, status in found if not file.name.endswith(_UNFINISHED)
            ]

    async def list_nested(self) -> list[StoredBackup]:
        """List the objects in the direct subfolders, named by their relative paths."""

        def list_all() -> list[StoredBackup]:
            return [
                StoredBackup(f"{folder}/{each.name}", each.size_bytes)
                for folder in self._list_folders()
                for each in self.open_folder(folder)._list_stored_sync()
            ]

        with self._translate_store_errors():
            return await trio.to_thread.run_sync(list_all)

    async def list_folders(self) -> list[str]:
        with self._translate_store_errors():
            return await trio.to_thread.run_sync(self._list_folders)

    def _list_folders(self) -> list[str]:
        self._require_root_exists()
        names = os.listdir(self._folder) if self._folder.is_dir() else []
        return [name for name in names if (self._folder / name).is_dir()]

    async def create_folder(self) -> None:
        with self._translate_store_errors():
            await trio.to_thread.run_sync(self._create_folder)

    def _create_folder(self) -> None:
        self._require_root_exists()
        folder = self._root
        for part in self._folder.relative_to(self._root).parts:
            if not (folder := folder / part).is_dir():
                folder.mkdir(mode=0o700, exist_ok=True)
                atomic_files.sync_directory(folder.parent)

    async def clear(self, names: Sequence[str], is_own: Callable[[str], bool]) -> None:
        with self._translate_store_errors():
            await trio.to_thread.run_sync(self._delete_unfinished_files, is_own)

    def _delete_unfinished_files(self, is_own: Callable[[str], bool]) -> None:
        self._create_folder()
        for left_over in self._folder.glob(f".*{_UNFINISHED}"):
            if is_own(left_over.name[1:].removesuffix(_UNFINISHED).partition("~")[0]):
                left_over.unlink(missing_ok=True)

    async def clear_nested_leftovers(self) -> None:
        """Delete the leftovers of interrupted writes in all subfolders, at any depth."""

        def clear_all() -> None:
            for folder, _, names in os.walk(self._folder):
                for name in names:
                    if name.startswith(".") and name.endswith(_UNFINISHED):
                        Path(folder, name).unlink(missing_ok=True)

        with self._translate_store_errors():
            await trio.to_thread.run_sync(clear_all)

    async def put(self, name: str, data: bytes) -> None:
        try:
            await write_bytes(self, name, data)
        except StoreError as error:
            if not isinstance(error.__cause__, FileNotFoundError):
                raise
            # Another node's `clear_nested_leftovers` may have removed the unfinished file.
            await write_bytes(self, name, data)

    async def write(self, name: str, pieces: AsyncIterator[bytes]) -> int:
        # Two nodes may write the same object to a shared directory at the same time.
        unfinished = self._folder / f".{name}~{secrets.token_hex(4)}{_UNFINISHED}"
        with self._translate_store_errors():
            try:
                with await trio.to_thread.run_sync(_create_private_file, unfinished) as out:
                    async for piece in pieces:
                        await trio.to_thread.run_sync(out.write, piece)
                    size = await trio.to_thread.run_sync(_fsync_and_get_size, out)
                unfinished.rename(self._folder / name)
                await trio.to_thread.run_sync(atomic_files.sync_directory, self._folder)
            finally:
                unfinished.unlink(missing_ok=True)
        return size

    async def remove(self, name: str) -> None:
        with self._translate_store_errors():
            await trio.to_thread.run_sync((self._folder / name).unlink)

    async def remove_many(self, names: Sequence[str]) -> None:
        with self._translate_store_errors():
            for name in names:
                await trio.Path(self._folder / name).unlink(missing_ok=True)
            if names and await trio.Path(self._folder).is_dir():
                # A power failure must not bring back a manifest whose data is deleted next.
                await trio.to_thread.run_sync(atomic_files.sync_directory, self._folder)

    @asynccontextmanager
    async def read(self, name: str) -> AsyncIterator[AsyncIterator[bytes]]:
        with self._translate_read_errors():
            file = await trio.to_thread.run_sync((self._folder / name).open, "rb")
        with file:
            async with aclosing(self._read_chunks(file)) as pieces:
                yield pieces

    async def read_range(self, name: str, start: int, size: int) -> bytes:
        """Return `size` bytes from offset `start`, or fewer at the end of the object. Raises ObjectMissing."""

        def read() -> bytes:
            with (self._folder / name).open("rb") as file:
                file.seek(start)
                return file.read(size)

        with self._translate_read_errors():
            return await trio.to_thread.run_sync(read)

    async def _read_chunks(self, file: BinaryIO) -> AsyncGenerator[bytes]:
        with self._translate_read_errors():
            while piece := await trio.to_thread.run_sync(file.read, _CHUNK_BYTES):
                yield piece

    def _require_root_exists(self) -> None:
        if not self._root.is_dir():
            raise StoreError(f"there is no directory {self._root} on the node")

    @contextmanager
    def _translate_read_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            kind = ObjectUnreadable if errno.errorcode.get(error.errno or 0) in _UNREADABLE_ERRNOS else StoreError
            kind = ObjectMissing if isinstance(error, FileNotFoundError) else kind
            raise kind(f"directory {self._folder}: {error.strerror or error}") from error

    @contextmanager
    def _translate_store_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise StoreError(f"directory {self._folder}: {error.strerror or error}") from error


def _create_private_file(path: Path) -> BinaryIO:
    """Create a file that only its owner can read, because it contains the volume's data."""
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb")


def _fsync_and_get_size(out: BinaryIO) -> int:
    out.flush()
    os.fsync(out.fileno())
    return out.tell()
