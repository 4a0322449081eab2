"""API routes for the owners of automations, such as pipelines, scheduled jobs and backup schedules.

An automation runs unattended, with the permissions of the user who owns it. These routes list the owners, transfer
ownership, and grant node access (permission to run with privileges on the host).
"""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from api.admission.host_access.privileged_containers import PERMISSION, format_field_path_list
from api.dispatch.call import Call
from api.http.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    require_feature_level,
)
from api.http.responses import Response
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes import permission_granting
from api.views.automation_owner import OwnedItem, describe_automation
from api.views.struct_fields import extract_struct_fields
from consensus.apply.ownership import plan_ownership_after_user_deletion
from consensus.authorization import grants
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.commands import SetOwnership
from consensus.log.feature_levels import OWNERS
from consensus.model.namespace import strip_namespace
from consensus.model.ownership import OWNED_TABLES, AuthorRights, DelegateKind, NodePower, Ownership, Person
from consensus.queries.security import owner_authorization
from consensus.queries.security.delegates import Delegate, find_delegate, list_delegates
from consensus.store.state import State
from consensus.store.tables import list_keys

_READ_PERMISSIONS: dict[DelegateKind, RequiredPermission] = {
    "pipeline": RequiredPermission(Access.VIEW, "apps:read"),
    "job": RequiredPermission(Access.VIEW, "jobs:read"),
    "backup-schedule": RequiredPermission(Access.VIEW, "volumes:read"),
    "image-updates": RequiredPermission(Access.VIEW, "apps:read"),
    "alert-receiver": RequiredPermission(Access.VIEW, "alert-receivers:read"),
    "export": RequiredPermission(Access.VIEW, "cluster:read"),
}
_AUTOMATED_FEATURE_BY_KIND = {"job": "schedule", "image-updates": "image_updates", "export": "endpoint"}


