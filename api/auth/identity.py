"""An authenticated client."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from api.auth.access import Access, Need
from api.auth.grants import Grant
from api.auth.reach import EVERYWHERE, Reach
from api.http.errors import PermissionDenied
from consensus.log.features import BOUND_CREDENTIALS
from consensus.model.origin import Origin
from consensus.model.user import ApiKey
from consensus.store.state import State


class Identity(Struct, frozen=True, kw_only=True):
    """The user who sent a request.

    Attributes:
        grants: every grant must allow an operation. The first is the user's. An API key adds its own, and one for each
            of its ancestors.
        credentials_version: the user's, at the time of the authentication.
        token_id: set if the user authenticated with a JWT; `token_expires_at_s` likewise.
        keys: the API key of the request, its parent and so on; empty for a token or a password.
        login: how the user proved who they are, and `session_id` in which session; see `AuditNote`.
    """

    user_id: str
    username: str
    role: str
    grants: tuple[Grant, ...]
    credentials_version: int
    token_id: str | None = None
    token_expires_at_s: float | None = None
    keys: tuple[ApiKey, ...] = ()
    login: str = ""
    session_id: str = ""

    @property
    def key_id(self) -> str | None:
        return self.keys[0].id if self.keys else None

    @property
    def key_expires_at_s(self) -> float | None:
        """The end of the request's API key (Unix time); None if it has no end, or the request has no key."""
        return self.keys[0].expires_at_s if self.keys else None

    @property
    def has_all_rights_of_user(self) -> bool:
        """Whether the API key of the request, if there is one, restricts nothing."""
        of_user = self.grants[0]
        return all(
            grant.access is Access.ADMIN
            or (
                grant.access >= of_user.access
                and set(grant.permissions) >= set(of_user.permissions)
                and set(grant.tenants) >= set(of_user.tenants)
            )
            for grant in self.grants[1:]
        )

    def is_revoked(self, state: State) -> bool:
        """Whether somebody has ended these credentials since the authentication. Their expiry does not count."""
        return self.token_id in state.revoked_tokens or state.has_revoked(
            self.user_id, key_id=self.key_id or "", credentials_version=self.credentials_version
        )

    def bind(self, origin: Origin, state: State) -> Origin:
        """`origin` with these credentials, for the audit log, and so that its command is refused after their end."""
        if state.feature_level < BOUND_CREDENTIALS:
            return origin
        origin = replace(origin, login=self.login, session_id=self.session_id)
        if self.key_id is not None:
            return replace(origin, key_id=self.key_id)
        return replace(origin, credentials_version=self.credentials_version)

    @property
    def access(self) -> Access:
        return min(grant.access for grant in self.grants)

    def reach(self, need: Need) -> Reach:
        """The namespaces in which the user may do what `need` describes."""
        reach = EVERYWHERE
        for grant in self.grants:
            reach &= grant.reach(need)
        return reach

    def authorise(self, need: Need) -> Reach:
        """As `reach`, but raises PermissionDenied, which names the missing permission, if there is no namespace."""
        reach = self.reach(need)
        if reach.nowhere:
            raise self._denied(need)
        return reach

    def authorise_in(self, need: Need, namespace: str | None) -> None:
        """Raises PermissionDenied, which names the missing permission, if the user lacks `need` in `namespace`.

        `namespace` None is for resources that belong to no namespace.
        """
        if not self.reach(need).holds(namespace):
            raise self._denied(need, "everywhere" if namespace is None else f"in namespace/{namespace}")

    def _denied(self, need: Need, where: str = "") -> PermissionDenied:
        roles = f"{self.role} (of the API key)" if self.keys and self.role else ", ".join(self.grants[-1].roles)
        return PermissionDenied(
            f"this needs permission {' '.join((need.permission, where)).strip()}, which role {need.access.role} has;"
            f" {self.username} has {f'role {roles}' if roles else 'no role there'}"
        )
