"""Encrypt ("seal") user data, such as secret values, with the data keys in the replicated state.

Data keys are themselves encrypted with the member key, which all nodes share. See `consensus/model/secret.py`.
"""

import secrets
from collections.abc import Callable

from nacl.exceptions import CryptoError
from nacl.secret import Aead

from consensus.model.secret import DataKey, SealedValue
from consensus.store.state import State
from hivemind.credentials.sealing import MemberKeys

_ID_BYTES = 8


class DataKeyCipher:
    """Encrypts and decrypts values with the cluster's data keys.

    Args:
        state: returns this node's latest state.
        now_s: returns the Unix time.
    """

    def __init__(self, state: Callable[[], State], member_keys: MemberKeys, now_s: Callable[[], float]) -> None:
        self._state = state
        self._keys = member_keys
        self._now_s = now_s

    def seal(self, value: bytes, bound_to: bytes) -> SealedValue:
        """Encrypt `value`. `bound_to` is the associated data, which must match for decryption."""
        data_key, key = self._get_or_create_current_key()
        return SealedValue(sealed=bytes(Aead(key).encrypt(value, bound_to)), data_key=data_key)

    def open(self, state: State, sealed: bytes, data_key: str, bound_to: bytes) -> bytes:
        """Decrypt a value.

        Raises CryptoError if this node lacks the key `data_key`, or if `bound_to` does not match.
        """
        found = state.data_keys.get(data_key)
        if found is None:
            raise CryptoError("there is no such key")
        return Aead(self._keys.unseal(found.key_sealed)).decrypt(sealed, bound_to)

    def can_decrypt(self, state: State, data_key: str) -> bool:
        """Return whether this node can decrypt values that were encrypted with `data_key`."""
        found = state.data_keys.get(data_key)
        try:
            return found is not None and bool(self._keys.unseal(found.key_sealed))
        except CryptoError:
            return False

    def _get_or_create_current_key(self) -> tuple[DataKey, bytes]:
        """Return the newest data key that this node can decrypt, and its key bytes.

        If there is none, create a new key. That happens, for example, after a backup is restored without its member
        key.
        """
        keys = self._state().data_keys.values()
        for data_key in sorted(keys, key=lambda one: (one.created_at_s, one.id), reverse=True):
            try:
                return data_key, self._keys.unseal(data_key.key_sealed)
            except CryptoError:
                continue
        key = secrets.token_bytes(Aead.KEY_SIZE)
        return new_data_key(key, self._keys, self._now_s()), key


def new_data_key(key: bytes, member_keys: MemberKeys, now_s: float) -> DataKey:
    return DataKey(id=secrets.token_hex(_ID_BYTES), key_sealed=member_keys.seal(key), created_at_s=now_s)
