"""Encrypt and decrypt the values of users' secrets."""

from nacl.exceptions import CryptoError

from consensus.model.namespace import strip_namespace
from consensus.model.secret import SealedValue, SecretUnavailable
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.store.state import State
from hivemind.credentials.data_keys import DataKeyCipher


class SecretValueCipher:
    def __init__(self, keys: DataKeyCipher) -> None:
        self._keys = keys

    def seal(self, value: bytes, namespace: str, name: str, version: int) -> SealedValue:
        """Encrypt `value` as one version of a secret. `name` must not include the namespace."""
        return self._keys.seal(value, _make_associated_data(namespace, name, version))

    def open(self, state: State, name: str, version: int) -> bytes:
        """Decrypt one version of a secret. `name` is its key in `state.secrets`.

        Raises:
            SecretUnavailable: there is no such secret or version, or its key is missing on this node.
        """
        secret, found = state.secrets.get(name), state.secret_versions.get(make_version_row_key(name, version))
        if secret is None:
            raise SecretUnavailable(f"there is no secret {name!r}")
        if found is None:
            raise SecretUnavailable(f"secret {name!r} has no version {version}")
        bound_to = _make_associated_data(secret.namespace, strip_namespace(name), version)
        try:
            return self._keys.open(state, found.sealed, found.data_key, bound_to)
        except CryptoError as error:
            raise SecretUnavailable(
                f"version {version} of secret {name!r} was encrypted with a key that this cluster does not have: give"
                " the secret a new value"
            ) from error


def _make_associated_data(namespace: str, name: str, version: int) -> bytes:
    return f"{namespace}/{name}/{version}".encode()
