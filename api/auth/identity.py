"""The identity of an authenticated API client, and the permission checks based on it."""

from msgspec import Struct
from msgspec.structs import replace

from api.http.errors import PermissionDenied
from consensus.authorization.access import CHANGE_NODES, NAMESPACED, READ_LOGS, Access, RequiredPermission
from consensus.authorization.grants import Grant
from consensus.authorization.namespace_scope import EVERYWHERE, NOWHERE, NamespaceScope
from consensus.log.feature_levels import BOUND_CREDENTIALS
from consensus.model.request_origin import Origin
from consensus.model.user import ApiKey
from consensus.store.state import State


class PipelineRunScope(Struct, frozen=True, kw_only=True):
    """The scope of a pipeline run attempt that deploys a stack on behalf of the stack's owner.

    Attributes:
        node_power: whether the run may give containers access to their nodes. This is independent of the owner's own
            permissions.
        may_be_granted: whether an admin could grant that access to the run's pipeline.
    """

    id: str
    attempt: int
    pipeline: str
    namespace: str
    node_power: bool = False
    may_be_granted: bool = False

    def get_allowed_namespaces(self, need: RequiredPermission) -> NamespaceScope:
        """Return the namespaces in which a pipeline run has the permission `need`, if its owner has it.

        `api.admission.pipeline_run_limits` applies further limits.
        """
        if need.access <= Access.SELF or need.resource == "network-policies":
            return EVERYWHERE
        if need.resource not in NAMESPACED - {"backups"} or need.permission in ("volumes:delete", "containers:exec"):
            return NOWHERE
        return NamespaceScope(frozenset({self.namespace}))


class StoredInputRestriction(Struct, frozen=True):
    """A restriction on a request that reuses input stored by a user without node access.

    The request then has no node access either.

    Attributes:
        reach: the namespaces in which the request keeps its permissions.
        approval: the command that an admin runs to lift the limit.
    """

    reach: NamespaceScope
    author: str
    approval: str

    def get_allowed_namespaces(self, need: RequiredPermission) -> NamespaceScope:
        if need == CHANGE_NODES:
            return NOWHERE
        return self.reach if need.resource in NAMESPACED else EVERYWHERE


ENROLMENT_OPERATIONS = frozenset(
    {"GET /auth/me", "POST /auth/logout", "POST /auth/totp", "POST /auth/totp/confirm", "WS /requests"}
)
"""The only operations allowed to a user who lacks a required second factor. Each request on the WebSocket is checked
separately.
"""


class Identity(Struct, frozen=True, kw_only=True):
    """The authenticated user who sent a request.

    Attributes:
        grants: the permission sets, all of which must allow an operation. The first is the user's. An API key adds its
            own set, and one for each ancestor (the keys with which it was created).
        credentials_version: the user's credentials version at the time of authentication.
        token_id: set if the user authenticated with a JWT, as is `token_expires_at_s`.
        keys: the request's API key, followed by its ancestors; empty for a token or a password.
        login: how the user authenticated. `session_id` identifies the session; see `AuditNote`.
        must_enrol: whether the user lacks a required second factor. The grant then allows nothing.
        run: set if the request comes from a pipeline run that deploys one of this user's stacks.
        input_limits: the limits imposed by the stored inputs that the request has read so far.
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
    run: PipelineRunScope | None = None
    input_limits: tuple[StoredInputRestriction, ...] = ()

    @property
    def without_pipeline_run(self) -> Identity:
        """This identity without its pipeline run scope.

        Used where the user's own permissions matter, such as to decide whether builds are sandboxed.
        """
        return self if self.run is None else replace(self, run=None)

    @property
    def key_id(self) -> str | None:
        return self.keys[0].id if self.keys else None

    @property
    def key_expires_at_s(self) -> float | None:
        """When the request's API key expires, in Unix time; None if it never does or the request has no key."""
        return self.keys[0].expires_at_s if self.keys else None

    @property
    def has_all_user_permissions(self) -> bool:
        """Whether the request has all of the user's permissions, that is, no API key restricts them."""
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
        """Return whether these credentials have been revoked since authentication. Expiry does not count."""
        if self.run is not None and not state.is_pipeline_attempt_running(self.run.id, self.run.attempt):
            return True
        return self.token_id in state.revoked_tokens or state.are_credentials_revoked(
            self.user_id, key_id=self.key_id or "", credentials_version=self.credentials_version
        )

    def bind(self, origin: Origin, state: State) -> Origin:
        """Return `origin` with these credentials attached.

        The credentials appear in the audit log, and make the cluster reject the command if they have been revoked.
        """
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

    def get_allowed_namespaces(self, need: RequiredPermission) -> NamespaceScope:
        """Return the namespaces in which the user has the permission `need`."""
        reach = EVERYWHERE if self.run is None else self.run.get_allowed_namespaces(need)
        for grant in self.grants:
            reach &= grant.find_allowed_namespaces(need)
        for each in self.input_limits:
            reach &= each.get_allowed_namespaces(need)
        return reach

    def may_read_logs(self, namespace: str | None) -> bool:
        """Return whether responses about `namespace` may quote the logs of containers and builds."""
        return self.get_allowed_namespaces(READ_LOGS).holds(namespace)

    def authorise(self, need: RequiredPermission) -> NamespaceScope:
        """Return the namespaces in which the user has the permission `need`.

        If there are none, raise PermissionDenied, naming the permission.
        """
        reach = self.get_allowed_namespaces(need)
        if reach.nowhere:
            raise self._make_denied_error(need)
        return reach

    def authorise_in_namespace(self, need: RequiredPermission, namespace: str | None) -> None:
        """Raise PermissionDenied, naming the missing permission, if the user lacks `need` in `namespace`.

        Pass None as `namespace` for resources that belong to no namespace.
        """
        if not self.get_allowed_namespaces(need).holds(namespace):
            raise self._make_denied_error(need, "everywhere" if namespace is None else f"in namespace/{namespace}")

    def require_second_factor(self, operation: str = "") -> None:
        """Raise PermissionDenied if the user lacks a required second factor.

        Operations that set up the second factor are exempt.
        """
        if self.must_enrol and operation not in ENROLMENT_OPERATIONS:
            raise PermissionDenied(
                f"this cluster requires two-factor authentication, which {self.username} has not set up:"
                " set it up in the dashboard, or run `hivemind totp enable`"
            )

    def _make_denied_error(self, need: RequiredPermission, where: str = "") -> PermissionDenied:
        if self.run is not None and not self.run.get_allowed_namespaces(need).holds(self.run.namespace):
            return PermissionDenied(f"this needs permission {need.permission}, which a deploy from git never has")
        roles = (
            f"{self.role} (of the API key)"
            if self.keys and self.role
            else ", ".join(filter(None, self.grants[-1].roles))
        )
        memberships = {
            f"{each.access.role} in a tenant{' without namespaces' * each.reach.nowhere}"
            for each in self.grants[-1].tenants
        }
        roles = roles or " and ".join(sorted(memberships))
        return PermissionDenied(
            f"this needs permission {' '.join((need.permission, where)).strip()}, which role {need.access.role} has;"
            f" {self.username} has {f'role {roles}' if roles else 'no role there'}"
        )
