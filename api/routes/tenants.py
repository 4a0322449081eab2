"""API routes for tenants: teams with their own namespaces, members and quotas.

A tenant's owner manages its members.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Any

from msgspec import UNSET, Struct, UnsetType, structs

from api.dispatch.backup_repository import use_repository
from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_list_route
from api.http.errors import Conflict, InvalidRequest, NotFound, PermissionDenied
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes import permission_granting
from api.routes.owners import describe_user_deletion_effects
from api.routes.tenant_bodies import GrantBody, MemberBody, NamespaceBody, QuotasBody, TenantBody, TenantUpdate
from api.routes.tenant_deletion import delete_tenant_with_contents
from api.routes.top_level_domains import is_top_level_domain
from api.routes.users import make_user
from api.views.tenant import (
    TenantDetail,
    TenantItem,
    TenantUsage,
    make_tenant_detail,
    make_tenant_item,
    make_tenant_usage,
    tenant_status,
)
from consensus.apply.user import has_access_beyond_tenant
from consensus.authorization import grants
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.commands import (
    AnyCommand,
    AssignNamespace,
    Batch,
    CreateTenant,
    CreateUser,
    DeleteTenant,
    DeleteUser,
    SetMember,
    SuspendTenant,
    UpdateTenant,
)
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import NAMESPACE_OWNERSHIPS
from consensus.model.namespace import DEFAULT, make_valid_name
from consensus.model.namespace_ownership import LEGACY, make_image_namespace
from consensus.model.tenant import Tenant
from consensus.model.user import Role
from consensus.queries.namespace_contents import is_namespace_in_use
from consensus.queries.namespace_ownership import find_ownerships, list_records
from consensus.store.state import State
from consensus.store.tables import list_keys

_READ = RequiredPermission(Access.VIEW, "tenants:read")
_UPDATE = RequiredPermission(Access.ADMIN, "tenants:update")
_CASCADE = Parameter("cascade", Kind.BOOLEAN, "delete everything in its namespaces, too, except volumes")
_VOLUMES = Parameter("volumes", Kind.BOOLEAN, "with `cascade`: delete the volumes with their data, too")


class TenantAnswer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    id: str
    name: str
    isolation_level: str
    message: str
    created_at: str | UnsetType = UNSET
    updated_at: str | UnsetType = UNSET
    owner_id: str | UnsetType = UNSET
    status: str | UnsetType = UNSET


class TenantNamespaceAnswer(Struct, frozen=True, kw_only=True):
    tenant_id: str
    namespace: str
    message: str


class TenantMessage(Struct, frozen=True, kw_only=True):
    tenant_id: str
    message: str


def _is_tenant_visible(context: ReadContext, key: str) -> bool:
    """Return whether the user is the tenant's owner or a member, or may read tenants cluster-wide."""
    tenant, user_id = context.state.tenants[key], context.identity.user_id
    return (
        context.identity.get_allowed_namespaces(_READ).everywhere
        or user_id == tenant.owner_id
        or user_id in tenant.members
    )


def _make_detail(context: ReadContext, tenant: Tenant) -> TenantDetail:
    is_admin = context.identity.get_allowed_namespaces(_UPDATE).everywhere
    return make_tenant_detail(context.state, tenant, context.now_s, with_earlier_owners=is_admin)


TENANT = ResourceType(
    name="Tenant",
    plural="tenants",
    permission="",
    access=Access.SELF,
    table="tenants",
    item=lambda context, key: make_tenant_item(context.state.tenants[key]),
    detail=lambda context, key: _make_detail(context, context.state.tenants[key]),
    type=TenantDetail,
    visible=_is_tenant_visible,
    listing=ListEndpointSpec("tenants", TenantItem),
)


def _require_visible_tenant(call: Call) -> Tenant:
    """Return the tenant named in the request path. Raises NotFound if it is missing or hidden from the user."""
    tenant_id = call.path["tenant_id"]
    tenant = call.state.tenants.get(tenant_id)
    if tenant is None or not _is_tenant_visible(ReadContext(call.deps, call.identity, call.state), tenant_id):
        raise NotFound(f"there is no tenant {tenant_id!r}")
    return tenant


