"""The key file that identifies a backup repository. It holds a random key, encrypted with the passphrase."""

import hashlib
import secrets
import unicodedata
from typing import Annotated

import msgspec
import trio
from msgspec import Meta, Struct
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from runtime.backups.repository.errors import KeyFileMissing, NoRepository, RepositoryDamaged, WrongPassphrase
from runtime.backups.repository.object_names import CLUSTERS
from runtime.stores.location import Location
from runtime.stores.store import ObjectMissing, ObjectUnreadable, StoreError, read_first_bytes, write_bytes
from runtime.volumes.archives import encryption

KEY_FILE = "hivemind-repository.json"
FORMAT = 1
KEY_BYTES = 32
_MAX_BYTES = 64 << 10
_REMEDY = "In a cluster that uses this repository, `hivemind backup passphrase` rewrites it"


class _FormatHeader(Struct, frozen=True):
    format: int


class KeyFile(_FormatHeader, frozen=True):
    """The content of the key file.

    `checksum` distinguishes a damaged file from a wrong passphrase, and lets nodes verify the file without the
    passphrase.
    """

    id: Annotated[str, Meta(pattern=r"^[0-9a-f]{16}$")]
    salt: Annotated[bytes, Meta(min_length=encryption.SALT_BYTES, max_length=encryption.SALT_BYTES)]
    key: bytes
    checksum: str


def derive_repository_id(key: bytes) -> str:
    """Return the public id of the repository with this key."""
    return hashlib.blake2b(key=key, digest_size=8, person=b"hivemind-id").hexdigest()


def _compute_checksum(repository_id: str, salt: bytes, wrapped: bytes) -> str:
    return hashlib.sha256(repository_id.encode() + salt + wrapped).hexdigest()


def normalize_passphrase(passphrase: str) -> bytes:
    """Normalize a passphrase's Unicode form, line endings and surrounding whitespace, and encode it.

    After a disaster, the passphrase is typed again, in another editor and on another system.
    """
    text = unicodedata.normalize("NFC", passphrase.removeprefix("\ufeff").replace("\r\n", "\n").strip())
    if not text:
        raise WrongPassphrase("the passphrase is empty")
    return text.encode()


async def _derive_secret_box(passphrase: str, salt: bytes) -> SecretBox:
    return SecretBox(
        (await trio.to_thread.run_sync(encryption.derive_key, normalize_passphrase(passphrase), salt)).secret
    )


async def wrap_key(key: bytes, passphrase: str) -> KeyFile:
    """Encrypt the repository's key with the passphrase. Raises StoreError."""
    repository_id, salt = derive_repository_id(key), secrets.token_bytes(encryption.SALT_BYTES)
    wrapped = bytes((await _derive_secret_box(passphrase, salt)).encrypt(key))
    return KeyFile(FORMAT, repository_id, salt, wrapped, _compute_checksum(repository_id, salt, wrapped))


async def unwrap_key(location: Location, passphrase: str) -> bytes:
    """Read the key file and decrypt the repository's key.

    Raises WrongPassphrase and the errors of `read_key_file`.
    """
    file = await read_key_file(location)
    try:
        key = (await _derive_secret_box(passphrase, file.salt)).decrypt(file.key)
    except CryptoError:
        raise WrongPassphrase(f"wrong passphrase for the backup repository at {location}") from None
    if len(key) != KEY_BYTES or derive_repository_id(key) != file.id:
        raise _make_damaged_key_error(location, "its key does not match its id")
    return key


async def write_key_file(location: Location, file: KeyFile) -> None:
    """Create or atomically replace the key file, and verify it by reading it back. Raises StoreError."""
    await write_bytes(location.open(), KEY_FILE, msgspec.json.format(msgspec.json.encode(file)) + b"\n")
    if await read_key_file(location) != file:
        raise StoreError(f"{location}/{KEY_FILE} was changed by another writer at the same time")


async def read_key_file(location: Location) -> KeyFile:
    """Read and validate the key file. Raises NoRepository, RepositoryDamaged or StoreError."""
    try:
        data = await read_first_bytes(location.open(), KEY_FILE, _MAX_BYTES)
    except ObjectMissing:
        if await location.open(CLUSTERS).list_folders():
            raise KeyFileMissing(
                f"{location} has backups, but {KEY_FILE} is missing. {_REMEDY}; otherwise, put it back from a copy"
            ) from None
        raise NoRepository(f"there is no backup repository at {location}: {KEY_FILE} is missing") from None
    except ObjectUnreadable as error:
        raise ObjectUnreadable(f"{location}/{KEY_FILE} cannot be read: {error}") from error
    try:
        if (version := msgspec.json.decode(data, type=_FormatHeader).format) != FORMAT:
            raise StoreError(f"the backup repository at {location} has format {version}; upgrade Hivemind to use it")
        file = msgspec.json.decode(data, type=KeyFile)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise _make_damaged_key_error(location, error) from error
    if file.checksum != _compute_checksum(file.id, file.salt, file.key):
        raise _make_damaged_key_error(location, "its checksum is wrong")
    return file


def _make_damaged_key_error(location: Location, reason: object) -> RepositoryDamaged:
    return RepositoryDamaged(f"{location}/{KEY_FILE} is damaged: {reason}. {_REMEDY}")
