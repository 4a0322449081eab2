"""API route for an app's access log: the HTTP requests to its domains, collected from the nodes that served them."""

from msgspec import Struct

from api.containers.fan_out import NodeProblem, call_service_on_nodes
from api.dispatch.call import Call
from api.http.errors import InvalidRequest, NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from consensus.authorization.access import Access
from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import strip_namespace
from runtime.proxy.access_log import READ_REQUESTS
from runtime.proxy.access_log_types import HandledRequest, RequestQuery

DEFAULT_LIMIT, MAX_LIMIT = 100, 10_000


class AppRequest(Struct, frozen=True, kw_only=True):
    """An HTTP request and its response.

    Attributes:
        time: when the response was completed.
        node_id: the node that the client connected to.
        container_id: the replica that responded; null if the node itself did.
        response_time: seconds from the request to the first byte of the response; null if no replica responded.
        duration: seconds from the request to the end of the response.
        size: the size of the response, in bytes.
        complete: whether the client received the whole response.
    """

    time: str
    node_id: str
    client: str
    method: str
    domain: str
    path: str
    status: int
    container_id: str | None
    response_time: float | None
    duration: float
    size: int
    protocol: str
    user_agent: str
    complete: bool


class AppRequests(Struct, frozen=True, kw_only=True):
    """An app's most recent requests, oldest first. `problems` lists the nodes that did not respond."""

    requests: list[AppRequest]
    problems: list[NodeProblem]


async def get_app_requests(call: Call) -> Response:
    """Get the latest HTTP requests to the domains of an app."""
    name = call.path["app_name"]
    app = call.state.apps.get(name)
    if app is None:
        raise NotFound(f"there is no app {name!r}")
    start = call.ownership_filter.find_history_start(call.state, app.spec.namespace)
    query = RequestQuery(
        namespace=app.spec.namespace,
        app=strip_namespace(name),
        limit=call.query.integer("limit", least=1, most=MAX_LIMIT) or DEFAULT_LIMIT,
        since_s=max(call.query.time_s("since") or 0.0, start.at_s),
        status=_parse_status_filter(call),
    )
    answers, problems = await call_service_on_nodes(
        call.state, call.deps.nodes, call.query.text("node"), READ_REQUESTS, query
    )
    found = sorted(
        ((each, node_id) for node_id, rows in answers.items() for each in rows), key=lambda item: item[0].ended_at_s
    )
    rows = [_make_request_item(request, node_id) for request, node_id in found[-query.limit :]]
    return Response(AppRequests(requests=rows, problems=problems))


def _parse_status_filter(call: Call) -> str:
    text = call.query.text("status") or ""
    digits = text.lower().removesuffix("xx")
    if text and not (digits.isascii() and digits.isdecimal() and len(digits) == (3 if digits == text else 1)):
        raise InvalidRequest(f"parameter 'status': expected a status such as 404, or a class such as 5xx, got {text!r}")
    return digits


def _make_request_item(request: HandledRequest, node_id: str) -> AppRequest:
    return AppRequest(
        time=format_utc(request.ended_at_s),
        node_id=node_id,
        client=request.client,
        method=request.method,
        domain=request.domain,
        path=request.path,
        status=request.status,
        container_id=request.replica or None,
        response_time=request.response_s,
        duration=request.duration_s,
        size=request.sent_bytes,
        protocol=request.protocol,
        user_agent=request.agent,
        complete=request.complete,
    )


ROUTES = (
    Route(
        method="GET",
        path="/apps/{app_name}/requests",
        access=Access.VIEW,
        permission="logs:read",
        handler=get_app_requests,
        owner=RouteTargetRow("apps", "app_name"),
        answer=AppRequests,
        parameters=(
            Parameter("limit", Kind.INTEGER, f"at most this many, the newest ones; by default {DEFAULT_LIMIT}"),
            Parameter("since", Kind.TIME, "those completed after this time: RFC 3339 or unix seconds"),
            Parameter("status", description="only this status, such as 404, or class, such as 5xx"),
            Parameter("node", description="only those that this node answered"),
        ),
    ),
)
