"""Users, API keys and revoked tokens. Only hashes of secrets are stored."""

import enum
from collections.abc import Iterator, Mapping

from msgspec import Struct, field


class Role(enum.StrEnum):
    """The built-in roles. Custom roles are in `consensus.model.access`."""

    VIEWER = "viewer"
    OPERATOR = "operator"
    ADMIN = "admin"


class User(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A user account.

    Attributes:
        password_hash: argon2id in PHC format; "" for a single sign-on user, who may also have no role.
        role: a `Role`, or the name of a custom role.
        tenant: the tenant whose owner manages the account. Such a user's role may be "".
        credentials_version: incremented on each change of password or role, which invalidates tokens of other versions.
            It starts at a random number, so that tokens of an earlier user with the same name are not valid.
    """

    id: str
    username: str
    password_hash: str
    role: str = Role.VIEWER
    credentials_version: int = 1
    created_at_s: float
    tenant: str = ""


class ApiKey(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An API key.

    Attributes:
        secret_hash: SHA-256. The secret has 256 random bits, so a slow hash would add no security.
        role: as for a user; "" if the key has only `tenants`.
        parent_id: the key that created this one, and that limits its permissions and lifetime; "" if a user did.
        tenants: tenant id → the built-in role that the key has in the tenant's namespaces, besides `role`.
        last_used_s: Unix time. It lags by about a minute, because it is written in batches.
    """

    id: str
    name: str
    secret_hash: str
    role: str
    created_by: str
    created_at_s: float
    expires_at_s: float | None = None
    last_used_s: float | None = None
    parent_id: str = ""
    tenants: dict[str, str] = field(default_factory=dict)


def iter_key_and_ancestors(keys: Mapping[str, ApiKey], key: ApiKey) -> Iterator[ApiKey]:
    """Yield `key` and then its ancestors, for as long as they are found in `keys`."""
    yield key
    while key.parent_id in keys:
        key = keys[key.parent_id]
        yield key


class RevokedToken(Struct, frozen=True):
    """A JWT that was revoked by a logout. It is deleted after the token's expiry."""

    id: str
    expires_at_s: float
