"""API routes for users and their roles.

Users may change their own password. Everything else requires an admin.
"""

import secrets
from typing import Annotated

from msgspec import Meta, Struct

from api.auth.weak_passwords import find_weakness
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import AuthenticationFailed, InvalidRequest, PermissionDenied
from api.http.parameter import Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes import permission_granting
from api.routes.owners import authorise_new_owner, describe_user_deletion_effects
from consensus.apply.user import find_api_key_ids, plan_password_change
from consensus.authorization import grants
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import CreateUser, DeleteUser, UpdateUser
from consensus.encoding.timestamp import format_utc
from consensus.model.user import Role, User
from consensus.queries.security.sso_users import explain_expired_login
from consensus.queries.security.two_factor import find_second_factor
from consensus.store.state import State

_UPDATE = RequiredPermission(Access.ADMIN, "users:update")
Username = Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._@-]{0,62}$")]
Password = Annotated[str, Meta(min_length=8, max_length=256)]


class UserBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to create a user."""

    username: Username
    password: Password
    role: str = Role.VIEWER


class PasswordBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to set a password. `current_password` is required to change your own.

    Attributes:
        keep_api_keys: whether the user's API keys stay valid. Anyone who knew the old password may have created API
            keys with it.
    """

    password: Password
    current_password: str | None = None
    keep_api_keys: bool = False


class RoleBody(Struct, frozen=True, forbid_unknown_fields=True):
    __schema_name__ = "api.routes.users.RoleBody"

    role: str


class UserItem(Struct, frozen=True, kw_only=True):
    """A user.

    Attributes:
        issuer: the issuer of the user's single sign-on provider, or null for a user with a password.
        lapse: for a single sign-on user, why their API keys and git-deployed stacks currently do not work. Null if they
            work.
        totp: whether the user has enabled two-factor authentication.
    """

    id: str
    username: str
    role: str
    groups: list[str]
    issuer: str | None
    lapse: str | None
    created_at: str
    totp: bool


def make_user_item(state: State, user: User, now_s: float) -> UserItem:
    account = state.provider_users.get(user.id)
    return UserItem(
        id=user.id,
        username=user.username,
        role=user.role,
        groups=sorted(group.name for group in state.groups.values() if user.id in group.members),
        issuer=None if account is None else account.issuer,
        lapse=explain_expired_login(state, user.id, now_s) or None,
        created_at=format_utc(user.created_at_s),
        totp=find_second_factor(state, user.id) is not None,
    )


def _require_user(call: Call) -> User:
    return call.require_row_named_in_path(call.state.users, "user_id", "user")


USER = ResourceType(
    name="User",
    plural="users",
    permission="users:read",
    table="users",
    order=lambda state: sorted(state.users, key=lambda i: state.users[i].username),
    item=lambda context, key: make_user_item(context.state, context.state.users[key], context.now_s),
    listing=ListEndpointSpec("users", UserItem),
    access=Access.ADMIN,
)


async def _validate_and_hash_password(call: Call, username: str, password: str) -> str:
    """Hash a new password. Raises InvalidRequest if the password is weak."""
    if (weakness := find_weakness(password, username)) is not None:
        raise InvalidRequest(f"password: {weakness}")
    return await call.deps.passwords.hash(password)


async def make_user(call: Call, username: str, password: str, *, role: str, tenant: str = "") -> User:
    """Build the row for a new user.

    Raises InvalidRequest if the password is weak, or if the username ends in `@` and the name of a login provider.
    """
    if "@" in username and (provider := username.rpartition("@")[2].lower()) in call.state.login_providers:
        raise InvalidRequest(f"username: expected another ending: @{provider} is for the users of that login provider")
    return User(
        id=username,
        username=username,
        password_hash=await _validate_and_hash_password(call, username, password),
        role=role,
        credentials_version=(1 << 48) + secrets.randbits(48),
        created_at_s=call.now_s,
        tenant=tenant,
    )


def _require_all_permissions_of_user(call: Call, user: User) -> None:
    """Raise PermissionDenied if `user` has a permission that the caller lacks."""
    permission_granting.require_granted_permissions_held(
        call, grants.compute_user_grant(call.state, user), what=f"user {user.username}"
    )


