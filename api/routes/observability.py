"""Exports to other systems: metrics at a port of their own, traces and logs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType, structs

from api.containers.each_node import NodeProblem, ask_nodes
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, translate_refusal
from api.http.responses import Message, Response
from api.interfaces.exports import ExportName, ExportState
from api.resources.route import Route
from consensus.commands import ChangeSettings
from consensus.model.observability_settings import (
    COLLECTORS,
    Collector,
    LoggingSettings,
    LogLevel,
    MetricsSettings,
    TracingSettings,
)
from consensus.model.setting import Value, kinds, section_of
from consensus.outcomes import refuse_level
from consensus.queries import data_uses
from consensus.rights.access import Access
from consensus.store.state import State


class MetricsBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How every node serves its metrics, without a login. What is left out stays.

    Attributes:
        port: 0 ends it.
        collectors: the groups of metrics; an empty list means all.
    """

    port: Annotated[int, Meta(ge=0, le=65535)] | UnsetType = UNSET
    path: str | UnsetType = UNSET
    collectors: list[Collector] | UnsetType = UNSET


class MetricsExport(Struct, frozen=True, kw_only=True):
    """`port`: 0 if the metrics have no separate port."""

    port: int
    path: str
    collectors: list[Collector]


class MetricsAnswer(MetricsExport, frozen=True, kw_only=True):
    message: str


class TracingBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where every node sends traces of requests that change something. What is left out stays.

    Attributes:
        endpoint: the URL of Jaeger (`/api/traces`) or of an OTLP receiver.
        sample_rate: the share of requests that are traced, if the client does not decide it by a `traceparent` header.
        secret: the name of the secret with the login: `user:password`, a token, or a whole `Authorization` header.
    """

    endpoint: str | UnsetType = UNSET
    service_name: str | UnsetType = UNSET
    sample_rate: float | UnsetType = UNSET
    secret: str | UnsetType = UNSET


class TracingExport(Struct, frozen=True, kw_only=True):
    """`endpoint`: empty if no traces are sent."""

    endpoint: str
    service_name: str
    sample_rate: float
    secret: str


class TracingAnswer(TracingExport, frozen=True, kw_only=True):
    message: str


class LoggingBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where every node sends the logs of its containers, and its own. What is left out stays.

    Attributes:
        endpoint: the URL of Elasticsearch, Loki (`/loki/api/v1/push`) or an OTLP receiver (`/v1/logs`), or
            `syslog://HOST:PORT`, also with `syslog+tcp` and `syslog+tls`.
        index: the index in Elasticsearch; in other targets the name of the source.
        level: the lowest level of the nodes' own lines.
        secret: the name of the secret with the login: `user:password`, a token, or a whole `Authorization` header.
        tenant_id: the tenant in Loki, which is sent in the header `X-Scope-OrgID`.
    """

    endpoint: str | UnsetType = UNSET
    index: str | UnsetType = UNSET
    level: LogLevel | UnsetType = UNSET
    secret: str | UnsetType = UNSET
    tenant_id: str | UnsetType = UNSET


class LoggingExport(Struct, frozen=True, kw_only=True):
    """`endpoint`: empty if no logs are sent."""

    endpoint: str
    index: str
    level: LogLevel
    secret: str
    tenant_id: str = ""


class LoggingAnswer(LoggingExport, frozen=True, kw_only=True):
    message: str


class ExportTest(Struct, frozen=True):
    """`taken`: whether the target has taken a test item. Otherwise `message` has the reason."""

    taken: bool
    message: str


class NodeExport(Struct, frozen=True, kw_only=True):
    """An export of one node.

    Attributes:
        name: such as `metrics`.
        message: the reason if it fails, otherwise details.
        sent: how many items the other system has taken since the daemon started.
        dropped: how many were lost.
    """

    node_id: str
    name: str
    state: ExportState
    message: str
    sent: int
    dropped: int


class ObservabilityAnswer(Struct, frozen=True, kw_only=True):
    """The exports and their state on each node. `problems`: nodes that did not respond."""

    metrics: MetricsExport
    tracing: TracingExport
    logging: LoggingExport
    nodes: list[NodeExport]
    problems: list[NodeProblem]


async def exports(call: Call) -> Response:
    """Get the exports of metrics, traces and logs, with their status on each node."""
    answers, problems = await ask_nodes(call.state, None, call.deps.exports.status)
    nodes = [
        NodeExport(node_id=node_id, **structs.asdict(status)) for node_id, found in answers.items() for status in found
    ]
    state = call.state
    return Response(
        ObservabilityAnswer(
            metrics=_metrics(state),
            tracing=_tracing(state),
            logging=_logging(state),
            nodes=nodes,
            problems=problems,
        )
    )


