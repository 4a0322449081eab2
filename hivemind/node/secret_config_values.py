"""Provides the values of secrets and config files to this node's containers."""

from consensus.model.mounts import DataKind
from consensus.model.secret import SecretUnavailable
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.secret_values import SecretValueCipher


class SecretAndConfigReader:
    """Reads versions of secrets and config files from this node's copy of the cluster state."""

    def __init__(self, fsm: StateMachine, secrets: SecretValueCipher) -> None:
        self._fsm = fsm
        self._secrets = secrets

    def value(self, kind: DataKind, name: str, version: int) -> bytes:
        """Return the content of one version of a secret or config file. Raises `LookupError` if it is unavailable.

        Implements `runtime.data_mounts.delivery.SecretAndConfigReader`.
        """
        state = self._fsm.state
        if kind == "secret":
            try:
                return self._secrets.open(state, name, version)
            except SecretUnavailable as error:
                raise LookupError(str(error)) from error
        found = state.config_versions.get(make_version_row_key(name, version))
        if found is None:
            raise LookupError(f"config file {name!r} has no version {version}")
        return found.content
