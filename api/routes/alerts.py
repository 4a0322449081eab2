"""API routes to list, get and acknowledge alerts."""

from msgspec import Struct

from api.auth.identity import Identity
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.views.container import format_optional_time
from api.views.log_excerpts import format_alert_message
from api.views.stack_failure_cause import AlertCause, find_failed_deploy_behind_alert, summarize_failed_run_alert
from consensus.authorization.access import Access
from consensus.commands import AcknowledgeAlert
from consensus.encoding.timestamp import format_utc
from consensus.model.alert import Alert
from consensus.model.alert_titles import make_title
from consensus.store.state import State
from consensus.store.tables import find_resource_namespace


class AlertItem(Struct, frozen=True, kw_only=True):
    """An alert about a problem in the cluster.

    Attributes:
        status: ``active`` or ``acknowledged``.
        namespace: the namespace of the affected resource, if it has one.
        kind: the type of problem, such as ``node-lost``. `subject` names the affected app, node or backup schedule.
        title: a summary in a few words. `message` has the cause and the next step.
        cause: the failed deploy or build that caused the alert; null for other alerts.
        summary: for a failed deploy or build from git, a sentence with its root cause; empty for other alerts.
    """

    id: str
    namespace: str | None
    severity: str
    resource: str
    message: str
    kind: str | None
    subject: str
    status: str
    created_at: str
    acknowledged_by: str | None
    acknowledged_at: str | None
    title: str = ""
    cause: AlertCause | None = None
    summary: str = ""


def make_alert_item(state: State, alert: Alert, reader: Identity) -> AlertItem:
    namespace = find_resource_namespace(state, alert.resource)
    kind, subject = alert.topic
    return AlertItem(
        id=alert.id,
        namespace=namespace,
        severity=alert.severity.value,
        resource=alert.resource,
        message=format_alert_message(alert.message, shows_logs=reader.may_read_logs(namespace)),
        kind=None if kind is None else kind.value,
        subject=subject,
        status="active" if alert.acknowledged_at_s is None else "acknowledged",
        created_at=format_utc(alert.created_at_s),
        acknowledged_by=alert.acknowledged_by,
        acknowledged_at=format_optional_time(alert.acknowledged_at_s),
        title=make_title(alert),
        cause=find_failed_deploy_behind_alert(state, alert),
        summary=summarize_failed_run_alert(state, alert),
    )


ALERT = ResourceType(
    name="Alert",
    plural="alerts",
    permission="alerts:read",
    table="alerts",
    order=lambda state: sorted(state.alerts, key=lambda i: (-state.alerts[i].created_at_s, i)),
    item=lambda context, key: make_alert_item(context.state, context.state.alerts[key], context.identity),
    listing=ListEndpointSpec("alerts", AlertItem),
)


async def acknowledge(call: Call) -> Response:
    """Acknowledge an alert.

    An alert is resolved only when its cause ends, except for `disk-reverted`, which acknowledging resolves.
    """
    alert_id = call.path["id"]
    await call.propose(AcknowledgeAlert(alert_id, call.identity.username))
    return Response(Message(id=alert_id, message="Alert acknowledged successfully"))


_ALERT = RouteTargetRow("alerts", "id")

ROUTES = (
    make_list_route(ALERT, "/alerts", "alerts.list_alerts", "List the alerts whose cause persists."),
    make_detail_route(ALERT, "/alerts/{id}", _ALERT, "alerts.get_alert", "Get an alert."),
    Route(
        method="POST",
        path="/alerts/{id}/acknowledge",
        access=Access.OPERATE,
        permission="alerts:update",
        handler=acknowledge,
        answer=Message,
        subject=_ALERT,
    ),
)
RESOURCE_TYPES = (ALERT,)
