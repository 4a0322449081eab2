"""Finds and writes the secrets in which stacks and Helm releases store their own data."""

from typing import Any

from api.dispatch.batch import DeployMetadataWrite
from consensus.model.secret import Secret
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


def find_secret(state: State, namespace: str, name: str) -> Secret | None:
    return state.secrets.get(find_or_make_row_key(make_namespace_lookup(state, "secrets"), namespace, name))


def plan_secret_write(before: Secret | None, namespace: str, name: str, content: dict[str, Any]) -> DeployMetadataWrite:
    """Return the operation that creates the secret, or updates it if it exists."""
    if before is None:
        return DeployMetadataWrite(
            "POST", "/security/secrets/create", {**content, "name": name, "namespace": namespace}
        )
    return DeployMetadataWrite("PUT", f"/security/secrets/{name}?namespace={namespace}", content)
