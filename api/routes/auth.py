"""API routes for login and logout, API keys, and rotation of the key that signs tokens."""

import hashlib
import hmac
import math
import secrets
from typing import Annotated

from msgspec import Meta, Struct

from api.auth import api_keys, login_tokens
from api.auth.identity import Identity
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_list_route
from api.http.cors import format_node_api_origin
from api.http.errors import Conflict, InvalidRequest, NotFound, PermissionDenied
from api.http.responses import Message, Response
from api.http.timestamp_parsing import parse_time
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.routes import permission_granting
from api.routes.second_factor_checks import Code, verify_and_consume_login_code
from api.views.container import format_optional_time
from api.views.struct_fields import extract_struct_fields
from consensus import clock
from consensus.apply.user import with_descendant_key_ids
from consensus.authorization import grants
from consensus.authorization.access import NAMESPACED, ROLE_ACCESS, Access, RequiredPermission
from consensus.commands import CreateApiKey, DeleteApiKey, RevokeToken, RotateTokenKey
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import BOUND_CREDENTIALS, CORRECTED_TIMES
from consensus.model.node import NodeStatus
from consensus.model.sizes_and_durations import Duration, duration_s
from consensus.model.user import ApiKey, Role, User, iter_key_and_ancestors
from consensus.queries.security.two_factor import find_second_factor, must_enrol
from consensus.store.state import State

_MAX_SERVERS = 10
MAX_KEY_CHAIN_LENGTH = 16
"""The maximum length of a chain of API keys that created each other.

Every request with the last key checks all keys in the chain.
"""


class LoginBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The credentials for a login.

    Attributes:
        code: if the user has two-factor authentication, the code from the authenticator app or a recovery code.
    """

    username: str
    password: str
    code: Code | None = None


class LoginAnswer(Struct, frozen=True, kw_only=True):
    """The result of a login, including the session token.

    Attributes:
        servers: the URLs of up to 10 nodes, to which a client that has the cluster's CA certificate can fail over.
        must_enrol: whether the token only permits setting up two-factor authentication, which the cluster requires.
    """

    token: str
    user_id: str
    username: str
    role: str
    expires_at: str
    servers: list[str] = []
    must_enrol: bool = False


class IdentityAnswer(Struct, frozen=True, kw_only=True):
    """The user who sent the request.

    Attributes:
        role: the user's role. An API key may have fewer permissions.
        api_key: the name of the request's API key; null for a login token or a password.
        expires_at: when the token or the key expires; null if it never does.
        totp: whether two-factor authentication is enabled; `recovery_codes_left` counts the unused recovery codes.
        must_enrol: whether these credentials only permit setting up the required two-factor authentication.
    """

    user_id: str
    username: str
    role: str
    api_key: str | None
    expires_at: str | None
    totp: bool
    recovery_codes_left: int
    must_enrol: bool


class KeyBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to create an API key. Set at most one of `expires_at` and `expires_in`.

    Attributes:
        role: the key's role, which cannot exceed your own. By default the key gets your role, and your roles in
            tenants.
        expires_at: when the key expires. A key that is created with another key expires no later than that key.
    """

    name: Annotated[str, Meta(min_length=1, max_length=128)]
    role: str | None = None
    expires_at: str | None = None
    expires_in: Duration | None = None


class KeyItem(Struct, frozen=True, kw_only=True):
    """An API key.

    Attributes:
        parent_id: the key that created this key, and whose revocation also revokes it; null if a user created it.
        tenants: the key's role in each tenant's namespaces, keyed by tenant ID. These apply in addition to `role`.
    """

    __schema_name__ = "api.routes.auth.KeyItem"

    id: str
    name: str
    role: str
    created_by: str
    created_at: str
    expires_at: str | None
    last_used: str | None
    parent_id: str | None
    tenants: dict[str, str]


class KeyAnswer(KeyItem, frozen=True, kw_only=True):
    """An API key with its secret.

    Attributes:
        key: the secret, which only this response contains.
    """

    __schema_name__ = "api.routes.auth.KeyAnswer"

    key: str
    message: str


