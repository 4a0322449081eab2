"""Stores and reads the incremental backups of one schedule. `increment_format` defines their contents.

A backup consists of an index, which has the backup's name and is stored last, and a data object in the folder `data`. A
chain starts with a full backup, and ends before restoring it would cost more than restoring two full backups.

An empty size marker beside each data object names its size, so that a listing reveals a truncated object. A marker has
the form of a data object's name, so all versions delete it with that object. Versions up to 0.8.0 wrote none.
"""

import secrets
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial
from typing import IO, cast

import structlog
import trio

from runtime.stores.store import BackupStore, StoreError, write_bytes
from runtime.volumes.archives import encryption
from runtime.volumes.archives.archive import CHUNK_BYTES, ArchiveError
from runtime.volumes.backups.encrypted_chunks import derive_key_of_backup, read_stored, write_stored
from runtime.volumes.backups.increment_format import (
    BackupIndexReader,
    IncrementalBackupWriter,
    rebuild_archive,
    verify_index_and_list_sources,
)
from runtime.volumes.backups.naming_and_retention import (
    BackupName,
    list_unused_data_objects,
    make_data_object_name,
    parse_data_object_name,
)
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.results import ArchiveRefused, BackupStoreFailed, Compression
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread

log = structlog.get_logger()

DATA_FOLDER = "data"
_SIZE_MARK = "-size-"
MAX_CHAIN_LENGTH = 30
"""Maximum backups per chain. A restore reads the data of all of them concurrently."""
FindKey = Callable[[], Awaitable[encryption.Key | None]]
"""A function that returns the encryption key for a new chain."""


class IncrementalBackup:
    """An incremental backup in progress.

    Attributes:
        base: the number of the full backup that this one builds on; 0 if this is a full backup.
        warning: why the backup could not build on the previous backup, if the store is at fault.
    """

    def __init__(self, indexes: BackupStore, data: BackupStore, index: IO[bytes], previous: IO[bytes]) -> None:
        self.base = 0
        self.warning = ""
        self._indexes, self._data = indexes, data
        self._index, self._previous = index, previous
        self._sources: Sequence[str] = ()
        self._key: encryption.Key | None = None
        self._token = secrets.token_hex(4)
        self._began_s = time.time()

    async def choose_base_backup(
        self, previous: BackupName | None, passphrase: bytes | None, find_key: FindKey
    ) -> None:
        """Build on `previous` if it is readable and complete and its chain may grow; otherwise start a new chain."""
        if previous is not None and previous.base and previous.sealed == (passphrase is not None):
            try:
                await self._try_extend_chain(previous, passphrase)
            except encryption.KeyUnavailable:
                raise
            except (StoreError, BackupStoreFailed) as error:
                self.warning = f"it is a full backup, because {previous.text} cannot be read: {error}"
            except (ArchiveError, ArchiveRefused) as error:
                # This happens, for example, after the passphrase has changed.
                log.info("backup_begins_chain", previous=previous.text, reason=str(error))
        if not self.base:
            self._key = await find_key()

    async def _try_extend_chain(self, previous: BackupName, passphrase: bytes | None) -> None:
        # All backups in a chain share one salt, because deriving a key takes a second.
        key = None if passphrase is None else await derive_key_of_backup(self._indexes, previous.text, passphrase)
        async with read_stored(self._indexes, previous.text, key) as pieces:
            async for piece in pieces:
                await trio.to_thread.run_sync(self._previous.write, piece)
        self._previous.seek(0)
        sources = await trio.to_thread.run_sync(verify_index_and_list_sources, self._previous)
        sizes = await _list_sizes(self._data)
        if missing := [name for name in sources if name not in sizes]:
            raise StoreError(f"its data {DATA_FOLDER}/{missing[0]} is missing")
        for name, _, written in (marker.rpartition(_SIZE_MARK) for marker in sizes):
            if name in sources and written != str(sizes[name]):
                raise StoreError(f"its data {DATA_FOLDER}/{name} has {sizes[name]} bytes instead of {written}")
        first_bytes, *later_bytes = (sizes[name] for name in sources)
        if len(sources) < MAX_CHAIN_LENGTH and sum(later_bytes) < first_bytes:
            self.base, self._sources, self._key = previous.base, sources, key

    def make_writer(
        self, name: str, compression: Compression, root: str, write: Callable[[bytes], object]
    ) -> IncrementalBackupWriter:
        """Return the writer for the backup `name`. Call this in the worker thread that uses the writer."""
        self._previous.seek(0)
        return IncrementalBackupWriter(
            root,
            write,
            index=self._index,
            compression=compression,
            previous=BackupIndexReader(self._previous) if self.base else None,
            name=make_data_object_name(name, self._token),
            began_s=self._began_s,
            checkpoint=trio.from_thread.check_cancelled,
        )

    async def clear(self, is_own: Callable[[str], bool]) -> None:
        """Clean up interrupted writes in the data folder; see `BackupStore.clear`. `is_own` receives backup names."""
        await self._data.clear(
            [], lambda text: (name := parse_data_object_name(text)) is not None and is_own(name.text)
        )

    async def store(self, name: str, data: AsyncIterator[bytes]) -> int:
        """Store the writer's data, and then its index. Returns the size of both in bytes. Raises StoreError."""
        data_name = make_data_object_name(name, self._token)
        size_bytes = await write_stored(self._data, data_name, data, self._key)
        await write_bytes(self._data, f"{data_name}{_SIZE_MARK}{size_bytes}", b"")
        if self._sources and (missing := set(self._sources) - (await _list_sizes(self._data)).keys()):
            raise StoreError(f"{DATA_FOLDER}/{min(missing)}, on which the backup builds, was deleted meanwhile")
        self._index.seek(0)
        async with aclosing(iterate_in_thread(iter(partial(self._index.read, CHUNK_BYTES), b""))) as pieces:
            return size_bytes + await write_stored(self._indexes, name, pieces, self._key)


