"""Stored secrets and their encrypted values.

The node that receives a request encrypts ("seals") the value, so the Raft log and backups never contain plaintext.
Values are encrypted with a data key. Data keys are encrypted with the member key, which all cluster members share and
which is stored on each member's disk and never in the replicated state. `hivemind/credentials/secret_values.py` does
the encryption and decryption.
"""

from typing import Literal

from msgspec import Struct

from consensus.model.moment import Moment
from consensus.model.ownership import AuthorRights
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata

RELEASE_PREFIX = "helm-release."
"""The name prefix of the secrets that store Helm releases."""


class SecretUnavailable(Exception):
    """A secret's value cannot be read on this node. The message names the secret and reason, never the value."""


class Secret(SecretOrConfigMetadata, frozen=True, kw_only=True, omit_defaults=True):
    """A secret's metadata, without its values.

    Attributes:
        type: `registry` for the credentials of an image registry, whose value is the password or token.
        host: the registry, such as ``ghcr.io``, or a path prefix in it, such as ``ghcr.io/team``; only for type
            `registry`.
        username: the registry user; only for type `registry`.
    """

    type: Literal["text", "registry"] = "text"
    host: str | None = None
    username: str | None = None


class DataKey(Struct, frozen=True, kw_only=True):
    """A key that encrypts secret values. It is itself encrypted with the member key."""

    id: str
    key_sealed: bytes
    created_at_s: float


class SealedValue(Struct, frozen=True, kw_only=True):
    """An encrypted secret value, together with the data key that decrypts it.

    The replicated state already contains the key, unless this is its first use. `sealed` is bound to the namespace,
    name and version, so that it cannot be passed off as another secret's value.
    """

    sealed: bytes
    data_key: DataKey


class SecretVersion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One version of a secret.

    Attributes:
        id: see `make_version_row_key`.
        data_key: the id of the key that decrypts `sealed`.
        author_rights: the permission level of the request that wrote or approved the version; None before feature level
            6.
        created_index: see `Moment`.
    """

    id: str
    number: int
    created_at_s: float
    created_by: str
    sealed: bytes
    data_key: str
    author_rights: AuthorRights | None = None
    created_index: int = 0

    @property
    def creation(self) -> Moment:
        return Moment(self.created_at_s, self.created_index)


class SecretAccess(Struct, frozen=True, kw_only=True):
    """The last time a container that uses the secret was started.

    This is a separate row so that updating it does not change the secret's ETag.
    """

    secret: str
    at_s: float