API_KEY = ResourceType(
    name="ApiKey",
    plural="api_keys",
    permission="",
    table="api_keys",
    order=lambda state: sorted(state.api_keys, key=lambda i: (state.api_keys[i].name, i)),
    item=lambda context, key: make_api_key_item(context.state.api_keys[key]),
    listing=ListEndpointSpec("api_keys", KeyItem),
    visible=lambda context, key: may_view_key(context, context.state.api_keys[key]),
    access=Access.SELF,
)


async def login(call: Call) -> Response:
    """Log in with a username, a password and, if two-factor authentication is enabled, a code."""
    body = await call.decode_body(LoginBody)
    user = await call.services.authenticator.check_password(body.username, body.password, call.address)
    return Response(issue_session_token(call, user, await verify_and_consume_login_code(call, user, body.code)))


def issue_session_token(call: Call, user: User, login: str, *, longest_s: float = math.inf) -> LoginAnswer:
    """Issue a token for an authenticated user, and record that in the audit log.

    `login` is the login method, such as `password`.
    """
    session_id = secrets.token_hex(16)
    call.services.journal.add_record(
        user_id=user.id,
        address=call.address,
        action=call.route.name,
        target=call.target,
        outcome="done",
        login=login,
        session_id=session_id,
    )
    token, expires_at_s = login_tokens.issue(
        user,
        key=call.deps.token_key(),
        token_id=session_id,
        now_s=call.now_s,
        lifetime_s=min(call.deps.settings.token_lifetime_s, longest_s),
        login=login,
    )
    return LoginAnswer(
        token=token,
        user_id=user.id,
        username=user.username,
        role=user.role,
        expires_at=format_utc(expires_at_s),
        servers=_list_failover_urls(call.state),
        must_enrol=must_enrol(call.state, user),
    )


def _list_failover_urls(state: State) -> list[str]:
    """Return the API URLs of the oldest nodes, which are less likely to be removed than autoscaled machines."""
    members = (node for node in state.nodes.values() if node.status is not NodeStatus.LEFT)
    oldest = sorted(members, key=lambda node: (node.joined_at_s, node.id))[:_MAX_SERVERS]
    return [format_node_api_origin("https", node) for node in oldest]


async def get_identity(call: Call) -> Response:
    """Get the authenticated user."""
    identity = call.identity
    factor = find_second_factor(call.state, identity.user_id)
    return Response(
        IdentityAnswer(
            user_id=identity.user_id,
            username=identity.username,
            role=identity.role,
            api_key=identity.keys[0].name if identity.keys else None,
            expires_at=format_optional_time(identity.key_expires_at_s or identity.token_expires_at_s),
            totp=factor is not None,
            recovery_codes_left=0 if factor is None else len(factor.recovery_hashes),
            must_enrol=identity.must_enrol,
        )
    )


async def logout(call: Call) -> Response:
    """Revoke the token of this request."""
    identity = call.identity
    if identity.token_id is None or identity.token_expires_at_s is None:
        raise InvalidRequest("there is no token to revoke: the request was authenticated by a password or an API key")
    is_doubted = clock.expiry_s(call.now_s) < call.now_s and call.state.feature_level >= CORRECTED_TIMES
    await call.propose(RevokeToken(identity.token_id, identity.token_expires_at_s, keeps_expired=is_doubted))
    return Response(Message(message="Logged out successfully"))


def make_api_key_item(key: ApiKey) -> KeyItem:
    return KeyItem(
        id=key.id,
        name=key.name,
        role=key.role,
        created_by=key.created_by,
        created_at=format_utc(key.created_at_s),
        expires_at=format_optional_time(key.expires_at_s),
        last_used=format_optional_time(key.last_used_s),
        parent_id=key.parent_id or None,
        tenants=key.tenants,
    )


