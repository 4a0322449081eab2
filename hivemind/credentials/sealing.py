"""Encrypt ("seal") and decrypt secrets in the replicated state with the member keys, which all nodes share."""

import hashlib
from collections.abc import Callable, Sequence

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox


def seal(plain: bytes, member_key: bytes) -> bytes:
    return bytes(SecretBox(member_key).encrypt(plain))


def unseal(sealed: bytes, *member_keys: bytes) -> bytes:
    """Decrypt `sealed` with the first of `member_keys` that fits.

    Raises nacl.exceptions.CryptoError if it was encrypted with another key, or was modified.
    """
    for key in member_keys:
        try:
            return SecretBox(key).decrypt(sealed)
        except CryptoError:
            continue
    raise CryptoError("no member key can decrypt this")


def fingerprint(member_key: bytes) -> str:
    """Return a short, non-secret identifier for a member key."""
    return hashlib.blake2b(member_key, digest_size=8, person=b"hivemind-member").hexdigest()


class MemberKeys:
    """Encrypts and decrypts with this node's member keys, which may be rotated at run time.

    `keys` returns the current keys, with the active key first.
    """

    def __init__(self, keys: Callable[[], Sequence[bytes]]) -> None:
        self._keys = keys

    @property
    def all(self) -> Sequence[bytes]:
        return self._keys()

    def seal(self, plain: bytes) -> bytes:
        return seal(plain, self._keys()[0])

    def unseal(self, sealed: bytes) -> bytes:
        """Decrypt `sealed` with any of the member keys. Raises CryptoError if none fits."""
        return unseal(sealed, *self._keys())
