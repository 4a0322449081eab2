"""API routes for alert receivers: webhooks, chat services, e-mail, Alertmanager and heartbeat monitors."""

from api.dispatch.call import Call
from api.dispatch.crud_resource import declare_crud_resource, make_crud_routes
from api.http.responses import Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.observability import ExportTest
from consensus.authorization.access import Access
from consensus.commands import CreateAlertReceiver, DeleteAlertReceiver, UpdateAlertReceiver
from consensus.model.alert_receiver import AlertReceiver

ALERT_RECEIVER = declare_crud_resource(
    AlertReceiver,
    about="Send alerts to webhooks, chat services, e-mail and Alertmanager.",
    columns={
        "NAME": "name",
        "MIN SEVERITY": "min_severity",
        "NAMESPACES": "namespaces",
        "WEBHOOK": "webhook.url",
        "SLACK": "slack.secret",
        "E-MAIL": "email.to",
        "ALERTMANAGER": "alertmanager.url",
        "DISCORD": "discord.secret",
        "TELEGRAM": "telegram.chat_id",
        "NTFY": "ntfy.topic",
        "HEARTBEAT": "heartbeat.secret",
    },
)


async def test_receiver(call: Call) -> Response:
    """Send a test message to an alert receiver, and report whether it was accepted."""
    receiver = call.require_row_named_in_path(
        call.state.alert_receivers, ALERT_RECEIVER.path_variable_name, ALERT_RECEIVER.display_name
    )
    problem = await call.deps.exports.test_receiver(receiver)
    return Response(ExportTest(not problem, problem or "The receiver accepted a test message"))


ROUTES = (
    *make_crud_routes(
        ALERT_RECEIVER, CreateAlertReceiver, UpdateAlertReceiver, DeleteAlertReceiver, changes=Access.ADMIN
    ),
    Route(
        method="POST",
        path=f"{ALERT_RECEIVER.item_path}/test",
        access=Access.ADMIN,
        permission="alert-receivers:update",
        handler=test_receiver,
        answer=ExportTest,
        subject=RouteTargetRow("alert_receivers", ALERT_RECEIVER.path_variable_name),
        replicated=False,
    ),
)
RESOURCE_TYPES = (ALERT_RECEIVER,)