class IncrementalBackupStore:
    """The incremental backups in a schedule's store and its `data` folder. All methods raise StoreError."""

    def __init__(self, indexes: BackupStore, data: BackupStore) -> None:
        self._indexes, self._data = indexes, data

    @asynccontextmanager
    async def start_backup(
        self, volume: str, previous: BackupName | None, passphrase: bytes | None, find_key: FindKey
    ) -> AsyncIterator[IncrementalBackup]:
        """Start a new backup, which builds on `previous` if possible. May also raise VolumeError."""
        with (
            translate_disk_errors(volume),
            tempfile.TemporaryFile() as index,
            tempfile.TemporaryFile() as previous_index,
        ):
            increment = IncrementalBackup(self._indexes, self._data, index, previous_index)
            await increment.choose_base_backup(previous, passphrase, find_key)
            yield increment

    async def list_data_object_sizes(self) -> Mapping[str, int]:
        """Return the sizes of the objects in the folder `data`, by their names."""
        return await _list_sizes(self._data)

    async def remove_unused_data_objects(self, kept: Iterable[BackupName], newest: BackupName) -> None:
        """Delete the data objects that none of the backups in `kept` can need."""
        for name in list_unused_data_objects(await _list_sizes(self._data), kept, newest):
            await self._data.remove(name)

    @asynccontextmanager
    async def stream_as_archive(
        self, name: BackupName, passphrase: bytes | None
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream the backup as a compressed tar. May also raise BackupStoreFailed or ArchiveRefused."""
        key = None if passphrase is None else await derive_key_of_backup(self._indexes, name.text, passphrase)
        async with AsyncExitStack() as stack:

            async def open_reader(store: BackupStore, text: str) -> IO[bytes]:
                return cast(
                    IO[bytes], BlockingChunkReader(await stack.enter_async_context(read_stored(store, text, key)))
                )

            try:
                index = await trio.to_thread.run_sync(BackupIndexReader, await open_reader(self._indexes, name.text))
            except ArchiveError as error:
                raise ArchiveRefused(str(error)) from error
            sizes = await _list_sizes(self._data)
            # The names come from the store and are untrusted, so they must refer only to this chain's data.
            for text in index.sources:
                if text not in sizes or (source := parse_data_object_name(text)) is None or source.chain != name.chain:
                    raise ArchiveRefused(f"its data {DATA_FOLDER}/{text} is missing")
            data = [await open_reader(self._data, text) for text in index.sources]
            yield await stack.enter_async_context(
                aclosing(_stream_rebuilt_archive(rebuild_archive(index, data, name.compression)))
            )


async def _stream_rebuilt_archive(pieces: Iterator[bytes]) -> AsyncGenerator[bytes]:
    try:
        async with aclosing(iterate_in_thread(pieces)) as rebuilt:
            async for piece in rebuilt:
                yield piece
    except ArchiveError as error:
        raise ArchiveRefused(str(error)) from error


async def _list_sizes(store: BackupStore) -> dict[str, int]:
    return {each.name: each.size_bytes for each in await store.stored()}