def _require_tenant_as_owner_or_admin(call: Call) -> Tenant:
    """Return the tenant named in the request path, after checking that the user is its owner or an admin.

    Raises NotFound or PermissionDenied.
    """
    tenant = _require_visible_tenant(call)
    identity = call.identity
    # An API key counts as the owner only if it was created with the admin role in this tenant.
    is_unrestricted = all(key.tenants.get(tenant.id) == Role.ADMIN for key in identity.keys)
    if identity.user_id != tenant.owner_id or not is_unrestricted:
        identity.authorise(_UPDATE)
    return tenant


def _is_namespace_in_use(state: State, namespace: str) -> bool:
    # During an upgrade, older nodes would show the new owner what an earlier one has left.
    has_leftovers = state.feature_level < NAMESPACE_OWNERSHIPS and (
        any(list_records(state, namespace)) or bool(list_keys(state, "cluster_images", namespace))
    )
    return namespace == DEFAULT or has_leftovers or is_namespace_in_use(state, namespace)


def _authorise_namespace_assignment(call: Call, namespaces: Iterable[str]) -> None:
    """Raise PermissionDenied if any of `namespaces` is in use and the caller lacks admin permissions in it.

    Called before the namespaces are assigned to a tenant, whose owner gains those permissions.
    """
    used = [
        name
        for name in namespaces
        if call.state.find_tenant(name) is not None or _is_namespace_in_use(call.state, name)
    ]
    permission_granting.require_granted_permissions_held(
        call, grants.make_namespace_grant(Role.ADMIN, used), what="the tenant's owner"
    )


async def get_tenant(call: Call) -> Response:
    """Get a tenant with its quotas and members."""
    return Response(_make_detail(call.read_context, _require_visible_tenant(call)))


async def create_tenant(call: Call) -> Response:
    """Create a tenant."""
    body = await call.decode_body(TenantBody)
    raise_for_problems(body.problems())
    tenant = Tenant(
        id=body.id or make_valid_name("-".join(re.findall("[a-z0-9]+", body.name.lower())) or body.name),
        owner_id=body.owner_id or call.identity.user_id,
        created_at_s=call.now_s,
        updated_at_s=call.now_s,
        **{name: getattr(body, name) for name in _COPIED_FIELDS},
    )
    _authorise_namespace_assignment(call, tenant.namespaces)
    if tenant.owner_id != call.identity.user_id:
        permission_granting.require_non_expiring_credentials(call, "the tenant's owner")
    await call.propose(CreateTenant(tenant=tenant))
    answer = TenantAnswer(
        id=tenant.id,
        name=tenant.name,
        isolation_level=tenant.isolation_level,
        created_at=format_utc(tenant.created_at_s),
        owner_id=tenant.owner_id,
        status=tenant_status(tenant),
        message="Tenant created successfully",
    )
    return Response(answer, status=201)


_COPIED_FIELDS = ("name", "isolation_level", "resource_quotas", "defaults", "namespaces", "description", "labels")


async def update_tenant(call: Call) -> Response:
    """Update a tenant. Omitted fields are unchanged."""
    body = await call.decode_body(TenantUpdate, answer=TenantDetail)
    raise_for_problems(body.problems())
    tenant_id = call.path["tenant_id"]
    before = call.state.tenants.get(tenant_id)
    if before is not None and body.owner_id not in (None, before.owner_id):
        permission_granting.authorise_permanent_grant(
            call, grants.make_namespace_grant(Role.ADMIN, before.namespaces), what="the tenant's owner"
        )
    changes = {name: value for name, value in structs.asdict(body).items() if name != "resource_quotas"}
    quotas = None if body.resource_quotas is None else body.resource_quotas.get_set_fields()
    await call.propose(UpdateTenant(tenant_id=tenant_id, quotas=quotas, **changes))
    tenant = call.state.tenants[tenant_id]
    answer = TenantAnswer(
        id=tenant.id,
        name=tenant.name,
        isolation_level=tenant.isolation_level,
        updated_at=format_utc(tenant.updated_at_s),
        message="Tenant updated successfully",
    )
    return Response(answer)


