"""An authenticated client."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from api.http.errors import PermissionDenied
from consensus.log.features import BOUND_CREDENTIALS
from consensus.model.origin import Origin
from consensus.model.user import ApiKey
from consensus.rights.access import CHANGE_NODES, NAMESPACED, Access, Need
from consensus.rights.grants import Grant
from consensus.rights.reach import EVERYWHERE, NOWHERE, Reach
from consensus.store.state import State


class RunScope(Struct, frozen=True, kw_only=True):
    """The attempt of a pipeline's run that deploys a stack in the name of its owner.

    Attributes:
        node_power: whether it has power over nodes, which the owner's own does not decide.
        may_be_granted: whether an admin could give its pipeline that power.
    """

    id: str
    attempt: int
    pipeline: str
    namespace: str
    node_power: bool = False
    may_be_granted: bool = False

    def limit(self, need: Need) -> Reach:
        """Return where a run may do what `need` describes, if its owner may.

        `api.admission.pipeline_runs` has more limits.
        """
        if need.access <= Access.SELF or need.resource == "network-policies":
            return EVERYWHERE
        if need.resource not in NAMESPACED - {"backups"} or need.permission in ("volumes:delete", "containers:exec"):
            return NOWHERE
        return Reach(frozenset({self.namespace}))


class InputLimit(Struct, frozen=True):
    """Takes power over nodes from a request that reuses what a user without it has stored.

    Attributes:
        reach: the namespaces that the request keeps.
        approval: the command with which an admin lifts the limit.
    """

    reach: Reach
    author: str
    approval: str

    def limit(self, need: Need) -> Reach:
        if need == CHANGE_NODES:
            return NOWHERE
        return self.reach if need.resource in NAMESPACED else EVERYWHERE


ENROLMENT = frozenset(
    {"GET /auth/me", "POST /auth/logout", "POST /auth/totp", "POST /auth/totp/confirm", "WS /requests"}
)
"""The operations of a user who lacks a required second factor. Each request on the socket is checked by itself."""


class Identity(Struct, frozen=True, kw_only=True):
    """The user who sent a request.

    Attributes:
        grants: every grant must allow an operation. The first is the user's. An API key adds its own, and one for each
            of its ancestors.
        credentials_version: the user's, at the time of the authentication.
        token_id: set if the user authenticated with a JWT; `token_expires_at_s` likewise.
        keys: the API key of the request, its parent and so on; empty for a token or a password.
        login: how the user proved who they are, and `session_id` in which session; see `AuditNote`.
        must_enrol: whether the user lacks a required second factor. The grant then allows nothing.
        run: set if the request comes from a run that deploys a stack of this user.
        input_limits: from the stored inputs that the request has read so far.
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
    must_enrol: bool = False
    run: RunScope | None = None
    input_limits: tuple[InputLimit, ...] = ()

    @property
    def without_run(self) -> Identity:
        """The user alone, whose rights decide whether builds are confined."""
        return self if self.run is None else replace(self, run=None)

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
        if self.run is not None and not state.is_attempt_running(self.run.id, self.run.attempt):
            return True
        return self.token_id in state.revoked_tokens or state.has_revoked(
            self.user_id, key_id=self.key_id or "", credentials_version=self.credentials_version
        )

    def bind(self, origin: Origin, state: State) -> Origin:
        """`origin` with these credentials, for the audit log, and so that its command is refused after their end."""
        if state.feature_level < BOUND_CREDENTIALS:
            return origin
        origin = replace(origin, login=self.login, session_id=self.session_id)
        if self.run is not None:
            origin = replace(origin, run_id=self.run.id, run_attempt=self.run.attempt)
        if self.key_id is not None:
            return replace(origin, key_id=self.key_id)
        return replace(origin, credentials_version=self.credentials_version)

    @property
    def access(self) -> Access:
        return min(grant.access for grant in self.grants)

    def reach(self, need: Need) -> Reach:
        """The namespaces in which the user may do what `need` describes."""
        reach = EVERYWHERE if self.run is None else self.run.limit(need)
        for grant in self.grants:
            reach &= grant.reach(need)
        for each in self.input_limits:
            reach &= each.limit(need)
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

    def require_enrolled(self, operation: str = "") -> None:
        """Raise PermissionDenied if the user lacks a required second factor, unless `operation` helps to set it up."""
        if self.must_enrol and operation not in ENROLMENT:
            raise PermissionDenied(
                f"this cluster requires two-factor authentication, which {self.username} has not set up:"
                " set it up in the dashboard, or run `hivemind totp enable`"
            )

    def _denied(self, need: Need, where: str = "") -> PermissionDenied:
        if self.run is not None and not self.run.limit(need).holds(self.run.namespace):
            return PermissionDenied(f"this needs permission {need.permission}, which a deploy from git never has")
        roles = (
            f"{self.role} (of the API key)"
            if self.keys and self.role
            else ", ".join(filter(None, self.grants[-1].roles))
        )
        roles = roles or " and ".join(sorted({f"{each.access.role} in a tenant" for each in self.grants[-1].tenants}))
        return PermissionDenied(
            f"this needs permission {' '.join((need.permission, where)).strip()}, which role {need.access.role} has;"
            f" {self.username} has {f'role {roles}' if roles else 'no role there'}"
        )
