"""API routes to list, create, update and delete services, which balance traffic across endpoints.

An app's own service is created and deleted together with the app, and its endpoints track the status of the app's
containers.
"""

from collections.abc import Iterator

from msgspec import UNSET, Struct, UnsetType

from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import InvalidRequest
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.views.service import ServiceDetail, ServiceItem, make_service_detail, make_service_item
from consensus.authorization.access import Access
from consensus.commands import CreateService, DeleteService, UpdateService
from consensus.model.namespace import DEFAULT, Name, Reference, strip_namespace
from consensus.model.overlay_network import Network
from consensus.model.service import ServiceChange, ServiceCheck, Strategy
from consensus.model.sizes_and_durations import duration_problems

PROTOCOLS = ("http", "https", "tcp", "command")
_NULL_KEEPS_CHECK = 'health_check: null keeps the current check; {"disable": true} removes it'


class _GivenCheck(Struct, frozen=True):
    """The part of an update that tells a null health check from an omitted one."""

    health_check: ServiceCheck | UnsetType | None = UNSET


class CreateBody(ServiceChange, frozen=True, kw_only=True):
    """The request to create a standalone service, which belongs to no app.

    Its endpoints are those listed here, plus the replicas of any apps that refer to the service.
    """

    __schema_name__ = "api.routes.services.CreateBody"

    name: Reference
    namespace: Name = DEFAULT


SERVICE = ResourceType(
    name="Service",
    plural="services",
    permission="services:read",
    table="services",
    item=lambda context, key: make_service_item(context.state, context.state.services[key]),
    detail=lambda context, key: make_service_detail(context.state, context.state.services[key]),
    listing=ListEndpointSpec("services", ServiceItem),
    type=ServiceDetail,
    hidden=frozenset({"apps"}),
)


async def create_service(call: Call) -> Response:
    """Create a service that belongs to no app."""
    body = await call.with_resolved_namespace(await call.decode_body(CreateBody))
    raise_for_problems(_list_service_problems(body, Strategy.ROUND_ROBIN, _get_service_ip_range(call)))
    await call.propose(CreateService(name=body.name, namespace=body.namespace, **body.get_changed_settings()))
    return Response(Message(name=body.name, message="Service created successfully"), status=201)


async def update_service(call: Call) -> Response:
    """Update a service. Omitted and null fields are unchanged."""
    name = call.path["service_name"]
    body = await call.decode_body(ServiceChange)
    service = call.state.services.get(name)
    # Null cannot remove the check, because released versions document that it keeps the value.
    if service and service.health_check and not body.health_check and await _has_null_check(call):
        if not body.get_changed_settings():
            raise InvalidRequest(_NULL_KEEPS_CHECK)
        call.warnings.append(_NULL_KEEPS_CHECK)
    if not body.get_changed_settings():
        raise InvalidRequest(f"expected at least one of {', '.join(ServiceChange.__struct_fields__)}")
    strategy = Strategy.ROUND_ROBIN if service is None else service.load_balancing_strategy
    raise_for_problems(_list_service_problems(body, strategy, _get_service_ip_range(call)))
    await call.propose(UpdateService(name=name, **body.get_changed_settings()))
    return Response(Message(name=strip_namespace(name), message="Service updated successfully"))


async def delete_service(call: Call) -> Response:
    """Delete a service that no app uses."""
    name = call.path["service_name"]
    await call.propose(DeleteService(name))
    return Response(Message(name=strip_namespace(name), message="Service deleted successfully"))


async def _has_null_check(call: Call) -> bool:
    return (await call.decode_body(_GivenCheck)).health_check is None


def _get_service_ip_range(call: Call) -> str:
    return (Network() if call.state.cluster is None else call.state.cluster.network).service_range


def _list_service_problems(change: ServiceChange, strategy: str, service_range: str) -> Iterator[tuple[str, str]]:
    """Yield a (field, message) pair for each validation error in `change`.

    `strategy` is the service's current load balancing strategy.
    """
    yield from change.problems(service_range)
    if (change.load_balancing_strategy or strategy) == Strategy.ROUND_ROBIN:
        ignored = (
            f"expected load_balancing_strategy {Strategy.WEIGHTED_ROUND_ROBIN}, because round-robin ignores weights"
        )
        if change.weights:
            yield "weights", ignored
        for i, endpoint in enumerate(change.endpoints or ()):
            if endpoint.weight != 1:
                yield f"endpoints[{i}].weight", ignored
    if change.health_check is not None:
        yield from _list_health_check_problems(change.health_check)


def _list_health_check_problems(check: ServiceCheck) -> list[tuple[str, str]]:
    problems = []
    if check.disable and check != ServiceCheck(disable=True):
        problems.append(("health_check.disable", "expected no other fields with it"))
    if check.protocol not in PROTOCOLS:
        problems.append(("health_check.protocol", f"expected {', '.join(PROTOCOLS)}, got {check.protocol!r}"))
    if not check.path.startswith("/"):
        problems.append(("health_check.path", f"expected a path that begins with /, got {check.path!r}"))
    if check.protocol == "command" and not check.command:
        problems.append(("health_check.command", "required with protocol command"))
    if check.protocol != "command" and check.command is not None:
        problems.append(("health_check.command", f"expected none with protocol {check.protocol}"))
    durations = ("interval", "timeout")
    invalid = duration_problems(check, durations, positive=durations)
    return problems + [(f"health_check.{name}", text) for name, text in invalid]


_SERVICE = RouteTargetRow("services", "service_name")
ROUTES = (
    make_list_route(SERVICE, "/services", "services.list_services", "List the services."),
    Route(
        method="POST",
        path="/services",
        access=Access.OPERATE,
        permission="services:create",
        handler=create_service,
        body=CreateBody,
        answer=Message,
        status=201,
    ),
    make_detail_route(
        SERVICE,
        "/services/{service_name}",
        _SERVICE,
        "services.get_service",
        "Get a service with its endpoints and settings.",
    ),
    Route(
        method="PUT",
        path="/services/{service_name}",
        access=Access.OPERATE,
        permission="services:update",
        handler=update_service,
        body=ServiceChange,
        answer=Message,
        subject=_SERVICE,
    ),
    Route(
        method="DELETE",
        path="/services/{service_name}",
        access=Access.OPERATE,
        permission="services:delete",
        handler=delete_service,
        answer=Message,
        subject=_SERVICE,
    ),
)
RESOURCE_TYPES = (SERVICE,)