async def delete_tenant(call: Call) -> Response:
    """Delete a tenant. Without `cascade`, its namespaces must be empty."""
    tenant = call.require_row_named_in_path(call.state.tenants, "tenant_id", "tenant")
    cascade, volumes = call.query.boolean(_CASCADE.name), call.query.boolean(_VOLUMES.name)
    if cascade:
        await delete_tenant_with_contents(call, tenant, volumes=volumes)
    else:
        await call.propose(DeleteTenant(tenant_id=tenant.id))
    warnings = [
        f"the volumes of namespace {name} remain, and its next tenant gets them together with its history."
        f" `hivemind volume ls -n {name}` lists them"
        for name in tenant.namespaces
        if list_keys(call.state, "volumes", name)
    ]
    return Response(Message(id=tenant.id, message="Tenant deleted successfully", warnings=warnings))


async def add_namespace(call: Call) -> Response:
    """Add a namespace to a tenant.

    The tenant's owner may only add a namespace that nothing uses or refers to. An admin may add any namespace.
    """
    tenant, body = _require_tenant_as_owner_or_admin(call), await call.decode_body(NamespaceBody)
    previous = call.state.find_tenant(body.namespace)
    if body.move:
        call.identity.authorise(_UPDATE)
    if (
        previous is not tenant
        and _is_namespace_in_use(call.state, body.namespace)
        and call.identity.get_allowed_namespaces(_UPDATE).nowhere
    ):
        raise PermissionDenied(
            f"namespace {body.namespace!r} is in use: adding it needs permission {_UPDATE.permission}, which role"
            " admin has"
        )
    if previous is not None and previous is not tenant and not body.move:
        raise Conflict(
            f"namespace {body.namespace!r} belongs to another tenant; an admin can move it with --move"
            " (`move` in the API)"
        )
    if (
        previous is None
        and is_top_level_domain(body.namespace)
        and call.identity.get_allowed_namespaces(_UPDATE).nowhere
    ):
        raise PermissionDenied(
            f"namespace {body.namespace!r} is a top-level domain, and its services would shadow names such as"
            f" example.{body.namespace}: choose another name, such as {tenant.id}-dev, or ask an admin"
        )
    _authorise_namespace_assignment(call, [body.namespace])
    moved_from = previous.id if previous is not None and body.move else ""
    await call.propose(AssignNamespace(tenant_id=tenant.id, namespace=body.namespace, previous=moved_from))
    answer = TenantNamespaceAnswer(
        tenant_id=tenant.id, namespace=body.namespace, message="Namespace added successfully"
    )
    return Response(answer)


async def grant_earlier_data(call: Call) -> Response:
    """Give a tenant the data of an earlier owner of one of its namespaces. A grant cannot be revoked."""
    tenant, body = (
        call.require_row_named_in_path(call.state.tenants, "tenant_id", "tenant"),
        await call.decode_body(GrantBody),
    )
    call.require_row_unchanged("tenants", tenant.id)
    namespace = call.path["namespace"]
    if namespace not in tenant.namespaces:
        raise NotFound(f"tenant {tenant.id!r} has no namespace {namespace[:70]!r}")
    # Only users who can read the data themselves may pass it on.
    call.identity.authorise_in_namespace(VIEW_ENV, None)
    if not await _is_known_ownership(call, namespace, body.ownership):
        raise InvalidRequest(
            f"ownership: expected the ID of an earlier ownership of namespace {namespace!r}, got {body.ownership!r}"
        )
    await call.propose(AssignNamespace(tenant_id=tenant.id, namespace=namespace, grants=(body.ownership,)))
    call.warnings += _warn_of_unmoved_images(call.state, namespace)
    return Response(TenantNamespaceAnswer(tenant_id=tenant.id, namespace=namespace, message="Earlier data granted"))


