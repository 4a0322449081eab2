"""restic's encryption: AES-256 in counter mode, authenticated by Poly1305-AES."""

import hashlib
import os
import threading
from compression import zstd
from typing import Annotated

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305
from msgspec import Meta, Struct

from runtime.volumes.archives import encryption, key_derivation

Id = Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
"""The SHA-256 of a blob's plaintext, or of a stored file."""
OVERHEAD_BYTES = 32
_NONCE_BYTES, _SALT_BYTES = 16, 64
_COMPRESSED = b"\x02"
_MAX_JSON_BYTES = 256 << 20
_POLYNOMIAL = "25b468838dcb75"
"""The chunker polynomial. Only restic's own backups use it, but it must be irreducible."""


class Corrupt(Exception):
    """The stored bytes differ from what was written."""


def compute_content_id(data: bytes | memoryview) -> str:
    return hashlib.sha256(data).hexdigest()


class PassphraseHash(Struct, frozen=True):
    """The scrypt hash of the passphrase, which lets key files be written without a user entering the passphrase."""

    cost: int
    salt: bytes
    secret: bytes


def derive_passphrase_hash(passphrase: bytes) -> PassphraseHash:
    """Hash the passphrase with scrypt. Raises KeyUnavailable.

    This blocks for about a second, and uses as much memory as unlocking the repository's own key file.
    """
    cost, salt = encryption.MEMORY_BYTES >> 10, os.urandom(_SALT_BYTES)
    try:
        return PassphraseHash(cost, salt, key_derivation.derive_scrypt(passphrase, salt, cost))
    except key_derivation.DerivationFailed as error:
        raise encryption.KeyUnavailable(str(error)) from error


class _AesCounterMode(threading.local):
    """AES in counter mode.

    Each thread reuses one cipher context, because creating a context takes longer than encrypting a small blob.
    """

    def __init__(self, secret: bytes) -> None:
        self._context = Cipher(algorithms.AES(secret), modes.CTR(bytes(_NONCE_BYTES))).encryptor()

    def apply(self, nonce: bytes, data: bytes | memoryview) -> bytes:
        """Encrypt or decrypt."""
        self._context.reset_nonce(nonce)
        return self._context.update(data)


class Key:
    """A restic master key, which threads may share.

    `secret` holds 32 bytes for AES, followed by 16 bytes each for the MAC's k and r.
    """

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self._cipher, self._mac_cipher = _AesCounterMode(secret[:32]), _AesCounterMode(secret[32:48])

    def _derive_mac_key(self, nonce: bytes) -> bytes:
        # The first block of the counter mode's key stream is the encrypted nonce.
        return self._secret[48:] + self._mac_cipher.apply(nonce, bytes(_NONCE_BYTES))

    def encrypt(self, plain: bytes | memoryview, nonce: bytes = b"") -> bytes:
        nonce = nonce or os.urandom(_NONCE_BYTES)
        encrypted = self._cipher.apply(nonce, plain)
        return b"".join((nonce, encrypted, Poly1305.generate_tag(self._derive_mac_key(nonce), encrypted)))

    def open(self, sealed: bytes | memoryview) -> bytes:
        """Authenticate and decrypt. Raises Corrupt."""
        if len(sealed) < OVERHEAD_BYTES:
            raise Corrupt
        nonce, encrypted = bytes(sealed[:_NONCE_BYTES]), memoryview(sealed)[_NONCE_BYTES:-_NONCE_BYTES]
        try:
            Poly1305.verify_tag(self._derive_mac_key(nonce), encrypted, bytes(sealed[-_NONCE_BYTES:]))
        except InvalidSignature:
            raise Corrupt from None
        return self._cipher.apply(nonce, encrypted)

    def encrypt_json(self, value: object) -> bytes:
        return self._encrypt_with_derived_nonce(_COMPRESSED + zstd.compress(msgspec.json.encode(value)))

    def decrypt_json[T](self, sealed: bytes, kind: type[T]) -> T:
        """Decrypt, decompress and decode a JSON file. Raises Corrupt."""
        plain = self.open(sealed)
        try:
            if plain.startswith(_COMPRESSED):
                plain = zstd.ZstdDecompressor().decompress(plain[1:], max_length=_MAX_JSON_BYTES)
            return msgspec.json.decode(plain, type=kind)
        except (zstd.ZstdError, msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise Corrupt from error

    def encrypt_json_deterministically(self, value: object) -> bytes:
        """Encrypt JSON deterministically.

        It is not compressed, so the result does not depend on a library's version.
        """
        return self._encrypt_with_derived_nonce(msgspec.json.encode(value))

    def _encrypt_with_derived_nonce(self, plain: bytes) -> bytes:
        """Encrypt with a nonce that is derived from the plaintext.

        Nodes that write the same file therefore produce the same bytes.
        """
        nonce = hashlib.blake2b(plain, key=self._secret, digest_size=_NONCE_BYTES, person=b"hivemind-nonce").digest()
        return self.encrypt(plain, nonce)

    def encode_repository_config(self) -> bytes:
        repository_id = hashlib.blake2b(key=self._secret, digest_size=32, person=b"hivemind-id").hexdigest()
        return self.encrypt_json_deterministically(
            {"version": 2, "id": repository_id, "chunker_polynomial": _POLYNOMIAL}
        )

    def encode_key_file(self, passkey: PassphraseHash) -> bytes:
        """Return the restic key file that unlocks this key with the passphrase."""
        master = {"mac": {"k": self._secret[32:48], "r": self._secret[48:]}, "encrypt": self._secret[:32]}
        origin = {"created": "1970-01-01T00:00:00Z", "username": "hivemind", "hostname": "hivemind"}
        derivation = {"kdf": "scrypt", "N": passkey.cost, "r": 8, "p": 1, "salt": passkey.salt}
        return msgspec.json.encode(
            origin | derivation | {"data": Key(passkey.secret).encrypt_json_deterministically(master)}
        )
