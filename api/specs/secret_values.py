"""Compares the sealed values of secrets with given ones."""

from __future__ import annotations

from api.dispatch.call import Call
from consensus.model.secret import Secret, SecretUnavailable


def has_value(call: Call, row: Secret, value: bytes) -> bool:
    """Return whether `value` is that of the newest version. False if this node cannot open it."""
    try:
        return call.deps.secret_values.open(call.state, row.name, row.version) == value
    except SecretUnavailable:
        return False
