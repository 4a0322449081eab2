"""API routes to configure the export of metrics, traces and logs to external monitoring systems."""

from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType, structs

from api.containers.fan_out import NodeProblem, query_nodes
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, translate_refusal
from api.http.responses import Message, Response
from api.interfaces.exports import ExportName, ExportState
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.commands import ChangeSettings
from consensus.model.observability_settings import (
    COLLECTORS,
    Collector,
    LoggingSettings,
    LogLevel,
    MetricsSettings,
    TracingSettings,
)
from consensus.model.setting import Value, get_setting_definitions, read_settings_section
from consensus.outcomes import refuse_feature_level
from consensus.queries.apps import secret_and_config_usage
from consensus.store.state import State


class MetricsBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to configure the unauthenticated metrics endpoint of every node.

    Omitted fields are left unchanged.

    Attributes:
        port: the port to listen on. 0 disables the endpoint.
        collectors: the groups of metrics to serve. An empty list means all.
    """

    port: Annotated[int, Meta(ge=0, le=65535)] | UnsetType = UNSET
    path: str | UnsetType = UNSET
    collectors: list[Collector] | UnsetType = UNSET


class MetricsExport(Struct, frozen=True, kw_only=True):
    """The settings of the unauthenticated metrics endpoint.

    Attributes:
        port: 0 if the endpoint is disabled.
    """

    port: int
    path: str
    collectors: list[Collector]


class MetricsAnswer(MetricsExport, frozen=True, kw_only=True):
    message: str


class TracingBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to configure where every node sends the traces of write requests.

    Omitted fields are left unchanged.

    Attributes:
        endpoint: the URL of Jaeger (`/api/traces`) or of an OTLP receiver.
        sample_rate: the fraction of requests to trace, unless the client decides with a `traceparent` header.
        secret: the name of the secret with the credentials: `user:password`, a token, or a complete `Authorization`
            header.
    """

    endpoint: str | UnsetType = UNSET
    service_name: str | UnsetType = UNSET
    sample_rate: float | UnsetType = UNSET
    secret: str | UnsetType = UNSET


class TracingExport(Struct, frozen=True, kw_only=True):
    """The settings of the trace export.

    Attributes:
        endpoint: empty if the export is disabled.
    """

    endpoint: str
    service_name: str
    sample_rate: float
    secret: str


class TracingAnswer(TracingExport, frozen=True, kw_only=True):
    message: str


class LoggingBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to configure where every node sends its container logs and daemon logs.

    Omitted fields are left unchanged.

    Attributes:
        endpoint: the URL of Elasticsearch, Loki (`/loki/api/v1/push`) or an OTLP receiver (`/v1/logs`), or
            `syslog://HOST:PORT`. The schemes `syslog+tcp` and `syslog+tls` are also supported.
        index: the Elasticsearch index. Other backends use it as the name of the log source.
        level: the minimum level of the daemon's log lines to export.
        secret: the name of the secret with the credentials: `user:password`, a token, or a complete `Authorization`
            header.
        tenant_id: the Loki tenant, which is sent in the `X-Scope-OrgID` header.
    """

    endpoint: str | UnsetType = UNSET
    index: str | UnsetType = UNSET
    level: LogLevel | UnsetType = UNSET
    secret: str | UnsetType = UNSET
    tenant_id: str | UnsetType = UNSET


class LoggingExport(Struct, frozen=True, kw_only=True):
    """The settings of the log export.

    Attributes:
        endpoint: empty if the export is disabled.
    """

    endpoint: str
    index: str
    level: LogLevel
    secret: str
    tenant_id: str = ""


class LoggingAnswer(LoggingExport, frozen=True, kw_only=True):
    message: str


class ExportTest(Struct, frozen=True):
    """The result of sending a test span or log line to the configured backend.

    Attributes:
        taken: whether the backend accepted it. If not, `message` gives the reason.
    """

    taken: bool
    message: str


class NodeExport(Struct, frozen=True, kw_only=True):
    """The status of one export (metrics, traces or logs) on one node.

    Attributes:
        name: the name of the export, such as `metrics`.
        message: the error if the export is failing, and otherwise details about it.
        sent: the number of items that the backend has accepted since the daemon started.
        dropped: the number of items that were lost.
    """

    node_id: str
    name: str
    state: ExportState
    message: str
    sent: int
    dropped: int


class ObservabilityAnswer(Struct, frozen=True, kw_only=True):
    """The settings of all exports, and their status on each node.

    Attributes:
        problems: the nodes that did not respond.
    """

    metrics: MetricsExport
    tracing: TracingExport
    logging: LoggingExport
    nodes: list[NodeExport]
    problems: list[NodeProblem]


async def exports(call: Call) -> Response:
    """Get the exports of metrics, traces and logs, with their status on each node."""
    answers, problems = await query_nodes(call.state, None, call.deps.exports.status)
    nodes = [
        NodeExport(node_id=node_id, **structs.asdict(status)) for node_id, found in answers.items() for status in found
    ]
    state = call.state
    return Response(
        ObservabilityAnswer(
            metrics=_get_metrics_export(state),
            tracing=_get_tracing_export(state),
            logging=_get_logging_export(state),
            nodes=nodes,
            problems=problems,
        )
    )


async def configure_metrics(call: Call) -> Response:
    """Serve the metrics of every node on a separate port, without authentication."""
    body = await call.decode_body(MetricsBody, answer=MetricsAnswer)
    changes = _get_fields_set_by_client(body)
    if "collectors" in changes:
        changes["collectors"] = ",".join(dict.fromkeys(changes["collectors"]))
    if not body.port and not _get_metrics_export(call.state).port:
        changes["port"] = 9090 if body.port is UNSET else 0
    settings = _convert_to_cluster_settings("metrics", changes)
    port = changes.get("port", _get_metrics_export(call.state).port)
    # Checked first, because afterwards the check would compete with the node's own attempt to open the port.
    problems = await _list_metrics_port_problems(call, port) if port else []
    await call.propose(ChangeSettings(settings))
    call.warnings += problems
    now = _get_metrics_export(call.state)
    message = "Settings saved, but not every node may serve metrics" if problems else "Metrics configured successfully"
    return Response(MetricsAnswer(**structs.asdict(now), message=message))


async def _list_metrics_port_problems(call: Call, port: int) -> list[str]:
    state = call.state
    answers, unchecked = await query_nodes(state, None, lambda node: call.deps.exports.check_metrics_port(node, port))
    # Published ports are forwarded by the firewall, so opening them can succeed.
    publishers = {"app": state.app_by_host_port, "service": state.service_by_host_port}
    return [
        *(f"node {node}: {problem}; it keeps trying" for node, problem in answers.items() if problem),
        *(f"port {port} was not checked on node {each.node_id}: {each.message}" for each in unchecked),
        *(
            f"{kind} {names[port, 'tcp']!r} publishes port {port}, and gets the connections to it"
            for kind, names in publishers.items()
            if (port, "tcp") in names
        ),
    ]


async def end_metrics(call: Call) -> Response:
    """Close the metrics port, and delete its settings. `GET /metrics` remains available."""
    return await _disable_export(call, "metrics")


async def configure_tracing(call: Call) -> Response:
    """Configure the export of request traces.

    A trace includes the containers that the request starts.
    """
    body = await call.decode_body(TracingBody, answer=TracingAnswer)
    if not (body.endpoint or _get_tracing_export(call.state).endpoint):
        raise InvalidRequest("endpoint: expected a URL, such as http://jaeger:14268/api/traces")
    _require_secret_exists(call, body.secret)
    await call.propose(ChangeSettings(_convert_to_cluster_settings("tracing", _get_fields_set_by_client(body))))
    now = _get_tracing_export(call.state)
    return Response(TracingAnswer(**structs.asdict(now), message="Tracing configured successfully"))


async def test_tracing(call: Call) -> Response:
    """Send a test span to the tracing backend."""
    if not _get_tracing_export(call.state).endpoint:
        raise Conflict("no trace export is configured: POST /observability/tracing/configure")
    return await _send_export_test_item(call, "tracing")


async def end_tracing(call: Call) -> Response:
    """Stop exporting traces, and delete the export's settings."""
    return await _disable_export(call, "tracing")


async def configure_logging(call: Call) -> Response:
    """Export the logs of all containers and nodes."""
    body = await call.decode_body(LoggingBody, answer=LoggingAnswer)
    if not (body.endpoint or _get_logging_export(call.state).endpoint):
        raise InvalidRequest("endpoint: expected a URL, such as http://elasticsearch:9200")
    _require_secret_exists(call, body.secret)
    settings, level = _convert_to_cluster_settings("logging", _get_fields_set_by_client(body)), call.state.feature_level
    if (needed := max((get_setting_definitions()[key].level for key in settings), default=level)) > level:
        raise translate_refusal(refuse_feature_level(level, needed))
    await call.propose(ChangeSettings(settings))
    now = _get_logging_export(call.state)
    return Response(LoggingAnswer(**structs.asdict(now), message="Logging configured successfully"))


