"""Encrypts backups as they are streamed to a store, and decrypts them as they are read back."""

import secrets
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import IO, cast

import trio

from runtime.stores.store import BackupStore, StoreError
from runtime.volumes.archives import encryption
from runtime.volumes.results import ArchiveRefused, BackupStoreFailed
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread

Secret = bytes | encryption.Key | None
"""A passphrase or a key derived from one; None for unencrypted backups."""


class BackupKeyProvider:
    """Provides the encryption keys for new backups.

    Each passphrase keeps one random salt while the daemon runs, so its key is derived only once. Namespaces never share
    salts: otherwise a fast backup would reveal to a user that someone else has the same passphrase.
    """

    def __init__(self) -> None:
        self._salts: dict[tuple[str, bytes], bytes] = {}

    async def get_encryption_key(self, namespace: str, passphrase: bytes | None) -> encryption.Key | None:
        """Return the key for a namespace's passphrase, or None if there is no passphrase. Raises StoreError."""
        if passphrase is None:
            return None
        salt = self._salts.setdefault((namespace, passphrase), secrets.token_bytes(encryption.SALT_BYTES))
        return await trio.to_thread.run_sync(encryption.derive_key, passphrase, salt)


async def write_stored(store: BackupStore, name: str, pieces: AsyncIterator[bytes], key: encryption.Key | None) -> int:
    """Store the chunks from `pieces`, encrypted if `key` is given, and return the stored size in bytes.

    Raises StoreError, or any error from the iterator.
    """
    if key is not None:
        pieces = _EncryptedChunks(pieces, encryption.StreamEncryptor(key))
    return await store.write(name, pieces)


@asynccontextmanager
async def read_stored(store: BackupStore, name: str, secret: Secret) -> AsyncIterator[AsyncIterator[bytes]]:
    """Stream a stored backup, decrypting it if `secret` is given.

    Opening the object raises StoreError. Later failures raise BackupStoreFailed or ArchiveRefused.
    """
    async with store.read(name) as stored:
        if secret is None:
            yield _StoredChunks(stored)
        else:
            async with _decrypt(_StoredChunks(stored), secret) as plain:
                yield plain


async def derive_key_of_backup(store: BackupStore, name: str, passphrase: bytes) -> encryption.Key:
    """Derive the key of an encrypted backup, which also decrypts all objects with the same salt.

    Raises the same errors as `read_stored`.
    """

    def find(source: IO[bytes]) -> encryption.Key:
        if encryption.read_exactly(source, len(encryption.MAGIC)) != encryption.MAGIC:
            raise ArchiveRefused("not an encrypted archive")
        try:
            return encryption.find_decryption_key(source, passphrase)
        except encryption.SealBroken as error:
            raise ArchiveRefused(str(error)) from error

    async with read_stored(store, name, None) as pieces:
        return await trio.to_thread.run_sync(find, cast(IO[bytes], BlockingChunkReader(pieces)))


class _StoredChunks(AsyncIterator[bytes]):
    """Iterates over a stored backup's chunks, translating StoreError into BackupStoreFailed."""

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces

    async def __anext__(self) -> bytes:
        try:
            return await anext(self._pieces)
        except StoreError as error:
            raise BackupStoreFailed(str(error)) from error


class _EncryptedChunks(AsyncIterator[bytes]):
    """Iterates over an archive's chunks, encrypting them."""

    def __init__(self, pieces: AsyncIterator[bytes], sealer: encryption.StreamEncryptor) -> None:
        self._pieces = pieces
        self._sealer: encryption.StreamEncryptor | None = sealer

    async def __anext__(self) -> bytes:
        if self._sealer is None:
            raise StopAsyncIteration
        try:
            piece = await self._pieces.__anext__()
        except StopAsyncIteration:
            sealer, self._sealer = self._sealer, None
            return sealer.finish()
        return await trio.to_thread.run_sync(self._sealer.encrypt, piece)


@asynccontextmanager
async def _decrypt(
    pieces: AsyncIterator[bytes], passphrase: bytes | encryption.Key
) -> AsyncIterator[AsyncIterator[bytes]]:
    """Decrypt the chunks of an encrypted archive. Raises ArchiveRefused."""
    source = cast(IO[bytes], BlockingChunkReader(pieces))

    def check_magic() -> None:
        if source.read(len(encryption.MAGIC)) != encryption.MAGIC:
            raise ArchiveRefused("not an encrypted archive")

    await trio.to_thread.run_sync(check_magic)
    plain = encryption.decrypt_chunks(source, passphrase)

    async def each() -> AsyncGenerator[bytes]:
        try:
            async with aclosing(iterate_in_thread(plain)) as opened:
                async for piece in opened:
                    yield piece
        except encryption.SealBroken as error:
            raise ArchiveRefused(str(error)) from error
        except encryption.KeyUnavailable as error:
            raise BackupStoreFailed(str(error)) from error

    async with aclosing(each()) as opened:
        yield opened