def may_view_key(context: ReadContext, key: ApiKey) -> bool:
    """Return whether the client may see and revoke `key`.

    Users see their own keys, and admins see all keys. A client that uses an API key sees that key and its descendants.
    If that key has all its user's permissions, the client also sees the user's other keys. Even then, the key's
    ancestors and keys that expire after it stay hidden.
    """
    identity = context.identity
    if key.created_by != identity.user_id and identity.access is not Access.ADMIN:
        return False
    if not identity.keys or any(
        each.id == identity.key_id for each in iter_key_and_ancestors(context.state.api_keys, key)
    ):
        return True
    end_s = identity.key_expires_at_s
    outlasts = end_s is not None and (key.expires_at_s is None or key.expires_at_s > end_s)
    return not outlasts and all(each.id != key.id for each in identity.keys) and identity.has_all_user_permissions


async def create_key(call: Call) -> Response:
    """Create an API key. Only this response contains the secret."""
    body, identity = await call.decode_body(KeyBody), call.identity
    if len(identity.keys) >= MAX_KEY_CHAIN_LENGTH:
        raise PermissionDenied(
            f"this API key ends a chain of {MAX_KEY_CHAIN_LENGTH} keys that created each other: log in"
        )
    role = body.role or identity.role or _find_highest_group_role(identity)
    is_bound = call.state.feature_level >= BOUND_CREDENTIALS
    key_id, shown, secret_hash = api_keys.create_key(derive_idempotent_seed(call, "api-key"))
    key = ApiKey(
        id=key_id,
        name=body.name,
        secret_hash=secret_hash,
        role=role,
        created_by=identity.user_id,
        created_at_s=call.now_s,
        expires_at_s=permission_granting.cap_expiry_at_client_key(call, _parse_key_expiry_s(body, call.now_s)),
        parent_id=(identity.key_id or "") if is_bound else "",
        # During an upgrade, this makes a user without a role get an error that the key needs the newer feature level.
        tenants=_find_tenant_roles(call) if not body.role and (is_bound or not role) else {},
    )
    _authorise_new_key_permissions(call, key)
    await call.propose(CreateApiKey(key=key))
    created = call.state.api_keys.get(key_id)
    if created is None:
        raise Conflict("an earlier request with this Idempotency-Key created a key, which is shown only once")
    item = make_api_key_item(created)
    same = extract_struct_fields(KeyItem, item)
    message = "API key created; it is shown only once"
    if created.parent_id:
        message += ", and ends with the key that created it at the latest"
    return Response(KeyAnswer(**same, key=shown, message=message), status=201)


def _find_highest_group_role(identity: Identity) -> str:
    """Return the key's role for a user without a role of their own: the highest role among their groups, or ""."""
    grant = identity.grants[-1]
    return grant.access.role if grant.access >= Access.VIEW else next(filter(None, grant.roles), "")


def _find_tenant_roles(call: Call) -> dict[str, str]:
    """Return the client's roles in tenants, which a key inherits if no role is specified."""
    identity = call.identity
    return identity.keys[0].tenants if identity.keys else grants.find_tenant_roles(call.state, identity.user_id)


def _authorise_new_key_permissions(call: Call, key: ApiKey) -> None:
    """Raise PermissionDenied if the new key would allow more than the client may do."""
    identity = call.identity
    of_user, grant = identity.grants[0], grants.compute_api_key_grant(call.state, key)
    if (
        key.role not in of_user.roles
        and grant.access > of_user.access
        and not _is_role_subset_of_grant(of_user, key.role)
    ):
        held = f"role {', '.join(of_user.roles)}" if any(of_user.roles) else "no role in the cluster"
        raise PermissionDenied(
            f"an API key cannot allow more than its user: {identity.username} has {held}, not {key.role}"
        )
    permission_granting.require_granted_permissions_held(call, grant, of_user, what=f"a key of role {key.role}")


def _is_role_subset_of_grant(grant: grants.Grant, role: str) -> bool:
    """Return whether the built-in `role` selects a subset of what `grant` allows in namespaces.

    An example is read-only access to a tenant.
    """
    verb = "read" if role == Role.VIEWER else "update"
    needs = (RequiredPermission(ROLE_ACCESS[Role(role)], f"{resource}:{verb}") for resource in NAMESPACED)
    return role != Role.ADMIN and any(not grant.find_allowed_namespaces(need).nowhere for need in needs)


