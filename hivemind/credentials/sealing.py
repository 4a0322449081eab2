"""Encryption with the keys that every member of the cluster holds, for secrets in the replicated state."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox


def seal(plain: bytes, member_key: bytes) -> bytes:
    return bytes(SecretBox(member_key).encrypt(plain))


def unseal(sealed: bytes, *member_keys: bytes) -> bytes:
    """Raises nacl.exceptions.CryptoError where `sealed` was made with another key, or changed."""
    for key in member_keys:
        try:
            return SecretBox(key).decrypt(sealed)
        except CryptoError:
            continue
    raise CryptoError("no member key can decrypt this")


def fingerprint(member_key: bytes) -> str:
    """The public name of a member key."""
    return hashlib.blake2b(member_key, digest_size=8, person=b"hivemind-member").hexdigest()


class MemberKeys:
    """The member keys of this node, which can change while it runs. `keys` returns them, the one in use first."""

    def __init__(self, keys: Callable[[], Sequence[bytes]]) -> None:
        self._keys = keys

    @property
    def all(self) -> Sequence[bytes]:
        return self._keys()

    def seal(self, plain: bytes) -> bytes:
        return seal(plain, self._keys()[0])

    def unseal(self, sealed: bytes) -> bytes:
        """Raises CryptoError as `unseal` does."""
        return unseal(sealed, *self._keys())