async def configure_metrics(call: Call) -> Response:
    """Serve the metrics of every node on a separate port, without authentication."""
    body = await call.decode_body(MetricsBody, answer=MetricsAnswer)
    changes = _given(body)
    if "collectors" in changes:
        changes["collectors"] = ",".join(dict.fromkeys(changes["collectors"]))
    if not body.port and not _metrics(call.state).port:
        changes["port"] = 9090 if body.port is UNSET else 0
    await call.propose(ChangeSettings(_keys("metrics", changes)))
    now = _metrics(call.state)
    return Response(MetricsAnswer(**structs.asdict(now), message="Metrics configured successfully"))


async def end_metrics(call: Call) -> Response:
    """Close the metrics port, and delete its settings. `GET /metrics` remains available."""
    return await _end(call, "metrics")


async def configure_tracing(call: Call) -> Response:
    """Export the traces of requests, including the containers that they start."""
    body = await call.decode_body(TracingBody, answer=TracingAnswer)
    if not (body.endpoint or _tracing(call.state).endpoint):
        raise InvalidRequest("endpoint: expected a URL, such as http://jaeger:14268/api/traces")
    _check_secret(call, body.secret)
    await call.propose(ChangeSettings(_keys("tracing", _given(body))))
    now = _tracing(call.state)
    return Response(TracingAnswer(**structs.asdict(now), message="Tracing configured successfully"))


async def test_tracing(call: Call) -> Response:
    """Send a test span to the tracing backend."""
    if not _tracing(call.state).endpoint:
        raise Conflict("no trace export is configured: POST /observability/tracing/configure")
    return await _test(call, "tracing")


async def end_tracing(call: Call) -> Response:
    """Stop exporting traces, and delete the export's settings."""
    return await _end(call, "tracing")


async def configure_logging(call: Call) -> Response:
    """Export the logs of all containers and nodes."""
    body = await call.decode_body(LoggingBody, answer=LoggingAnswer)
    if not (body.endpoint or _logging(call.state).endpoint):
        raise InvalidRequest("endpoint: expected a URL, such as http://elasticsearch:9200")
    _check_secret(call, body.secret)
    settings, level = _keys("logging", _given(body)), call.state.feature_level
    if (needed := max((kinds()[key].level for key in settings), default=level)) > level:
        raise translate_refusal(refuse_level(level, needed))
    await call.propose(ChangeSettings(settings))
    now = _logging(call.state)
    return Response(LoggingAnswer(**structs.asdict(now), message="Logging configured successfully"))


async def test_logging(call: Call) -> Response:
    """Send a test line to the logging backend."""
    if not _logging(call.state).endpoint:
        raise Conflict("no log export is configured: POST /observability/logging/configure")
    return await _test(call, "logging")


async def end_logging(call: Call) -> Response:
    """Stop exporting logs, and delete the export's settings."""
    return await _end(call, "logging")


async def _test(call: Call, name: ExportName) -> Response:
    problem = await call.deps.exports.test(name)
    return Response(ExportTest(not problem, problem or "The target accepted a test item"))


def _check_secret(call: Call, reference: str | UnsetType) -> None:
    if reference and data_uses.resolve_secret(call.state, reference) is None:
        raise InvalidRequest(f"secret: there is no secret {reference!r}")


def _tracing(state: State) -> TracingExport:
    return TracingExport(**structs.asdict(section_of(state.settings, TracingSettings)))


def _logging(state: State) -> LoggingExport:
    return LoggingExport(**structs.asdict(section_of(state.settings, LoggingSettings)))


def _metrics(state: State) -> MetricsExport:
    settings = section_of(state.settings, MetricsSettings)
    groups = settings.collectors.split(",")
    return MetricsExport(
        port=settings.port,
        path=settings.path,
        collectors=[group for group in COLLECTORS if group in groups or not settings.collectors],
    )


def _given(body: Struct) -> dict[str, Any]:
    """The fields that the client sent."""
    return {name: value for name, value in structs.asdict(body).items() if value is not UNSET}


def _keys(section: str, changes: Mapping[str, Value]) -> dict[str, Value | None]:
    """`changes` as settings. Raises InvalidRequest, so that a login in a URL never enters the log of the cluster."""
    settings: dict[str, Value | None] = {}
    for name, value in changes.items():
        key = f"{section}.{name}"
        try:
            settings[key] = kinds()[key].checked(value)
        except ValueError as error:
            raise InvalidRequest(str(error)) from None
    return settings


async def _end(call: Call, section: str) -> Response:
    # The state machine refuses settings that some nodes do not know yet.
    known = (key for key, kind in kinds().items() if kind.level <= call.state.feature_level)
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
NOUNS = ()