async def create_user(call: Call) -> Response:
    """Create a user."""
    body = await call.decode_body(UserBody)
    permission_granting.authorise_permanent_grant(
        call, grants.compute_roles_grant(call.state, [body.role]), what=f"a user of role {body.role}"
    )
    user = await make_user(call, body.username, body.password, role=body.role)
    await call.propose(CreateUser(user=user))
    return Response(Message(id=user.id, name=user.username, message="User created successfully"), status=201)


async def delete_user(call: Call) -> Response:
    """Delete a user.

    Automations that the user owns are stopped, with an alert, if they run external code, send data out or have node
    access. The caller becomes the owner of the user's other automations. `warnings` names each affected object.
    """
    user_id, heir = call.path["user_id"], call.query.text("hand_to") or ""
    if user_id in call.state.users:
        _require_all_permissions_of_user(call, _require_user(call))
    if heir == user_id:
        raise InvalidRequest("parameter 'hand_to': expected a user other than the one being deleted")
    heir = heir and authorise_new_owner(call, heir, field="parameter 'hand_to'")
    warnings = describe_user_deletion_effects(call, user_id, heir)
    await call.propose(DeleteUser(user_id=user_id, heir=heir))
    return Response(Message(id=user_id, message="User deleted successfully", warnings=warnings))


async def set_password(call: Call) -> Response:
    """Set the password of a user, which revokes the user's tokens and API keys.

    Changing your own password requires the current one.
    """
    body = await call.decode_body(PasswordBody)
    if call.path["user_id"] == call.identity.user_id:
        await check_own_password(call, body.current_password, field="current_password")
    else:
        call.identity.authorise(_UPDATE)
        _require_all_permissions_of_user(call, _require_user(call))
        permission_granting.require_non_expiring_credentials(call, "a password")
    user = _require_user(call)
    password_hash = await _validate_and_hash_password(call, user.username, body.password)
    message = "Password changed successfully; existing tokens are no longer valid"
    if body.keep_api_keys:
        await call.propose(UpdateUser(user_id=user.id, password_hash=password_hash))
        return Response(Message(id=user.id, message=message))
    keys = sorted(call.state.api_keys[key_id].name for key_id in find_api_key_ids(call.state, user.id))
    await call.propose(plan_password_change(call.state, user.id, password_hash))
    return Response(Message(id=user.id, message=f"{message}, nor the API keys {', '.join(keys)}" if keys else message))


async def check_own_password(call: Call, password: str | None, *, field: str) -> None:
    """Verify the caller's current password. Raises PermissionDenied or LockedOut.

    Wrong guesses count towards the login lockout. Otherwise, a stolen API key could be used to guess the password
    indefinitely.
    """
    refusal = PermissionDenied(f"{field}: expected your current password")
    if password is None:
        raise refusal
    try:
        await call.services.authenticator.check_password(call.identity.username, password, call.address)
    except AuthenticationFailed:
        raise refusal from None


async def set_role(call: Call) -> Response:
    """Set the role of a user."""
    user, body = _require_user(call), await call.decode_body(RoleBody)
    _require_all_permissions_of_user(call, user)
    permission_granting.authorise_permanent_grant(
        call, grants.compute_roles_grant(call.state, [body.role]), what=f"a user of role {body.role}"
    )
    await call.propose(UpdateUser(user_id=user.id, role=body.role))
    return Response(Message(id=user.id, message="Role changed successfully"))


_USER = RouteTargetRow("users", "user_id")
ROUTES = (
    make_list_route(USER, "/users", "users.list_users", "List the users."),
    Route(
        method="POST",
        path="/users",
        access=Access.ADMIN,
        permission="users:create",
        handler=create_user,
        body=UserBody,
        answer=Message,
        status=201,
    ),
    make_detail_route(USER, "/users/{user_id}", _USER, "users.get_user", "Get a user."),
    Route(
        method="DELETE",
        path="/users/{user_id}",
        access=Access.ADMIN,
        permission="users:delete",
        handler=delete_user,
        parameters=(Parameter("hand_to", description="the user who gets all that acts for the deleted one"),),
        answer=Message,
        subject=_USER,
    ),
    Route(
        method="PUT",
        path="/users/{user_id}/password",
        access=Access.SELF,
        handler=set_password,
        body=PasswordBody,
        answer=Message,
        subject=_USER,
    ),
    Route(
        method="PUT",
        path="/users/{user_id}/role",
        access=Access.ADMIN,
        permission="users:update",
        handler=set_role,
        body=RoleBody,
        answer=Message,
        subject=_USER,
    ),
)
RESOURCE_TYPES = (USER,)
