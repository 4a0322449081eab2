"""Opens the per-stack restic repositories inside a backup repository, and manages their key files.

There is one restic repository for each stack and cluster incarnation. The key files let restic itself open them with
the backup passphrase.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec import Struct

from runtime.backups.repository import key_file
from runtime.backups.repository.encrypted_store import EncryptedStore, validate_object_name
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.object_names import CLUSTERS
from runtime.backups.repository.restic.crypto import PassphraseHash, compute_content_id, derive_passphrase_hash
from runtime.backups.repository.restic.store import KEYS, ResticStore, run_each_concurrently
from runtime.stores.location import Location
from runtime.stores.store import StoreError

_RESTIC, _PASSKEY = "restic", "passkey"


class _StoredPassphraseHash(Struct, frozen=True):
    """The stored hash of the passphrase, with the `checksum` of the repository's key file that it belongs to.

    The checksum detects a stale hash, because version 0.6.0 updates only the key file when the passphrase changes.
    """

    checksum: str
    passkey: PassphraseHash


async def hash_passphrase(passphrase: str) -> PassphraseHash:
    """Derive the scrypt hash of a passphrase for restic's key files. Raises StoreError."""
    return await trio.to_thread.run_sync(derive_passphrase_hash, key_file.normalize_passphrase(passphrase))


class ResticStores:
    """Opens the restic repositories of all stacks. All methods raise StoreError.

    `check` raises StoreError unless an incarnation's folder may be written to, or for "" the shared objects. `cache` is
    a local directory for cached indexes and trees.
    """

    def __init__(
        self, location: Location, key: bytes, check: Callable[[str], Awaitable[None]], cache: Path | None
    ) -> None:
        self._location, self._key, self._check, self._cache = location, key, check, cache

    def open(self, incarnation: str, stack: str, *, is_writable: bool, is_cached: bool = False) -> ResticStore:
        path = "/".join(map(validate_object_name, (CLUSTERS, incarnation, _RESTIC, stack)))
        cache = self._cache / stack if self._cache is not None and is_cached else None
        check = partial(self._check, incarnation) if is_writable else None
        return ResticStore(self._location, self._key, path, check, cache)

    async def list_stacks(self, incarnation: str) -> list[str]:
        return await EncryptedStore(self._location, self._key, [CLUSTERS, incarnation, _RESTIC]).list_folders()

    def _open_passphrase_hash_folder(self) -> EncryptedStore:
        return EncryptedStore(self._location, self._key, [_RESTIC], partial(self._check, ""))

    async def read_passphrase_hash(self) -> PassphraseHash | None:
        """Return the stored passphrase hash, or None.

        It is None if no user has entered the current passphrase since the upgrade to a version that stores the hash.
        """
        try:
            stored = msgspec.json.decode(
                await self._open_passphrase_hash_folder().get(_PASSKEY), type=_StoredPassphraseHash
            )
        except RepositoryDamaged, msgspec.DecodeError:
            return None
        return stored.passkey if stored.checksum == (await key_file.read_key_file(self._location)).checksum else None

    async def refuse_additional_restic_passwords(self, incarnation: str, stack: str) -> None:
        """Raise StoreError if another password may open a stack's restic repository, as after `restic key add`.

        Such a password gives access to the volumes, but only the repository's passphrase may give access to secrets.
        """
        store = self.open(incarnation, stack, is_writable=False)
        if others := await store.list_foreign_key_files(await self.read_passphrase_hash()):
            raise StoreError(
                f"restic key {min(others)[:8]} may open {store} with another password, so no secrets are stored there."
                " `hivemind backup passphrase` removes such keys"
            )

    async def require_key_file(self, incarnation: str, stack: str) -> None:
        """Raise RepositoryDamaged if a stack's restic repository has no key file, although it was given one."""
        store = self.open(incarnation, stack, is_writable=False)
        if not await store.list_sizes(KEYS) and (passkey := await self.read_passphrase_hash()) is not None:
            name = compute_content_id(store.key.encode_key_file(passkey))
            raise RepositoryDamaged(
                f"Hivemind can read all files, but {store.describe_location(KEYS, name)} is missing"
            )

    async def rewrite_key_files(self, passkey: PassphraseHash) -> None:
        """Rewrite the key files of all restic repositories, so that only the repository's passphrase opens them."""
        checksum = (await key_file.read_key_file(self._location)).checksum
        await self._open_passphrase_hash_folder().put(
            _PASSKEY, msgspec.json.encode(_StoredPassphraseHash(checksum, passkey))
        )
        for incarnation in await EncryptedStore(self._location, self._key, [CLUSTERS]).list_folders():
            stores = [self.open(incarnation, each, is_writable=True) for each in await self.list_stacks(incarnation)]
            await run_each_concurrently(lambda store: store.replace_key_files(passkey), stores)
