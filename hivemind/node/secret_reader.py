"""Reads the values of secrets that settings and pipelines refer to by name."""

from consensus.model.namespace import DEFAULT, split
from consensus.model.secret import SecretUnavailable
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.replica.state_machine import StateMachine
from consensus.store.name_resolution import find_or_make_row_key
from hivemind.credentials.secret_values import SecretValueCipher


class SecretReader:
    """Reads the latest values of secrets.

    `read_by_reference` and `value` raise `LookupError` on failure. `open` reads any version, and raises
    `SecretUnavailable`.
    """

    def __init__(self, fsm: StateMachine, values: SecretValueCipher) -> None:
        self._fsm = fsm
        self.open = values.open

    def read_by_reference(self, reference: str) -> bytes:
        """Return the value of a secret given as `namespace/name`, or as `name` in the `default` namespace."""
        namespace, name = split(reference)
        return self.value(namespace or DEFAULT, name)

    def value(self, namespace: str, name: str) -> bytes:
        state = self._fsm.state
        key = find_or_make_row_key(make_namespace_lookup(state, "secrets"), namespace, name)
        if key not in state.secrets:
            raise LookupError(f"there is no secret {name!r} in namespace {namespace!r}")
        try:
            return self.open(state, key, state.secrets[key].version)
        except SecretUnavailable as error:
            raise LookupError(str(error)) from error
