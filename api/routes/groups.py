"""API routes for user groups. Members have the group's roles in addition to their own."""

from typing import Annotated

from msgspec import Meta, Struct, field

from api.dispatch.call import Call
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import InvalidRequest
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes import permission_granting
from api.routes.roles import RoleName
from consensus.authorization import grants
from consensus.authorization.access import Access
from consensus.commands import CreateGroup, DeleteGroup, UpdateGroup
from consensus.encoding.timestamp import format_utc
from consensus.model.access import Group

Names = Annotated[list[str], Meta(max_length=1000)]


class GroupBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to create a group. `members` lists user IDs."""

    name: RoleName
    roles: Names = field(default_factory=list)
    members: Names = field(default_factory=list)


class GroupUpdate(Struct, frozen=True, forbid_unknown_fields=True):
    roles: Names
    members: Names


class GroupItem(Struct, frozen=True, kw_only=True):
    """A group, whose members have its roles in addition to their own.

    Attributes:
        members: the members' user IDs.
    """

    name: str
    roles: list[str]
    members: list[str]
    created_at: str


def make_group_item(group: Group) -> GroupItem:
    return GroupItem(
        name=group.name, roles=group.roles, members=group.members, created_at=format_utc(group.created_at_s)
    )


GROUP = ResourceType(
    name="Group",
    plural="groups",
    permission="groups:read",
    table="groups",
    item=lambda context, key: make_group_item(context.state.groups[key]),
    listing=ListEndpointSpec("groups", GroupItem),
    access=Access.ADMIN,
)


async def _propose_group_change(call: Call, command: CreateGroup | UpdateGroup) -> None:
    """Propose a group change, after checking that the client may grant its roles.

    If the cluster refuses, the error starts with the name of the invalid field.

    The state machine cannot add the field, because its responses are stored and must be identical in all versions.
    """
    group = command.group
    permission_granting.authorise_permanent_grant(
        call, grants.compute_roles_grant(call.state, group.roles), what=f"group {group.name}"
    )
    try:
        await call.propose(command)
    except InvalidRequest as error:
        for name, start in (("roles", "there is no role "), ("members", "there is no user ")):
            if error.message.startswith(start):
                raise InvalidRequest(f"{name}: {error.message}") from None
        raise


def _require_client_has_group_access(call: Call, name: str) -> None:
    """Raise PermissionDenied if the group exists and has a permission that the client lacks."""
    if (group := call.state.groups.get(name)) is not None:
        permission_granting.require_granted_permissions_held(
            call, grants.compute_roles_grant(call.state, group.roles), what=f"group {name}"
        )


async def create_group(call: Call) -> Response:
    """Create a group."""
    body = await call.decode_body(GroupBody)
    group = Group(name=body.name, roles=body.roles, members=body.members, created_at_s=call.now_s)
    await _propose_group_change(call, CreateGroup(group=group))
    return Response(Message(name=body.name, message="Group created successfully"), status=201)


async def update_group(call: Call) -> Response:
    """Replace the roles and members of a group."""
    name, body = call.path["group_name"], await call.decode_body(GroupUpdate, answer=GroupItem)
    group = Group(name=name, roles=body.roles, members=body.members, created_at_s=call.now_s)
    _require_client_has_group_access(call, name)
    await _propose_group_change(call, UpdateGroup(group=group))
    return Response(Message(name=name, message="Group updated successfully"))


async def delete_group(call: Call) -> Response:
    """Delete a group."""
    name = call.path["group_name"]
    _require_client_has_group_access(call, name)
    await call.propose(DeleteGroup(name=name))
    return Response(Message(name=name, message="Group deleted successfully"))


_GROUP = RouteTargetRow("groups", "group_name")
ROUTES = (
    make_list_route(GROUP, "/groups", "groups.list_groups", "List the groups."),
    Route(
        method="POST",
        path="/groups",
        access=Access.ADMIN,
        permission="groups:create",
        handler=create_group,
        body=GroupBody,
        answer=Message,
        status=201,
    ),
    make_detail_route(GROUP, "/groups/{group_name}", _GROUP, "groups.get_group", "Get a group."),
    Route(
        method="PUT",
        path="/groups/{group_name}",
        access=Access.ADMIN,
        permission="groups:update",
        handler=update_group,
        body=GroupUpdate,
        answer=Message,
        subject=_GROUP,
    ),
    Route(
        method="DELETE",
        path="/groups/{group_name}",
        access=Access.ADMIN,
        permission="groups:delete",
        handler=delete_group,
        answer=Message,
        subject=_GROUP,
    ),
)
RESOURCE_TYPES = (GROUP,)
