"""The keyring for gossip packet encryption: any key can decrypt, but only the active key encrypts.

To rotate the key without losing a packet, install the new key on every member, then use it on every member, and then
remove the old one from every member. Between these steps, each member can decrypt the packets of all others. A keyring
counts its rotations (`generation`), which shows whose keyring is newer if two members use different keys.
"""

from collections.abc import Sequence

import msgspec
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from membership.errors import KeyringError, NotSealedForUs

KEY_BYTES = SecretBox.KEY_SIZE
SEAL_BYTES = SecretBox.NONCE_SIZE + SecretBox.MACBYTES
MAX_KEYS = 8


class _StoredKeyring(msgspec.Struct, frozen=True):
    keys: tuple[bytes, ...]
    generation: int = 0


class Keyring:
    """An ordered set of 32-byte NaCl SecretBox keys, with the active key first."""

    def __init__(self, keys: Sequence[bytes], generation: int = 0) -> None:
        """Create a keyring in which `keys[0]` encrypts and all keys decrypt.

        Raises `KeyringError` if there are no keys, or a key is not 32 bytes long.
        """
        self._boxes: dict[bytes, SecretBox] = {}
        self.replace(keys, generation)

    def replace(self, keys: Sequence[bytes], generation: int) -> None:
        """Replace all keys. If the new keys are invalid, keep the old ones and raise `KeyringError`."""
        if not keys:
            raise KeyringError("a keyring needs at least one key")
        before, self._boxes = self._boxes, {}
        try:
            for key in keys:
                self.install(key)
        except KeyringError:
            self._boxes = before
            raise
        self._used = keys[0]
        self._generation = generation

    @property
    def generation(self) -> int:
        """How many rotations of the cluster's key this member knows of."""
        return self._generation

    @property
    def used(self) -> bytes:
        """The active key, which encrypts outgoing packets."""
        return self._used

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys, with the active key first."""
        return (self._used, *(key for key in self._boxes if key != self._used))

    def install(self, key: bytes) -> None:
        """Accept packets encrypted with `key`. Does nothing if the keyring has the key."""
        if len(key) != KEY_BYTES:
            raise KeyringError(f"a key has {KEY_BYTES} bytes, not {len(key)}")
        if key not in self._boxes and len(self._boxes) >= MAX_KEYS:
            raise KeyringError(f"a keyring holds at most {MAX_KEYS} keys: remove one first")
        self._boxes.setdefault(key, SecretBox(key))

    def use(self, key: bytes, generation: int = 0) -> None:
        """Make the installed `key` the active key. `generation` is adopted only if it exceeds the current one."""
        if key not in self._boxes:
            raise KeyringError("install the key before using it")
        self._used = key
        self._generation = max(self._generation, generation)

    def remove(self, key: bytes) -> None:
        """Stop accepting `key`. The key in use cannot be removed."""
        if key == self._used:
            raise KeyringError("the key in use cannot be removed: use another one first")
        if self._boxes.pop(key, None) is None:
            raise KeyringError("the key is not in the keyring")

    def seal(self, plain: bytes) -> bytes:
        """Encrypt and authenticate with the key in use and a new random nonce."""
        return bytes(self._boxes[self._used].encrypt(plain))

    def open(self, sealed: bytes) -> bytes:
        """Decrypt with any of the keys. Raises `NotSealedForUs` if no key works."""
        if len(sealed) > SEAL_BYTES:
            for key in self.keys:
                try:
                    return self._boxes[key].decrypt(sealed)
                except CryptoError:
                    continue
        raise NotSealedForUs("no key in the keyring decrypts the packet")

    def serialise(self) -> bytes:
        """Encode the keyring, with its secret keys."""
        return msgspec.msgpack.encode(_StoredKeyring(self.keys, self._generation))

    @staticmethod
    def deserialise(data: bytes) -> Keyring:
        """Decode a keyring. Raises KeyringError."""
        try:
            kept = msgspec.msgpack.decode(data, type=_StoredKeyring | tuple[bytes, ...])
        except msgspec.MsgspecError as error:
            raise KeyringError(f"not a keyring: {error}") from error
        return Keyring(kept.keys, kept.generation) if isinstance(kept, _StoredKeyring) else Keyring(kept)
