"""API routes for the built-in roles (admin, operator, viewer) and custom roles (named permission sets)."""

from typing import Annotated

from msgspec import Meta, Struct

from api.admission.host_access.privileged_containers import explain_process_engine_limits
from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes import permission_granting
from consensus.authorization import grants
from consensus.authorization.access import RESOURCES, VERBS, Access
from consensus.authorization.scopes import resolve_scope
from consensus.commands import CreateRole, DeleteRole, UpdateRole
from consensus.encoding.timestamp import format_utc
from consensus.model.access import ANY, OwnRole, Permission
from consensus.model.user import Role
from consensus.store.state import State

RoleName = Annotated[str, Meta(pattern=r"^[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$", max_length=63)]
Permissions = Annotated[list[Permission], Meta(max_length=200)]
Description = Annotated[str, Meta(max_length=500)]
_BUILT_IN = {
    Role.VIEWER.value: "everything may be looked at, but for users and the audit log",
    Role.OPERATOR.value: "apps, services and volumes may be changed",
    Role.ADMIN.value: "everything",
}


class RoleBody(Struct, frozen=True, forbid_unknown_fields=True):
    __schema_name__ = "api.routes.roles.RoleBody"

    name: RoleName
    permissions: Permissions
    description: Description = ""


class RoleUpdate(Struct, frozen=True, forbid_unknown_fields=True):
    permissions: Permissions
    description: Description = ""


class RoleItem(Struct, frozen=True, kw_only=True):
    """A role.

    Attributes:
        permissions: empty for built-in roles, whose permissions are implied by their access level.
    """

    name: str
    description: str
    built_in: bool
    permissions: list[Permission]
    created_at: str | None


def make_role_item(state: State, name: str) -> RoleItem:
    """Return the API representation of a custom or built-in role. Raises KeyError if there is no such role."""
    if (role := state.roles.get(name)) is None:
        return RoleItem(name=name, description=_BUILT_IN[name], built_in=True, permissions=[], created_at=None)
    return RoleItem(
        name=role.name,
        description=role.description,
        built_in=False,
        permissions=role.permissions,
        created_at=format_utc(role.created_at_s),
    )


def _list_permission_problems(permissions: list[Permission]) -> list[tuple[str, str]]:
    problems = []
    for i, permission in enumerate(permissions):
        if permission.verb not in (ANY, *VERBS):
            problems.append((f"permissions[{i}].verb", f"expected one of *, {', '.join(VERBS)}"))
        if permission.resource not in (ANY, *RESOURCES):
            problems.append((f"permissions[{i}].resource", f"expected one of *, {', '.join(RESOURCES)}"))
        kind, _, name = permission.scope.partition("/")
        if permission.scope != ANY and not (kind in ("namespace", "tenant") and name):
            problems.append((f"permissions[{i}].scope", "expected *, namespace/<name> or tenant/<id>"))
    return problems


ROLE = ResourceType(
    name="Role",
    plural="roles",
    permission="roles:read",
    has=lambda state, key: key in state.roles or key in _BUILT_IN,
    order=lambda state: [*_BUILT_IN, *sorted(state.roles)],
    item=lambda context, key: make_role_item(context.state, key),
    listing=ListEndpointSpec("roles", RoleItem),
    access=Access.ADMIN,
)


def _warn_about_process_engine(call: Call, role: OwnRole) -> str:
    """Return a warning to append to the response message, or an empty string.

    There is a warning if the role may write only in specific namespaces, and some nodes use the process engine. That
    engine runs apps as plain processes instead of containers.
    """
    scopes = (resolve_scope(call.state, each.scope) for each in role.permissions if each.verb != "read")
    note = explain_process_engine_limits(call.state, {namespace for scope in scopes for namespace in scope or ()})
    return f". {note}" if note else ""


async def create_role(call: Call) -> Response:
    """Create a role."""
    body = await call.decode_body(RoleBody)
    raise_for_problems(_list_permission_problems(body.permissions))
    role = OwnRole(name=body.name, permissions=body.permissions, description=body.description, created_at_s=call.now_s)
    permission_granting.require_granted_permissions_held(
        call, grants.make_custom_role_grant(call.state, body.permissions), what=f"role {body.name}"
    )
    await call.propose(CreateRole(role=role))
    return Response(
        Message(name=body.name, message=f"Role created successfully{_warn_about_process_engine(call, role)}"),
        status=201,
    )


async def update_role(call: Call) -> Response:
    """Replace the permissions and the description of a role."""
    name, body = call.path["role_name"], await call.decode_body(RoleUpdate, answer=RoleItem)
    raise_for_problems(_list_permission_problems(body.permissions))
    role = OwnRole(name=name, permissions=body.permissions, description=body.description, created_at_s=call.now_s)
    if name in call.state.roles:
        permission_granting.require_granted_permissions_held(
            call, grants.compute_roles_grant(call.state, [name]), what=f"role {name}"
        )
    permission_granting.authorise_permanent_grant(
        call, grants.make_custom_role_grant(call.state, body.permissions), what=f"role {name}"
    )
    await call.propose(UpdateRole(role=role))
    return Response(Message(name=name, message=f"Role updated successfully{_warn_about_process_engine(call, role)}"))


async def delete_role(call: Call) -> Response:
    """Delete a role that is not built in."""
    name = call.path["role_name"]
    await call.propose(DeleteRole(name=name))
    return Response(Message(name=name, message="Role deleted successfully"))


_ROLE = RouteTargetRow("roles", "role_name")
ROUTES = (
    make_list_route(ROLE, "/roles", "roles.list_roles", "List the roles, built-in ones included."),
    Route(
        method="POST",
        path="/roles",
        access=Access.ADMIN,
        permission="roles:create",
        handler=create_role,
        body=RoleBody,
        answer=Message,
        status=201,
    ),
    make_detail_route(ROLE, "/roles/{role_name}", _ROLE, "roles.get_role", "Get a role."),
    Route(
        method="PUT",
        path="/roles/{role_name}",
        access=Access.ADMIN,
        permission="roles:update",
        handler=update_role,
        body=RoleUpdate,
        answer=Message,
        subject=_ROLE,
    ),
    Route(
        method="DELETE",
        path="/roles/{role_name}",
        access=Access.ADMIN,
        permission="roles:delete",
        handler=delete_role,
        answer=Message,
        subject=_ROLE,
    ),
)
RESOURCE_TYPES = (ROLE,)