def _warn_of_unmoved_images(state: State, namespace: str) -> Iterator[str]:
    current = find_ownerships(state, namespace).current
    holders = (make_image_namespace(namespace, each) for each in (*current.granted, *current.inherited))
    for image in map(state.cluster_images.__getitem__, list_keys(state, "cluster_images", *holders)):
        if image.digest:
            yield f"image {image.name} stays in namespace {image.namespace}, because {namespace} has one with that name"


async def _is_known_ownership(call: Call, namespace: str, ownership_id: str) -> bool:
    if ownership_id in (LEGACY, *(each.id for each in find_ownerships(call.state, namespace).ownerships)):
        return True
    if call.state.backup_policy is None:
        return False
    # The repository also has the ownerships of other clusters, and those that began after a recovered state backup.
    with use_repository(call) as repository:
        return any(each.ownership == ownership_id for each in (await repository.list_points(namespace)).points)


async def remove_namespace(call: Call) -> Response:
    """Remove a namespace from a tenant. Its contents are kept."""
    tenant_id, namespace = call.path["tenant_id"], call.path["namespace"]
    await call.propose(AssignNamespace(tenant_id=tenant_id, namespace=namespace, assigned=False))
    answer = TenantNamespaceAnswer(tenant_id=tenant_id, namespace=namespace, message="Namespace removed successfully")
    return Response(answer)


async def update_quotas(call: Call) -> Response:
    """Update the quotas of a tenant.

    Omitted quotas are unchanged, and null removes a quota. Running containers are not affected.
    """
    body = await call.decode_body(QuotasBody)
    raise_for_problems(body.problems())
    tenant_id = call.path["tenant_id"]
    await call.propose(UpdateTenant(tenant_id=tenant_id, quotas=body.get_set_fields()))
    return Response(TenantMessage(tenant_id=tenant_id, message="Resource quotas updated successfully"))


async def get_usage(call: Call) -> Response:
    """Get the resource usage that counts against a tenant's quotas."""
    tenant = _require_visible_tenant(call)
    return Response(make_tenant_usage(call.state, tenant, call.now_s))


async def suspend_tenant(call: Call) -> Response:
    """Suspend a tenant, which stops its containers. Specs and data are kept, and nothing new can be created."""
    return await _set_tenant_suspended(call, suspended=True)


async def resume_tenant(call: Call) -> Response:
    """Resume a suspended tenant, which starts its containers again."""
    return await _set_tenant_suspended(call, suspended=False)


async def _set_tenant_suspended(call: Call, *, suspended: bool) -> Response:
    tenant_id = call.path["tenant_id"]
    await call.propose(SuspendTenant(tenant_id=tenant_id, suspended=suspended))
    done = "suspended" if suspended else "resumed"
    return Response(TenantMessage(tenant_id=tenant_id, message=f"Tenant {done} successfully"))


async def set_member(call: Call) -> Response:
    """Give a user a role in a tenant, optionally creating the user."""
    tenant, body = _require_tenant_as_owner_or_admin(call), await call.decode_body(MemberBody)
    permission_granting.authorise_permanent_grant(
        call, grants.make_namespace_grant(body.role, tenant.namespaces), what="a member"
    )
    commands: list[AnyCommand] = []
    if body.password is not None:
        user = await make_user(call, body.username, body.password, role="", tenant=tenant.id)
        commands.append(CreateUser(user=user))
    elif body.username not in call.state.users:
        raise NotFound(f"there is no user {body.username!r}; give a password to create it")
    commands.append(SetMember(tenant_id=tenant.id, user_id=body.username, role=body.role))
    await call.propose(Batch(commands=commands))
    return Response(TenantMessage(tenant_id=tenant.id, message=f"{body.username} is {body.role} of the tenant"))


