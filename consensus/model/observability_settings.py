"""Cluster settings for exporting metrics, traces and logs: `metrics.*`, `tracing.*` and `logging.*`."""

from typing import Annotated, Literal, get_args

from msgspec import Meta, Struct

Collector = Literal["node", "container", "health", "network", "scheduler"]
COLLECTORS: tuple[Collector, ...] = get_args(Collector)
"""The groups of metrics."""
LogLevel = Literal["debug", "info", "warning", "error"]
_COLLECTOR = "|".join(COLLECTORS)
_EXPECTED_COLLECTORS = f"names of {', '.join(COLLECTORS)}, separated by commas; an empty text means all"


_EXPECTED_SECRET = "the name of a secret; an empty text means none"
URL_PATTERN = r"https?://[^/@\s?#]+(/[^\s#]*)?"
_SYSLOG = r"syslog(\+tcp|\+tls)?://[^/@\s?#]+/?"

SecretName = Annotated[
    str,
    Meta(
        pattern=r"^([a-z0-9][a-z0-9._-]*(/[a-z0-9][a-z0-9._-]*)?)?\Z",
        max_length=200,
        description="the secret with the target's login, as `user:password` or a token",
        extra_json_schema={"expected": _EXPECTED_SECRET},
    ),
]


class MetricsSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The `metrics.*` settings. Unless `port` is 0, every node serves unauthenticated metrics on that port."""

    port: Annotated[
        int, Meta(ge=0, le=65535, description="the port at which every node serves metrics without a login; 0: none")
    ] = 0
    path: Annotated[
        str,
        Meta(
            pattern=r"^/[^\s?#]*\Z",
            max_length=200,
            description="the path of the metrics at this port",
            extra_json_schema={"expected": "a path such as /metrics"},
        ),
    ] = "/metrics"
    collectors: Annotated[
        str,
        Meta(
            pattern=rf"^(({_COLLECTOR})(,({_COLLECTOR}))*)?\Z",
            description="the groups of metrics that are served at this port",
            extra_json_schema={"expected": _EXPECTED_COLLECTORS},
        ),
    ] = ""


class TracingSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The `tracing.*` settings. If `endpoint` is set, every node sends its spans there."""

    endpoint: Annotated[
        str,
        Meta(
            pattern=rf"^({URL_PATTERN})?\Z",
            max_length=1000,
            description="where traces are sent: to Jaeger if the path is /api/traces, otherwise by OTLP",
            extra_json_schema={"expected": "a URL without a login, such as http://jaeger:14268/api/traces"},
        ),
    ] = ""
    service_name: Annotated[
        str,
        Meta(
            min_length=1,
            max_length=200,
            description="the name of the cluster in traces",
            extra_json_schema={"expected": "a text"},
        ),
    ] = "hivemind"
    sample_rate: Annotated[float, Meta(ge=0, le=1, description="the share of requests that are traced")] = 1.0
    secret: SecretName = ""


class LoggingSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The `logging.*` settings. If `endpoint` is set, every node sends its container and daemon logs there."""

    endpoint: Annotated[
        str,
        Meta(
            pattern=rf"^({URL_PATTERN}|{_SYSLOG})?\Z",
            max_length=1000,
            description=(
                "where logs are sent: to Loki if the path is /loki/api/v1/push, by OTLP if it is /v1/logs, to"
                " syslog://HOST:PORT, otherwise to Elasticsearch"
            ),
            extra_json_schema={"expected": "a URL without a login, such as http://elasticsearch:9200"},
        ),
    ] = ""
    index: Annotated[
        str,
        Meta(
            pattern=r"^[a-z0-9][a-z0-9._-]*\Z",
            max_length=200,
            description="the index in Elasticsearch, or the name of the source in other targets",
            extra_json_schema={"expected": "small letters, digits, '.', '_' and '-'"},
        ),
    ] = "hivemind-logs"
    level: Annotated[
        LogLevel,
        Meta(description="the lowest level of lines of the daemon's own log that are sent"),
    ] = "info"
    secret: SecretName = ""
    tenant_id: Annotated[
        str,
        Meta(
            pattern=r"^[A-Za-z0-9!_.*'()-]*\Z",
            max_length=150,
            description="the tenant in Loki, which is sent in the header X-Scope-OrgID",
            extra_json_schema={"expected": "up to 150 letters, digits and !-_.*'(); an empty text means none"},
        ),
    ] = ""