def derive_idempotent_seed(call: Call, kind: str) -> bytes | None:
    """Derive the seed for a new secret from the request's Idempotency-Key, or return None if it has none.

    A retry at any node then returns the same secret.
    """
    key = call.idempotency_key
    if key is None:
        return None
    # Other credentials with the same user name must not obtain the secret by repeating the request.
    identity = call.identity
    client = f"{identity.user_id}/{identity.key_id or identity.credentials_version}"
    return hmac.digest(call.deps.token_key(), f"{kind}/{client}/{key}".encode(), hashlib.sha256)


def _parse_key_expiry_s(body: KeyBody, now_s: float) -> float | None:
    if body.expires_at is not None and body.expires_in is not None:
        raise InvalidRequest("expires_in: expected expires_at or expires_in, not both")
    try:
        if body.expires_in is not None:
            return now_s + duration_s(body.expires_in)
        expires_at_s = None if body.expires_at is None else parse_time(body.expires_at)
    except ValueError as error:
        name = "expires_in" if body.expires_in is not None else "expires_at"
        raise InvalidRequest(f"{name}: {error}") from None
    if expires_at_s is not None and expires_at_s <= now_s:
        raise InvalidRequest("expires_at: expected a time in the future")
    return expires_at_s


async def delete_key(call: Call) -> Response:
    """Revoke an API key, and the keys and join tokens that were created with it."""
    key_id = call.path["key_id"]
    key = call.state.api_keys.get(key_id)
    if key is None or not may_view_key(call.read_context, key):
        raise NotFound(f"there is no API key {key_id!r}")
    keys = call.state.api_keys
    others = sorted(keys[each].name for each in with_descendant_key_ids(call.state, {key_id}) - {key_id})
    await call.propose(DeleteApiKey(key_id=key_id))
    also = f", and so were the keys that it created: {', '.join(others)}" if others else ""
    return Response(Message(id=key_id, message=f"API key deleted successfully{also}"))


async def replace_token_signing_key(call: Call, *, previous_until_s: float) -> None:
    """Replace the key that signs tokens. The old key stays valid for verification until Unix time `previous_until_s`.

    Raises ApiError.
    """
    sealed = call.deps.seal(secrets.token_bytes(32))
    await call.propose(RotateTokenKey(token_key_sealed=sealed, previous_until_s=previous_until_s))


async def rotate_keys(call: Call) -> Response:
    """Rotate the key that signs tokens."""
    await replace_token_signing_key(call, previous_until_s=call.now_s + call.deps.settings.token_lifetime_s)
    return Response(
        Message(message="New tokens are signed with a new key; existing tokens stay valid until they expire")
    )


ROUTES = (
    Route(
        method="POST",
        path="/auth/login",
        access=Access.PUBLIC,
        handler=login,
        body=LoginBody,
        answer=LoginAnswer,
        batchable=False,
    ),
    Route(method="GET", path="/auth/me", access=Access.SELF, handler=get_identity, answer=IdentityAnswer),
    Route(method="POST", path="/auth/logout", access=Access.SELF, handler=logout, answer=Message),
    make_list_route(
        API_KEY,
        "/auth/api-keys",
        "auth.list_keys",
        "List your API keys, or all for an admin. A restricted key sees only itself and the keys that it created.",
    ),
    Route(
        method="POST",
        path="/auth/api-keys",
        access=Access.SELF,
        handler=create_key,
        body=KeyBody,
        answer=KeyAnswer,
        status=201,
    ),
    Route(method="DELETE", path="/auth/api-keys/{key_id}", access=Access.SELF, handler=delete_key, answer=Message),
    Route(
        method="POST",
        path="/auth/rotate-keys",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=rotate_keys,
        answer=Message,
    ),
)
RESOURCE_TYPES = (API_KEY,)
