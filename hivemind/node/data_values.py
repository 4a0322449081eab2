"""The values of secrets and configs for the containers of this node."""

from __future__ import annotations

from consensus.model.mounts import DataKind
from consensus.model.secret import SecretUnavailable
from consensus.model.versions import version_id
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.secret_values import SecretValues


class DataValues:
    """Reads the versions that this node's replica of the cluster's state has."""

    def __init__(self, fsm: StateMachine, secrets: SecretValues) -> None:
        self._fsm = fsm
        self._secrets = secrets

    def value(self, kind: DataKind, name: str, version: int) -> bytes:
        """Implements `runtime.data_mounts.delivery.DataValues`. Raises LookupError."""
        state = self._fsm.state
        if kind == "secret":
            try:
                return self._secrets.open(state, name, version)
            except SecretUnavailable as error:
                raise LookupError(str(error)) from error
        found = state.config_versions.get(version_id(name, version))
        if found is None:
            raise LookupError(f"config file {name!r} has no version {version}")
        return found.content
