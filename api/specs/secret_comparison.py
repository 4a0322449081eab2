"""Compares the encrypted value of a stored secret with a plaintext value."""

from api.dispatch.call import Call
from consensus.model.secret import Secret, SecretUnavailable


def secret_has_value(call: Call, row: Secret, value: bytes) -> bool:
    """Return whether the secret's newest version equals `value`. False if this node cannot decrypt it."""
    try:
        return call.deps.secret_values.open(call.state, row.name, row.version) == value
    except SecretUnavailable:
        return False
