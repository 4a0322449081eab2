"""Secrets that hold repositories and releases, as Helm stores its releases in Kubernetes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from api.dispatch.batch import Operation
from consensus.model.namespace import short
from consensus.model.secret import Secret
from consensus.queries.namespaces import map_namespaces
from consensus.store import lookups
from consensus.store.names import find_or_make_key
from consensus.store.state import State


def find_secret(state: State, namespace: str, name: str) -> Secret | None:
    return state.secrets.get(find_or_make_key(map_namespaces(state, "secrets"), namespace, name))


def list_secrets(state: State, kind: str) -> Iterator[Secret]:
    """Yield all secrets of this kind, by key."""
    return map(state.secrets.__getitem__, state.find(lookups.SECRETS_BY_HELM_KIND, kind))


def plan_write(before: Secret | None, namespace: str, name: str, content: dict[str, Any]) -> Operation:
    """Return the operation that creates the secret, or changes it if there is one."""
    if before is None:
        return Operation("POST", "/security/secrets/create", {**content, "name": name, "namespace": namespace})
    return Operation("PUT", f"/security/secrets/{name}?namespace={namespace}", content)


def plan_deletion(secret: Secret) -> Operation:
    return Operation("DELETE", f"/security/secrets/{short(secret.name)}?namespace={secret.namespace}")
