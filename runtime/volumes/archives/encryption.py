"""Streaming encryption and decryption of archives with a passphrase.

A sealed (encrypted) archive consists of `MAGIC`, the argon2id salt, the header of libsodium's secretstream
(XChaCha20-Poly1305), and the encrypted chunks. Each chunk is preceded by its length as 4 big-endian bytes. The last
chunk is tagged as final, so truncated archives are rejected.
"""

import codecs
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from msgspec import Struct
from nacl import pwhash, utils
from nacl.bindings import crypto_secretstream as stream
from nacl.exceptions import CryptoError

from runtime.stores.store import StoreError
from runtime.volumes.archives import key_derivation

MAGIC = b"hivemind-sealed-1\n"
CHUNK_BYTES = 256 * 1024
OPERATIONS, MEMORY_BYTES = pwhash.argon2id.OPSLIMIT_MODERATE, pwhash.argon2id.MEMLIMIT_MODERATE
"""The parameters of argon2id. They are part of the format."""
_LENGTH_BYTES = 4
_MAX_SEALED_CHUNK_BYTES = CHUNK_BYTES + stream.crypto_secretstream_xchacha20poly1305_ABYTES
SALT_BYTES = pwhash.argon2id.SALTBYTES
_HEADER_BYTES = stream.crypto_secretstream_xchacha20poly1305_HEADERBYTES
_FINAL = stream.crypto_secretstream_xchacha20poly1305_TAG_FINAL
_State = stream.crypto_secretstream_xchacha20poly1305_state
_TRUNCATED_MESSAGE = "the archive is truncated: its end is missing"


class SealBroken(Exception):
    """The passphrase is wrong, or the sealed archive is damaged or truncated."""


class KeyUnavailable(StoreError):
    """The key cannot be derived at the moment. Like other store errors, this does not mean that the backup is bad."""


class Key(Struct, frozen=True):
    """An encryption key derived from a passphrase, with its salt.

    Many archives may share a key: each has a random 192-bit header, from which its subkey and nonces are derived.
    """

    salt: bytes
    secret: bytes


def derive_key(passphrase: bytes, salt: bytes) -> Key:
    """Derive a key from a passphrase and a salt. Raises KeyUnavailable.

    Blocks for about a second, unless this process has derived the same key before.
    """
    try:
        return Key(salt, key_derivation.derive_cached_key(passphrase, salt, OPERATIONS, MEMORY_BYTES))
    except key_derivation.DerivationFailed as error:
        raise KeyUnavailable(str(error)) from error


class StreamEncryptor:
    """Encrypts a stream of bytes. With a passphrase, the constructor derives a key."""

    def __init__(self, passphrase: bytes | Key) -> None:
        self._waiting = bytearray()
        self._state = stream.crypto_secretstream_xchacha20poly1305_state()
        key = passphrase if isinstance(passphrase, Key) else derive_key(passphrase, utils.random(SALT_BYTES))
        header = stream.crypto_secretstream_xchacha20poly1305_init_push(self._state, key.secret)
        self._out = bytearray(MAGIC + key.salt + header)

    def encrypt(self, data: bytes) -> bytes:
        """Add plaintext, and return any ciphertext that is ready."""
        self._waiting += data
        while len(self._waiting) > CHUNK_BYTES:
            self._encrypt_chunk(
                bytes(self._waiting[:CHUNK_BYTES]), stream.crypto_secretstream_xchacha20poly1305_TAG_MESSAGE
            )
            del self._waiting[:CHUNK_BYTES]
        return self._take_output()

    def finish(self) -> bytes:
        """Return the remaining ciphertext, including the final chunk."""
        self._encrypt_chunk(bytes(self._waiting), _FINAL)
        return self._take_output()

    def _encrypt_chunk(self, piece: bytes, tag: int) -> None:
        sealed = stream.crypto_secretstream_xchacha20poly1305_push(self._state, piece, tag=tag)
        self._out += len(sealed).to_bytes(_LENGTH_BYTES, "big") + sealed

    def _take_output(self) -> bytes:
        out, self._out = bytes(self._out), bytearray()
        return out


def decrypt_chunks(sealed: IO[bytes], passphrase: bytes | Key) -> Iterator[bytes]:
    """Decrypt a sealed archive whose MAGIC has already been read, and yield the plaintext in chunks.

    Raises SealBroken, or KeyUnavailable if a key must be derived from a passphrase and cannot be.
    """
    with _translate_errors():
        _, state, (piece, tag) = _decrypt_first_chunk(sealed, passphrase)
        while True:
            if piece:
                yield piece
            if (chunk := _read_chunk(sealed)) is None:
                break
            piece, tag = stream.crypto_secretstream_xchacha20poly1305_pull(state, chunk)
    if tag != _FINAL:
        raise SealBroken(_TRUNCATED_MESSAGE)


def find_decryption_key(sealed: IO[bytes], passphrase: bytes) -> Key:
    """Return the key that decrypts the start of an encrypted archive whose MAGIC has already been read.

    Raises SealBroken, or KeyUnavailable if a key must be derived from a passphrase and cannot be.
    """
    with _translate_errors():
        return _decrypt_first_chunk(sealed, passphrase)[0]


def _decrypt_first_chunk(sealed: IO[bytes], passphrase: bytes | Key) -> tuple[Key, _State, tuple[bytes, int]]:
    """Decrypt the first chunk. Return the key, the stream state, and the chunk with its tag."""
    salt, header = read_exactly(sealed, SALT_BYTES), read_exactly(sealed, _HEADER_BYTES)
    if len(header) < _HEADER_BYTES:
        raise SealBroken("the archive is truncated: its header is incomplete")
    if (chunk := _read_chunk(sealed)) is None:
        raise SealBroken(_TRUNCATED_MESSAGE)

    def pull(key: Key) -> tuple[Key, _State, tuple[bytes, int]]:
        state = _State()
        stream.crypto_secretstream_xchacha20poly1305_init_pull(state, header, key.secret)
        return key, state, stream.crypto_secretstream_xchacha20poly1305_pull(state, chunk)

    if isinstance(passphrase, Key):
        return pull(passphrase)
    try:
        return pull(derive_key(passphrase, salt))
    except CryptoError:
        # Releases up to 0.6.0 kept the byte-order mark of a passphrase file.
        return pull(derive_key(codecs.BOM_UTF8 + passphrase, salt))


def _read_chunk(sealed: IO[bytes]) -> bytes | None:
    """Return the next encrypted chunk, or None at the end."""
    if not (length := read_exactly(sealed, _LENGTH_BYTES)):
        return None
    if (size := int.from_bytes(length, "big")) > _MAX_SEALED_CHUNK_BYTES:
        raise CryptoError(f"a chunk of {size} bytes")
    return read_exactly(sealed, size)


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except (CryptoError, ValueError, TypeError) as error:
        raise SealBroken("the passphrase is wrong, or the archive is damaged") from error


def read_exactly(source: IO[bytes], size: int) -> bytes:
    """Read `size` bytes, or fewer at the end."""
    data = b""
    while len(data) < size and (more := source.read(size - len(data))):
        data += more
    return data