class OwnerBody(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request to change an automation's owner or node access. If both are omitted, you become the owner.

    Attributes:
        owner: the user on whose behalf the automation runs from now on. Naming another user requires the permission
            ``users:update``.
        node_power: true grants the automation your node access (privileges on the host), and false revokes it from a
            pipeline. If the automation has no valid owner, you also become its owner.
    """

    owner: Annotated[str, Meta(min_length=1, max_length=255)] | None = None
    node_power: bool | None = None


class OwnerAnswer(OwnedItem, frozen=True, kw_only=True):
    """An automation after a change of its owner or node access.

    Attributes:
        warnings: if the automation has node access, who else can influence what it runs.
    """

    message: str
    warnings: list[str]


async def list_owned(call: Call) -> Response:
    """List automations and their owners.

    Automations are pipelines, schedules, image updates, alert receivers and exports. The `owner` filter also matches
    automations for which that user chose a destination or granted node access.
    """
    state, now_s = call.state, call.now_s
    reaches = {kind: call.identity.get_allowed_namespaces(need) for kind, need in _READ_PERMISSIONS.items()}
    visible = [each for each in list_delegates(state) if reaches[each.kind].holds(each.namespace)]
    request = call.parse_list_options()
    filters = (
        *request.drop_filters("owner").filters,
        *(partial(_is_responsible_for_automation, user) for user in request.list_filter_values("owner")),
    )
    return await call.paginate_without_permission_check(
        visible, lambda each: describe_automation(state, each, now_s), replace(request, filters=filters)
    )


def _is_responsible_for_automation(user_id: str, item: OwnedItem) -> bool:
    return user_id in item.responsible


async def _set_owner(call: Call, kind: DelegateKind, key: str) -> Response:
    body = await call.decode_body(OwnerBody) if await call.has_body() else OwnerBody()
    state = call.state
    if kind != "export" and key not in getattr(state, OWNED_TABLES[kind]):
        raise NotFound(f"there is no {OWNED_TABLES[kind].removesuffix('s').replace('_', ' ')} {key!r}")
    require_feature_level(state.feature_level, OWNERS)
    if (delegate := find_delegate(state, kind, key)) is None:
        raise Conflict(
            f"{strip_namespace(key)!r} has no owner, because it has no {_AUTOMATED_FEATURE_BY_KIND.get(kind, 'stack')}"
        )
    known = owner_authorization.find_ownership(state, delegate)
    is_stack = kind == "pipeline" and state.pipelines[key].spec.stack_config is not None
    client = Person(user_id=call.identity.user_id, key_id=(call.identity.key_id or "") if is_stack else "")
    kept = _find_owner_to_keep(call, delegate, known, body)
    row = Ownership(
        kind=kind,
        key=key,
        owner=kept or _choose_owner(call, body.owner, client),
        node_power=_choose_node_access(call, delegate, known, body.node_power, client),
        chosen_by=known.chosen_by if kept and known else {},
    )
    if fault := owner_authorization.explain_authorization_failure(state, delegate, row, call.now_s):
        advice = (
            "; node_power grants it yours"
            if owner_authorization.relies_on_node_privileges(delegate, row) and not body.node_power
            else ""
        )
        raise Conflict(f"{delegate.display_name} could not act, because {fault}{advice}")
    rights = None if kept or row.owner is None or kind != "pipeline" else _find_owner_permission_level(state, row.owner)
    await call.propose(SetOwnership(row, rights))
    item = describe_automation(call.state, delegate, call.now_s)
    warnings = list(_list_node_access_warnings(state, delegate)) if item.node_power else []
    power = "with" if item.node_power else "without"
    message = f"{kind} {item.name} acts for {item.owner}, {power} node access"
    return Response(OwnerAnswer(**extract_struct_fields(OwnedItem, item), message=message, warnings=warnings))


def _find_owner_to_keep(call: Call, delegate: Delegate, known: Ownership | None, body: OwnerBody) -> Person | None:
    """Return the automation's current owner if it is to be kept.

    It is kept if the request changes only node access and that owner is still valid.
    """
    if known is None or body.owner is not None or body.node_power is None:
        return None
    return None if owner_authorization.find_owner_fault(call.state, delegate, known, call.now_s) else known.owner


def _choose_owner(call: Call, name: str | None, client: Person) -> Person:
    """Return the new owner: the user `name`, or the caller by default.

    Raises PermissionDenied or InvalidRequest.
    """
    if name in (None, client.user_id):
        return client
    call.identity.authorise(RequiredPermission(Access.ADMIN, "users:update"))
    return Person(user_id=authorise_new_owner(call, name or "", field="owner"))


def authorise_new_owner(call: Call, name: str, *, field: str) -> str:
    """Check that the caller may make the user `name` an owner of automations, and return that user's ID.

    Raises InvalidRequest or PermissionDenied.
    """
    user = call.state.users.get(name)
    if user is None:
        raise InvalidRequest(f"{field}: expected the name of a user, got {name[:80]!r}")
    permission_granting.require_granted_permissions_held(
        call, grants.compute_user_grant(call.state, user), what=f"user {user.username}"
    )
    return user.id


def describe_user_deletion_effects(call: Call, user_id: str, heir: str = "") -> list[str]:
    """Describe how deleting a user affects each automation that runs on their behalf.

    Raises Conflict if `heir`, the new owner, lacks the permissions for one of the automations.
    """
    if call.state.feature_level < OWNERS:
        return []
    lines = []
    for delegate, row in plan_ownership_after_user_deletion(
        call.state, user_id, heir=heir, deleter=call.identity.user_id
    ):
        fault = owner_authorization.explain_authorization_failure(call.state, delegate, row, call.now_s)
        if fault and heir and (row.owner == Person(user_id=heir) or heir in row.chosen_by.values()):
            raise Conflict(f"parameter 'hand_to': {delegate.display_name} could not act for {heir}, because {fault}")
        if fault:
            lines.append(
                f"{delegate.display_name} has stopped;"
                f" `{owner_authorization.format_owner_set_command(delegate, row)}` adopts it"
            )
        elif row.owner is not None:
            lines.append(f"{delegate.display_name} keeps running for {row.owner.user_id}")
    return lines


def _choose_node_access(
    call: Call, delegate: Delegate, known: Ownership | None, wanted: bool | None, client: Person
) -> NodePower | None:
    """Return the node access that the automation will have after the request.

    Raises PermissionDenied or InvalidRequest.
    """
    is_powerful = owner_authorization.relies_on_node_privileges(delegate, known)
    if (wanted or is_powerful) and not call.author.may_grant_node_access:
        raise PermissionDenied(f"node_power: node access needs permission {PERMISSION}")
    if delegate.kind != "pipeline" and wanted not in (None, is_powerful):
        has = "has" if is_powerful else "has no"
        raise InvalidRequest(
            f"node_power: {delegate.display_name} {has} node access through its settings; change those"
        )
    if wanted is not None:
        return NodePower(by=client) if wanted else None
    if is_powerful:
        return NodePower(by=client) if known is None else known.node_power
    return None


def _find_owner_permission_level(state: State, owner: Person) -> AuthorRights:
    is_everywhere = all(
        grant.find_allowed_namespaces(VIEW_ENV).everywhere for grant in owner_authorization.list_grants(state, owner)
    )
    return "cluster" if is_everywhere else "namespaces"


def _list_node_access_warnings(state: State, delegate: Delegate) -> Iterator[str]:
    """Yield warnings about users without node access who can influence what a privileged automation runs."""
    if delegate.kind == "backup-schedule":
        return
    if delegate.kind == "pipeline":
        spec = state.pipelines[delegate.key].spec
        place = "a matching tag" if spec.effective_triggers.tags else f"branch {spec.branch}"
        yield f"whoever can push to {place} of {spec.repository_url} now has node access"
        if secrets := sorted(set(spec.secrets.values())):
            yield f"it reads the secrets {', '.join(secrets)}, which only admins can change from now on"
    held = [key.partition("/")[2] for key in list_keys(state, "cluster_images", delegate.namespace or "")]
    if held:
        yield f"others may have stored the images that it can take from the cluster: {format_field_path_list(held)}"
    yield (
        f"whoever can push to the registries of its images, or write to the volumes of namespace {delegate.namespace},"
        f" can influence {strip_namespace(delegate.key)}; its variables and the secrets and config files"
        " that it mounts need an"
        " admin"
    )


async def set_pipeline_owner(call: Call) -> Response:
    """Set the owner of a pipeline or a stack from git, or grant it node access."""
    return await _set_owner(call, "pipeline", call.path["id"])


async def set_job_owner(call: Call) -> Response:
    """Set the owner of a scheduled job."""
    return await _set_owner(call, "job", call.path["name"])


async def set_backup_schedule_owner(call: Call) -> Response:
    """Set the owner of a backup schedule."""
    return await _set_owner(call, "backup-schedule", call.path["name"])


async def set_image_updates_owner(call: Call) -> Response:
    """Set the owner of an app's automatic image updates."""
    return await _set_owner(call, "image-updates", call.path["app_name"])


async def set_alert_receiver_owner(call: Call) -> Response:
    """Set the owner of an alert receiver."""
    return await _set_owner(call, "alert-receiver", call.path["receiver_name"])


async def set_logging_owner(call: Call) -> Response:
    """Set the owner of the log export."""
    return await _set_owner(call, "export", "logging")


async def set_tracing_owner(call: Call) -> Response:
    """Set the owner of the trace export."""
    return await _set_owner(call, "export", "tracing")


def _make_route(
    path: str,
    handler: Callable[[Call], Awaitable[Response]],
    need: RequiredPermission,
    kind: DelegateKind,
    variable: str = "",
) -> Route[Call]:
    return Route(
        method="PUT",
        path=f"{path}/owner",
        access=need.access,
        permission=need.permission,
        handler=handler,
        body=OwnerBody,
        answer=OwnerAnswer,
        owner=RouteTargetRow(OWNED_TABLES[kind], variable) if variable else None,
        batchable=False,
    )


_CHANGE_CLUSTER = RequiredPermission(Access.ADMIN, "cluster:update")
ROUTES = (
    Route(
        method="GET",
        path="/owners",
        access=Access.SELF,
        handler=list_owned,
        listing=ListEndpointSpec("objects", OwnedItem),
    ),
    _make_route("/cicd/pipelines/{id}", set_pipeline_owner, VIEW_ENV, "pipeline", "id"),
    _make_route("/jobs/{name}", set_job_owner, RequiredPermission(Access.OPERATE, "jobs:update"), "job", "name"),
    _make_route(
        "/backup-schedules/{name}",
        set_backup_schedule_owner,
        RequiredPermission(Access.OPERATE, "volumes:update"),
        "backup-schedule",
        "name",
    ),
    _make_route("/apps/{app_name}/image-updates", set_image_updates_owner, VIEW_ENV, "image-updates", "app_name"),
    _make_route(
        "/alert-receivers/{receiver_name}",
        set_alert_receiver_owner,
        RequiredPermission(Access.ADMIN, "alert-receivers:update"),
        "alert-receiver",
        "receiver_name",
    ),
    _make_route("/observability/logging", set_logging_owner, _CHANGE_CLUSTER, "export"),
    _make_route("/observability/tracing", set_tracing_owner, _CHANGE_CLUSTER, "export"),
)