async def remove_member(call: Call) -> Response:
    """Remove a member from a tenant. A user who was created for the tenant and has no other permissions is deleted."""
    tenant, user_id = _require_tenant_as_owner_or_admin(call), call.path["user_id"]
    if user_id not in tenant.members:
        raise NotFound(f"tenant {tenant.id!r} has no member {user_id!r}")
    user = call.state.users[user_id]
    own = user.tenant == tenant.id and not has_access_beyond_tenant(call.state, user, tenant.id)
    fates = describe_user_deletion_effects(call, user_id) if own else []
    await call.propose(DeleteUser(user_id=user_id) if own else SetMember(tenant_id=tenant.id, user_id=user_id))
    return Response(TenantMessage(tenant_id=tenant.id, message="; ".join([f"{user_id} has left the tenant", *fates])))


_TENANT = RouteTargetRow("tenants", "tenant_id")


def _make_tenant_route(method: str, path: str, handler: Any, **more: Any) -> Route[Call]:
    subject = _TENANT if "{tenant_id}" in path else None
    return Route(method=method, path=path, handler=handler, subject=subject, **more)


_ADMIN_UPDATES = {"access": Access.ADMIN, "permission": "tenants:update"}
ROUTES = (
    make_list_route(TENANT, "/tenants", "tenants.list_tenants", "List the tenants that you may see."),
    _make_tenant_route(
        "POST",
        "/tenants",
        create_tenant,
        access=Access.ADMIN,
        permission="tenants:create",
        body=TenantBody,
        answer=TenantAnswer,
        status=201,
    ),
    _make_tenant_route("GET", "/tenants/{tenant_id}", get_tenant, access=Access.SELF, answer=TenantDetail),
    _make_tenant_route(
        "PUT", "/tenants/{tenant_id}", update_tenant, body=TenantUpdate, answer=TenantAnswer, **_ADMIN_UPDATES
    ),
    _make_tenant_route(
        "DELETE",
        "/tenants/{tenant_id}",
        delete_tenant,
        access=Access.ADMIN,
        permission="tenants:delete",
        parameters=(_CASCADE, _VOLUMES),
        answer=Message,
    ),
    _make_tenant_route(
        "POST",
        "/tenants/{tenant_id}/namespaces",
        add_namespace,
        access=Access.SELF,
        body=NamespaceBody,
        answer=TenantNamespaceAnswer,
    ),
    _make_tenant_route(
        "DELETE",
        "/tenants/{tenant_id}/namespaces/{namespace}",
        remove_namespace,
        answer=TenantNamespaceAnswer,
        **_ADMIN_UPDATES,
    ),
    _make_tenant_route(
        "POST",
        "/tenants/{tenant_id}/namespaces/{namespace}/grants",
        grant_earlier_data,
        body=GrantBody,
        answer=TenantNamespaceAnswer,
        **_ADMIN_UPDATES,
    ),
    _make_tenant_route(
        "PUT", "/tenants/{tenant_id}/quotas", update_quotas, body=QuotasBody, answer=TenantMessage, **_ADMIN_UPDATES
    ),
    _make_tenant_route("GET", "/tenants/{tenant_id}/usage", get_usage, access=Access.SELF, answer=TenantUsage),
    _make_tenant_route("POST", "/tenants/{tenant_id}/suspend", suspend_tenant, answer=TenantMessage, **_ADMIN_UPDATES),
    _make_tenant_route("POST", "/tenants/{tenant_id}/resume", resume_tenant, answer=TenantMessage, **_ADMIN_UPDATES),
    _make_tenant_route(
        "POST", "/tenants/{tenant_id}/members", set_member, access=Access.SELF, body=MemberBody, answer=TenantMessage
    ),
    _make_tenant_route(
        "DELETE", "/tenants/{tenant_id}/members/{user_id}", remove_member, access=Access.SELF, answer=TenantMessage
    ),
)
RESOURCE_TYPES = (TENANT,)
