"""Finds and writes the secrets in which stacks and Helm releases store their own data."""

from __future__ import annotations

from typing import Any

from api.dispatch.batch import RecordWrite
from consensus.model.secret import Secret
from consensus.queries.namespaces import make_namespace_lookup
from consensus.store.names import find_or_make_key
from consensus.store.state import State


def find_secret(state: State, namespace: str, name: str) -> Secret | None:
    return state.secrets.get(find_or_make_key(make_namespace_lookup(state, "secrets"), namespace, name))


def plan_secret_write(before: Secret | None, namespace: str, name: str, content: dict[str, Any]) -> RecordWrite:
    """Return the operation that creates the secret, or updates it if it exists."""
    if before is None:
        return RecordWrite("POST", "/security/secrets/create", {**content, "name": name, "namespace": namespace})
    return RecordWrite("PUT", f"/security/secrets/{name}?namespace={namespace}", content)
