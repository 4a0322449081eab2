"""Secrets. Their values are sealed by the node that takes the request, so the log and backups never have them plain.

Three keys are involved: a data key seals values. The member key, which is on the disk of each member and never in the
replicated state, seals the data keys. `hivemind/credentials/secret_values.py` seals and opens.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from consensus.model.ownership import AuthorRights
from consensus.model.versions import Versioned

RELEASE_PREFIX = "helm-release."
"""Begins the names of the secrets that hold Helm releases."""


class SecretUnavailable(Exception):
    """A secret's value cannot be read on this node. The text names the secret and the reason, never the value."""


class Secret(Versioned, frozen=True, kw_only=True, omit_defaults=True):
    """A secret without its values.

    Attributes:
        type: `registry` for the login to an image registry, whose value is the password or token.
        host: the registry, such as ``ghcr.io``, or a part of it, such as ``ghcr.io/team``; only of type `registry`.
        username: the user of the registry; only of type `registry`.
    """

    type: Literal["text", "registry"] = "text"
    host: str | None = None
    username: str | None = None


class DataKey(Struct, frozen=True, kw_only=True):
    """A key that seals the values of secrets, sealed itself with the member key."""

    id: str
    key_sealed: bytes
    created_at_s: float


class SealedValue(Struct, frozen=True, kw_only=True):
    """The value of a version, and the key that opens it. The state already has the key, unless this is its first use.

    `sealed` is bound to namespace, name and version, so that it cannot be passed off as another secret's value.
    """

    sealed: bytes
    data_key: DataKey


class SecretVersion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A version of a secret.

    Attributes:
        id: see `version_id`.
        data_key: the id of the key that opens `sealed`.
        author_rights: those of the request that wrote or approved it; None before feature level 6.
    """

    id: str
    number: int
    created_at_s: float
    created_by: str
    sealed: bytes
    data_key: str
    author_rights: AuthorRights | None = None


class SecretAccess(Struct, frozen=True, kw_only=True):
    """When a container that uses the secret was started last. A row of its own, so that the secret keeps its ETag."""

    secret: str
    at_s: float
