"""Helpers for the secrets that store Helm repositories and releases."""

from collections.abc import Iterator

from api.dispatch.batch import Operation
from consensus.model.namespace import strip_namespace
from consensus.model.secret import Secret
from consensus.store import secondary_indexes
from consensus.store.state import State


def list_secrets(state: State, kind: str) -> Iterator[Secret]:
    """Yield all secrets of a kind (`release` or `repository`), ordered by key."""
    return map(state.secrets.__getitem__, state.find(secondary_indexes.SECRETS_BY_HELM_KIND, kind))


def plan_secret_deletion(secret: Secret) -> Operation:
    return Operation("DELETE", f"/security/secrets/{strip_namespace(secret.name)}?namespace={secret.namespace}")
