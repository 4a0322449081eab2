"""Sums the resource usage that the nodes report for an app. Does no I/O."""

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.namespace import strip_namespace
from runtime.usage_history.usage import Usage, UsageSeries

MetricValues = list[float | None]
"""One value per interval; null if there is no data."""


class UsageSum(Struct, frozen=True, kw_only=True):
    """The resource usage of a node, an app or a container, as time series.

    Attributes:
        name: the node's ID, the app's name, or the container's ID.
        namespace: empty for nodes.
        app: the container's app; set only for containers.
        node_id: set for nodes and containers; empty for apps, which may run on several nodes.
        cpu: cores in use.
        memory: bytes in use, excluding cached files.
        network_rx: bytes received per second.
        network_tx: bytes sent per second.
        connections: TCP connections accepted per second, including health checks.
        requests: HTTP requests per second to the domains of apps.
        errors: the requests per second that got a 5xx response.
        response_time: the average time from a request to its response, in seconds.
    """

    name: str
    namespace: str
    app: str
    node_id: str
    cpu: MetricValues
    memory: MetricValues
    network_rx: MetricValues
    network_tx: MetricValues
    connections: MetricValues
    requests: MetricValues
    errors: MetricValues
    response_time: MetricValues


def sum_usage(answers: Mapping[str, Sequence[UsageSeries]]) -> list[UsageSum]:
    """Merge the series from all nodes, summing those with the same name. `answers` maps each node to its series.

    A node also reports the requests that it proxied to containers on other nodes. Those containers are omitted if their
    own node did not respond.
    """
    found: dict[tuple[str, str], tuple[str, UsageSeries]] = {}
    for node_id, rows in answers.items():
        for row in rows:
            key = row.namespace, row.name
            before = found.get(key)
            if before is None:
                found[key] = node_id, row
            else:
                found[key] = (
                    before[0] if _has_non_proxy_measurements(before[1]) else node_id,
                    _add_series(before[1], row),
                )
    known = (found[key] for key in sorted(found))
    return [
        _to_usage_sum(node_id, row)
        for node_id, row in known
        if row.name in (row.app, node_id) or _has_non_proxy_measurements(row)
    ]


def _has_non_proxy_measurements(row: UsageSeries) -> bool:
    """Return whether the series has direct measurements of the node or container, not only proxied requests."""
    return any(value is not None for value in row.usage.memory)


def _add_series(first: UsageSeries, second: UsageSeries) -> UsageSeries:
    one, other = first.usage, second.usage
    added = {name: _sum_metric_values(getattr(one, name), getattr(other, name)) for name in one.__struct_fields__}
    return replace(first, usage=Usage(**added))


def _to_usage_sum(node_id: str, row: UsageSeries) -> UsageSum:
    of_app, usage = row.name == row.app, row.usage
    return UsageSum(
        name=strip_namespace(row.name) if of_app else row.name,
        namespace=row.namespace,
        app="" if of_app else strip_namespace(row.app),
        node_id="" if of_app else node_id,
        cpu=usage.cpu,
        memory=usage.memory,
        network_rx=usage.received,
        network_tx=usage.sent,
        connections=usage.connections,
        requests=usage.requests,
        errors=usage.errors,
        response_time=[
            round(response / requests, 6) if requests and response is not None else None
            for requests, response in zip(usage.requests, usage.response, strict=False)
        ],
    )


def _sum_metric_values(first: MetricValues, second: MetricValues) -> MetricValues:
    if not first or not second:
        return first or second  # a node with an earlier version lacks this metric
    return [
        None if one is None and other is None else round((one or 0.0) + (other or 0.0), 6)
        for one, other in zip(first, second, strict=False)
    ]