async def test_logging(call: Call) -> Response:
    """Send a test line to the logging backend."""
    if not _get_logging_export(call.state).endpoint:
        raise Conflict("no log export is configured: POST /observability/logging/configure")
    return await _send_export_test_item(call, "logging")


async def end_logging(call: Call) -> Response:
    """Stop exporting logs, and delete the export's settings."""
    return await _disable_export(call, "logging")


async def _send_export_test_item(call: Call, name: ExportName) -> Response:
    problem = await call.deps.exports.test(name)
    return Response(ExportTest(not problem, problem or "The target accepted a test item"))


def _require_secret_exists(call: Call, reference: str | UnsetType) -> None:
    if reference and secret_and_config_usage.find_secret_key_by_reference(call.state, reference) is None:
        raise InvalidRequest(f"secret: there is no secret {reference!r}")


def _get_tracing_export(state: State) -> TracingExport:
    return TracingExport(**structs.asdict(read_settings_section(state.settings, TracingSettings)))


def _get_logging_export(state: State) -> LoggingExport:
    return LoggingExport(**structs.asdict(read_settings_section(state.settings, LoggingSettings)))


def _get_metrics_export(state: State) -> MetricsExport:
    settings = read_settings_section(state.settings, MetricsSettings)
    groups = settings.collectors.split(",")
    return MetricsExport(
        port=settings.port,
        path=settings.path,
        collectors=[group for group in COLLECTORS if group in groups or not settings.collectors],
    )


def _get_fields_set_by_client(body: Struct) -> dict[str, Any]:
    """Return the fields that the client set in `body`."""
    return {name: value for name, value in structs.asdict(body).items() if value is not UNSET}


def _convert_to_cluster_settings(section: str, changes: Mapping[str, Value]) -> dict[str, Value | None]:
    """Validate `changes`, and return them as cluster settings with keys in `section`.

    Raises InvalidRequest. Validating before the proposal keeps credentials that are embedded in a URL out of the Raft
    log.
    """
    settings: dict[str, Value | None] = {}
    for name, value in changes.items():
        key = f"{section}.{name}"
        try:
            settings[key] = get_setting_definitions()[key].checked(value)
        except ValueError as error:
            raise InvalidRequest(str(error)) from None
    return settings


async def _disable_export(call: Call, section: str) -> Response:
    # Reset only the settings that all nodes support, because the state machine rejects the others.
    known = (key for key, kind in get_setting_definitions().items() if kind.level <= call.state.feature_level)
    await call.propose(ChangeSettings({key: None for key in known if key.startswith(f"{section}.")}))
    return Response(Message(name=section, message=f"Export of {section} ended"))


ROUTES = (
    Route(
        method="GET",
        path="/observability",
        access=Access.VIEW,
        permission="cluster:read",
        handler=exports,
        answer=ObservabilityAnswer,
    ),
    Route(
        method="POST",
        path="/observability/metrics/configure",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=configure_metrics,
        body=MetricsBody,
        answer=MetricsAnswer,
    ),
    Route(
        method="DELETE",
        path="/observability/metrics",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=end_metrics,
        answer=Message,
    ),
    Route(
        method="POST",
        path="/observability/tracing/configure",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=configure_tracing,
        body=TracingBody,
        answer=TracingAnswer,
    ),
    Route(
        method="POST",
        path="/observability/tracing/test",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=test_tracing,
        answer=ExportTest,
        replicated=False,
    ),
    Route(
        method="DELETE",
        path="/observability/tracing",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=end_tracing,
        answer=Message,
    ),
    Route(
        method="POST",
        path="/observability/logging/configure",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=configure_logging,
        body=LoggingBody,
        answer=LoggingAnswer,
    ),
    Route(
        method="POST",
        path="/observability/logging/test",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=test_logging,
        answer=ExportTest,
        replicated=False,
    ),
    Route(
        method="DELETE",
        path="/observability/logging",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=end_logging,
        answer=Message,
    ),
)
RESOURCE_TYPES = ()
